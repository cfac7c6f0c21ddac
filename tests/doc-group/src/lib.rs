//! The group in which an example of the library's documentation runs. Each example is a process, and gets a real member
//! of its own. Its working directory is new, and has the recovery key as `recovery.pem`, and its private key as
//! `recovery.key` and `recovery.der`.

#[path = "../../launcher/src/ports.rs"]
pub mod ports;
#[path = "../../src/root.rs"]
pub mod root;

use keyraft::{Group, Member, MemberOptions, blocking};
use std::fs::File;
use std::path::Path;
use std::process::Command;

/// What an example returns.
pub type Outcome = Result<(), Box<dyn std::error::Error>>;

/// The user PIN of the examples' tokens.
pub const TOKEN_PIN: &str = "1234-token";

/// The user PIN of the examples' group.
pub const USER_PIN: &str = "1234-user";

/// Runs an example that uses a group.
pub fn run(example: impl AsyncFnOnce(Group) -> Outcome) {
    with_member(async |member| example(member.group().clone()).await);
}

/// Runs an example that uses a group without async functions.
pub fn blocking(example: impl FnOnce(blocking::Group) -> Outcome) {
    run(async |group| example(group.blocking().clone()));
}

/// Runs an example that uses the member "a". Its socket is `a/keyraft.sock`.
pub fn with_member(example: impl AsyncFnOnce(Member) -> Outcome) {
    in_copy_of_group(async || {
        let member = options("a").start().await?;
        member.ready().await?;
        example(member).await
    });
}

/// Runs an example that creates a member itself.
pub fn with_options(example: impl AsyncFnOnce(MemberOptions) -> Outcome) {
    in_copy_of_group(async || example(options("new")).await);
}

/// The options of a member whose directory has its name.
pub fn options(name: &str) -> MemberOptions {
    options_at(name, address())
}

fn options_at(name: &str, address: String) -> MemberOptions {
    let dir = std::path::absolute(name).expect("there is a working directory");
    MemberOptions::new(dir, address)
        .name(name)
        .without_recovery_key()
        .token_pin(TOKEN_PIN)
        .domain("shop", "a secret that all members share")
}

/// An address on which a server can listen.
pub fn address() -> String {
    format!("127.0.0.1:{}", ports::free_port())
}

fn in_copy_of_group(example: impl AsyncFnOnce() -> Outcome) {
    let program = std::env::current_exe().expect("a test knows its path");
    // rustdoc deletes the program's directory after the last example.
    let (original, own) =
        (program.with_extension("group"), tempfile::tempdir().expect("creates a directory"));
    let runtime = tokio::runtime::Runtime::new().expect("starts threads");
    std::env::set_current_dir(own.path()).expect("is a directory");

    let lock = File::create(program.with_extension("lock")).expect("creates the lock");
    lock.lock().expect("takes the lock");
    if original.exists() {
        copy(&original, own.path());
    } else {
        // Generating a member's RSA keys takes longer than any example.
        runtime.block_on(form_group()).expect("forms the group");
        copy(own.path(), &original);
    }
    drop(lock);
    runtime.block_on(example()).expect("the example succeeds");
}

async fn form_group() -> Outcome {
    let script =
        "openssl genrsa -out recovery.key 2048; openssl rsa -in recovery.key -pubout -out recovery.pem
        openssl rsa -in recovery.key -outform DER -out recovery.der";
    let made = Command::new("sh").args(["-ec", script]).output()?;
    assert!(made.status.success(), "{made:?}");
    // A copy that finds another one at the original's address refuses to serve, so no example may listen there.
    let original = options_at("a", format!("127.0.0.2:{}", ports::free_port()));
    let options = original.recovery_key(std::fs::read("recovery.pem")?).user_pin(USER_PIN);
    let member = options.create_group("shop").await?;
    member.ready().await?;
    member.stop().await;
    Ok(())
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").args(["--archive", "--no-target-directory"]).args([from, to]).status();
    assert!(copied.is_ok_and(|status| status.success()), "{} is not copied", from.display());
}
