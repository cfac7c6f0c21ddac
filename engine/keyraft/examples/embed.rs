//! A member in your own process, with an embedded token.

use keyraft::{Error, KeySpec, MemberOptions};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let dir = std::env::args().nth(1).unwrap_or("keyraft-data".into());
    let address = std::env::args().nth(2).unwrap_or("127.0.0.1:7400".into());
    let options = MemberOptions::new(dir, address)
        .token_pin("1234-token")
        .domain("example", "a secret that all members share")
        .without_recovery_key();
    // The first run creates the group. Later runs start the same member. For keys that cannot be replaced, give
    // the options a `recovery_key`, so that the group has backups.
    let member =
        if options.exists() { options.start().await? } else { options.create_group("example").await? };

    let key = member.group().generate(KeySpec::ec_p256().label("documents")).await?;
    let signature = key.sign("a document").await?;
    key.verify("a document", signature.clone()).await?;
    println!("signed with {} bytes", signature.len());

    key.delete().await?;
    member.stop().await;
    Ok(())
}
