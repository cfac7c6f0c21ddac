//! What `--out` does to a file that exists.

use super::root::root;
use super::*;
use std::os::unix::fs::{MetadataExt, chown};

/// Runs a script in the member's directory, in which `keyraft` is the program.
fn shell(member: &Member, mut shell: Command, script: &str) -> Output {
    let script =
        format!("keyraft() {{ '{}' --socket sock \"$@\"; }}; {script}", env!("CARGO_BIN_EXE_keyraft"));
    shell.args(["-ec", &script]).current_dir(member.dir.path()).output().expect("runs")
}

#[test]
fn earlier_file_survives_a_failed_write_and_keeps_its_readers() {
    let member = Member::serving("--label g");
    member.json("key create aes:256 --label archive");
    member.run_ok("value put chain", &[7; 6000]);
    let out = member.path("out");
    for line in ["value get chain", "key encrypt archive --in out"] {
        fs::write(&out, [1; 3000]).expect("writes");
        let limited = format!("trap '' XFSZ; ulimit -f 2; keyraft {line} --out out");
        let failed = shell(&member, Command::new("sh"), &limited);
        assert!(String::from_utf8_lossy(&failed.stderr).contains("cannot write out"), "{failed:?}");
        assert_eq!(fs::read(&out).expect("reads"), [1; 3000], "{line}");
    }
    let mut names =
        fs::read_dir(member.dir.path()).expect("lists").map(|file| file.expect("lists").file_name());
    assert!(!names.any(|name| name.to_string_lossy().starts_with(".keyraft")));

    if !root("files of other users, and a mount namespace") {
        return;
    }
    chown(&out, Some(4242), Some(4243)).expect("changes the owner");
    fs::set_permissions(&out, fs::Permissions::from_mode(0o644)).expect("sets the mode");
    for (verb, mode) in [("encrypt", 0o644), ("decrypt", 0o640)] {
        member.run_ok(&format!("key {verb} archive --in out --out out"), b"");
        let found = fs::metadata(&out).expect("exists");
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o777), (4242, 4243, mode), "{verb}");
    }
    assert_eq!(fs::read(&out).expect("reads"), [1; 3000]);

    // As in a container, the mounted file is in a directory that is read-only.
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "sh"]);
    let script = "mkdir box; mount -t tmpfs none box; touch box/file; mount -o remount,ro box
                  mount --bind out box/file; keyraft value get chain --out box/file";
    let mounted = shell(&member, unshare, script);
    assert!(mounted.status.success(), "{mounted:?}");
    assert_eq!(fs::read(&out).expect("reads"), [7; 6000]);
}

#[test]
fn standard_output_gets_only_the_result_under_any_name() {
    let member = Member::serving("--label g");
    member.run_ok("value put password", b"secret");
    let get = "keyraft value get password --out /dev/stdout";
    let done = shell(&member, Command::new("sh"), &format!("{get} > out; {get} >> out; {get} | cat >> out"));
    assert!(done.status.success(), "{done:?}");
    assert_eq!(member.text_of("out"), "secret".repeat(3));
}
