//! Code as users have written it for earlier releases. If it stops compiling, change the library and not this file.

use keyraft::setup::{self, NewToken};
use keyraft::{Group, Key, KeySpec, Member, MemberOptions};
use keyraft_custody::admission::Domain;
use keyraft_engine::member::{InitGroup, MemberConfig};
use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenConfig};

#[tokio::test]
async fn caller_of_setup_in_0_2_0_creates_a_group() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (data, address) = (dir.path().join("a"), format!("127.0.0.1:{}", super::ports::free_port()));
    let secret = "a secret that all members share";
    let config = MemberConfig {
        dir: data.clone(),
        name: "a".into(),
        listen: address.parse().expect("is an address"),
        advertise: address.clone(),
        socket: data.join("keyraft.sock"),
        socket_users: Vec::new(),
        kmip: None,
        token: TokenConfig {
            source: ModuleSource::Embedded { dir: data.join("token") },
            slot: SlotChoice::Only,
            pin: Some(Pin::new("1234-token".into())),
            residency: None,
            fips: None,
            settings: Default::default(),
        },
        domain: Domain::new("tests", secret.as_bytes().to_vec().into()).expect("is valid"),
        timings: Default::default(),
        monitored_interfaces: Vec::new(),
        address_host: None,
    };
    let group = InitGroup {
        label: "test".into(),
        recovery_key: None,
        replication: Default::default(),
        options: Default::default(),
        user_pin: None,
        so_pin: None,
        locked: false,
        accepted_tokens: Vec::new(),
    };
    let token = NewToken { label: "keyraft".into(), so_pin: Pin::new("5678-token".into()) };
    assert!(!setup::create_group(&config, Some(&token), group).await.expect("creates it").recoverable);

    let options = MemberOptions::new(data, address).name("a").token_pin("1234-token").domain("tests", secret);
    // The signatures of async functions do not show whether their futures may change threads.
    let task = async move {
        let member = options.start().await?;
        member.ready().await?;
        member.group().find_or_generate("web", KeySpec::ec_p256()).await?.delete().await?;
        member.stop().await;
        Ok::<(), keyraft::Error>(())
    };
    tokio::spawn(task).await.expect("ends").expect("works");
}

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
    let member = options.token_pin("user-pin-1234").domain("test", secret).start().await?;
    let key = member.group().find("kept").await?;
    key.verify(secret, std::fs::read(dir.path().join("kept.sig"))?).await?;
    Ok(key.verify("message", key.sign("message").await?).await?)
}
