//! A program with a member of its own, which dev/outside.sh builds against a git URL. It takes the data
//! directory and the address, and runs until it is killed.

#![allow(unsafe_code, reason = "calls the function of libc that the library defines for sled")]

use keyraft::{Error, MemberOptions};
use std::os::fd::AsRawFd;

#[tokio::main]
async fn main() -> Result<(), Error> {
    tracing_subscriber::fmt().init();
    let arguments: Vec<String> = std::env::args().collect();
    let options = MemberOptions::new(&arguments[1], &arguments[2])
        .without_recovery_key()
        .token_pin("1234-token")
        .domain("outside", "a secret that all members share");
    let member =
        if options.exists() { options.start().await? } else { options.create_group("outside").await? };

    // The system call refuses these flags. The function that sled gets ignores them.
    let accepts_any_flags = |path: String| {
        let file = std::fs::File::open(path).expect("opens");
        // SAFETY: takes no pointer.
        unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, u32::MAX) == 0 }
    };
    assert!(accepts_any_flags(format!("{}/store/db", arguments[1])), "sled's writes are not durable");
    assert!(!accepts_any_flags(arguments[0].clone()), "the program's own sync_file_range was replaced");

    panic!("{}", member.failed().await);
}
