//! Groups with and without a recovery key.

use super::{options, own_process};
use keyraft::Error;
use keyraft_client::clock::Clock;
use std::process::Command;
use std::time::Duration;

/// The subscriber has to be global, because members log in the library's threads. It would get other tests' warnings too.
#[tokio::test]
async fn group_gets_its_recovery_key_unless_it_is_told_to_have_none() {
    if !own_process::enter() {
        return;
    }
    let dir = tempfile::tempdir().expect("creates a directory");
    let read = |name: &str| std::fs::read(dir.path().join(name)).expect(name);
    let log = std::sync::Arc::new(std::fs::File::create(dir.path().join("log")).expect("is created"));
    let subscriber =
        tracing_subscriber::fmt().with_env_filter("keyraft::member::recovery_key=warn").with_ansi(false);
    subscriber.with_writer(log).init();
    let warnings = || String::from_utf8(read("log")).expect("is text").matches("KR2306").count();
    let script = "openssl genrsa -out private 2048; openssl rsa -in private -pubout -out pem
        openssl rsa -in private -pubout -outform DER -out der; openssl genrsa 1024 | openssl rsa -pubout -out weak";
    let made = Command::new("sh").args(["-ec", script]).current_dir(dir.path()).output().expect("runs");
    assert!(made.status.success(), "{made:?}");

    for wrong in [read("private"), read("weak"), Vec::new()] {
        let refused = options(dir.path(), "a").recovery_key(wrong).create_group("test").await.err();
        assert!(matches!(&refused, Some(Error::Refused(why)) if why.contains("recovery_key")), "{refused:?}");
        assert!(!dir.path().join("a").exists());
    }
    let notepad = format!("\u{feff}{}", String::from_utf8_lossy(&read("pem")).replace('\n', "\r\n"));
    for (name, key) in [("a", notepad.into_bytes()), ("b", read("der"))] {
        let member = options(dir.path(), name).recovery_key(key).create_group("test").await.expect("creates");
        assert!(member.has_recovery_key().await.expect("is known"));
        member.stop().await;
    }
    assert_eq!(warnings(), 0);

    let undecided = keyraft::MemberOptions::new(dir.path().join("c"), doc_group::address());
    let undecided = undecided.token_pin("1234-token").domain("tests", "a secret that all members share");
    let refused = undecided.create_group("test").await.err();
    assert!(
        matches!(&refused, Some(Error::Refused(why)) if why.contains("without_recovery_key")),
        "{refused:?}"
    );
    assert!(!dir.path().join("c").exists());

    let without = undecided.without_recovery_key();
    let member = without.create_group("test").await.expect("creates a group");
    assert_eq!(warnings(), 0);
    member.stop().await;
    let member = without.recovery_key(read("pem")).start().await.expect("starts");
    assert!(!member.has_recovery_key().await.expect("is known"), "the option adds none");
    let end = Clock.now() + Duration::from_secs(60);
    while warnings() == 0 {
        assert!(Clock.now() < end, "the key was ignored without a warning");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
