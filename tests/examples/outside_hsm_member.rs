//! A program whose member has no embedded token, which dev/outside.sh builds against a git URL. It takes the data
//! directory, the address, and a PKCS#11 library with the token "outside".

use keyraft::{Error, KeySpec, MemberOptions};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().collect();
    let options = MemberOptions::new(&arguments[1], &arguments[2])
        .without_recovery_key()
        .token_pin("1234-token")
        .domain("outside", "a secret that all members share");
    let refusal = options.create_group("outside").await.err();
    assert!(matches!(&refusal, Some(Error::Refused(why)) if why.contains("'embedded-token'")), "{refusal:?}");

    let member = options.token_library(&arguments[3], "outside").create_group("outside").await?;
    for spec in [KeySpec::ec_p256(), KeySpec::rsa(2048)] {
        let key = member.group().generate(spec).await?;
        key.verify("message", key.sign("message").await?).await?;
    }
    member.stop().await;
    println!("a member without the embedded token has signed");
    Ok(())
}
