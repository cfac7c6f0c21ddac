//! A member in your own process. It is its only peer.

use keyraft::{KeySpec, MemberOptions, Peers};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = std::env::args().nth(1).unwrap_or("keyraft-data".into());
    let address = std::env::args().nth(2).unwrap_or("127.0.0.1:7400".into());
    let peers = Peers::new([&address], "in a real program, a long random secret");
    // The first run creates the group. Later runs start the same member. For keys that cannot be replaced, give
    // the options a `recovery_key`, so that the group has backups.
    let member = MemberOptions::new(dir, address).peers(peers).open().await?;

    let key = member.group().generate(KeySpec::ec_p256().label("documents")).await?;
    let signature = key.sign("a document").await?;
    key.verify("a document", signature.clone()).await?;
    println!("signed with {} bytes", signature.len());

    key.delete().await?;
    member.stop().await;
    Ok(())
}
