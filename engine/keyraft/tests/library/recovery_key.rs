//! Groups with and without a recovery key.

use super::options;
use keyraft::Error;
use keyraft_client::clock::Clock;
use std::process::Command;
use std::time::Duration;

/// The only test with a subscriber, which has to be global because members log in the library's threads.
#[tokio::test]
async fn group_gets_its_recovery_key_or_a_warning() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let read = |name: &str| std::fs::read(dir.path().join(name)).expect(name);
    let log = std::sync::Arc::new(std::fs::File::create(dir.path().join("log")).expect("is created"));
    let subscriber = tracing_subscriber::fmt().with_env_filter("keyraft::recovery_key=warn").with_ansi(false);
    subscriber.with_writer(log).with_thread_names(true).init();
    // Other tests create groups too, and are warned in their own threads.
    let is_warned = |thread: &str| {
        let log = String::from_utf8(read("log")).expect("is text");
        log.lines().any(|line| line.contains("KR2306") && line.contains(&format!(" {thread} ")))
    };
    let own_thread = std::thread::current().name().expect("has a name").to_string();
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
    assert!(!is_warned(&own_thread));

    let without = options(dir.path(), "c");
    let member = without.create_group("test").await.expect("creates a group");
    assert!(is_warned(&own_thread) && !is_warned("keyraft"));
    member.stop().await;
    let member = without.recovery_key(read("pem")).start().await.expect("starts");
    assert!(!member.has_recovery_key().await.expect("is known"), "the option adds none");
    let end = Clock.now() + Duration::from_secs(60);
    while !is_warned("keyraft") {
        assert!(Clock.now() < end, "the key was ignored without a warning");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
