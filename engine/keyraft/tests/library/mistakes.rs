//! What a program learns when it misuses a key, or starts its member with a wrong PIN.

use super::{one_member, options};
use keyraft::{Error, KeySpec, Mechanism, SigningKey};

#[tokio::test]
async fn misused_keys_are_refused() -> Result<(), Box<dyn std::error::Error>> {
    let (_dir, member) = one_member().await;
    let group = member.group();
    let aes = group.generate(KeySpec::aes(128)).await?;
    let x25519 = group.generate("x25519".parse::<KeySpec>()?.derives()).await?;
    let p256 = rcgen::KeyPair::generate()?.serialize_der();
    for (what, result) in [
        ("a cipher signs", aes.sign_with(Mechanism::AesGcm, "message").await.map(drop)),
        ("the embedded token lacks the curve", group.generate("ec:secp256k1".parse()?).await.map(drop)),
        ("X25519 signs for TLS", SigningKey::try_from(x25519.clone()).map(drop)),
        ("X25519 encapsulates", x25519.encapsulate().await.map(drop)),
        ("X25519 decapsulates", x25519.decapsulate([9; 32]).await.map(drop)),
        ("the key has another curve", group.import(KeySpec::ec_p384(), p256).await.map(drop)),
    ] {
        assert!(matches!(result, Err(Error::Refused(_))), "{what}: {result:?}");
    }
    aes.clone().delete().await?;
    let deleted = aes.encrypt(b"secret".to_vec()).await;
    assert!(matches!(deleted, Err(Error::NotFound(_))), "{deleted:?}");
    Ok(())
}

#[tokio::test]
async fn member_does_not_start_with_a_wrong_pin() -> Result<(), Error> {
    let (dir, member) = one_member().await;
    member.stop().await;
    let refused = options(dir.path(), "a").token_pin("4321-wrong").start().await;
    assert!(matches!(&refused, Err(Error::Member(why)) if why.contains("PIN")), "{refused:?}");
    options(dir.path(), "a").start().await?.ready().await
}
