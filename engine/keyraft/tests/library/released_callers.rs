//! Code as users have written it for earlier releases. If it stops compiling, change the library and not this file.

use keyraft::{Group, Key, KeySpec, Member, MemberOptions};

const _: () = {
    const fn is_shared<T: Send + Sync + 'static>() {}
    is_shared::<(Group, Key, KeySpec, Member, MemberOptions, keyraft::Error, keyraft::SigningKey)>();
    is_shared::<(
        keyraft::blocking::Group,
        keyraft::blocking::Key,
        keyraft::ConnectOptions,
        keyraft::HostConfig,
    )>();
};

#[tokio::test]
async fn data_directory_of_0_2_0_starts_in_a_program() -> Result<(), Box<dyn std::error::Error>> {
    let (dir, secret) = (tempfile::tempdir()?, "a secret of the tests, long enough");
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/releases/0.2.0/member.tar.gz");
    let mut tar = std::process::Command::new("tar");
    tar.args(["--extract", "--gzip", "--no-same-owner", "--file", archive]).current_dir(dir.path());
    assert!(tar.status()?.success());
    let options = MemberOptions::new(dir.path().join("a/data"), doc_group::address()).name("a");
    let options = options.token_pin("user-pin-1234").domain("test", secret);
    let signature = std::fs::read(dir.path().join("kept.sig"))?;
    // The signatures of async functions do not show whether their futures may change threads.
    let task = async move {
        let member = options.start().await?;
        member.ready().await?;
        let key = member.group().find("kept").await?;
        key.verify(secret, signature).await?;
        key.verify("message", key.sign("message").await?).await?;
        member.group().find_or_generate("web", KeySpec::ec_p256()).await?.delete().await?;
        member.stop().await;
        Ok::<(), keyraft::Error>(())
    };
    Ok(tokio::spawn(task).await??)
}
