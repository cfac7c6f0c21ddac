//! Test groups of real `keyraft serve` processes on 127.0.0.1, each with its own token, directory and socket.
//! They are ended when the [`Group`] is dropped.

pub mod address_listener; // which members answer for an address
pub mod backups; // recovery keys, and restores
pub mod clients; // runs programs that load the module
pub mod commands; // an operator's commands that change a group
pub mod disk; // a full disk
pub mod group; // a group of processes
pub mod haproxy; // a load balancer
pub mod http; // groups with HTTP ports, and their clients
pub mod keys; // creates, uses and deletes keys over a member's socket
pub mod locked; // locked groups and their ceremonies
pub mod logs; // waits for lines in the logs of members
mod machine; // limits the groups that run at once
pub mod member_faults; // faults that programs must not notice
pub mod monitoring; // the monitoring ports of members
pub mod network; // network namespaces
mod output; // the result of a command
pub mod packet_capture; // captures network traffic
pub mod pin_key; // members whose PIN a device seals
mod prepared; // groups that are formed once, and copied for each test
pub mod releases; // what earlier releases wrote
pub mod replication; // runs tests with an SMK or with cloning
pub mod requests; // requests to programs during faults, and their results
mod root; // tests that require root
pub mod rotation; // waits for rotations of the SMK
pub mod search; // searches files for a secret
pub mod signers; // an application that signs during faults
pub mod slot_calls; // single calls of an application
pub mod stores; // inspects and alters the stores of members
pub mod test_application; // controls `pkcs11-client`
pub mod token; // inspects the token of a stopped member
pub mod wall_clock; // changes the wall clock of processes

pub use group::{Group, TokenKind};
pub use root::root;

use keyraft_core::clock::Clock;
use std::future::Future;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The timeout of a step on a busy machine, such as a start, an election, or the return of a member.
pub const STEP_LIMIT: Duration = Duration::from_secs(60);
/// Interval in which conditions are checked.
pub const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Copies a directory with its content, modes and owners. Existing files are overwritten.
pub fn copy_folder(from: &Path, to: &Path) {
    let copied = Command::new("cp").args(["--archive", "--no-target-directory"]).args([from, to]).status();
    assert!(copied.expect("runs cp").success(), "{} was not copied to {}", from.display(), to.display());
}

/// Repeats `check` until it succeeds. Panics with its last error after [`STEP_LIMIT`].
pub async fn eventually<T, F: Future<Output = Result<T, String>>>(mut check: impl FnMut() -> F) -> T {
    let start = Clock.now();
    loop {
        let began = Clock.now();
        match check().await {
            Ok(value) => return value,
            Err(error) => assert!(Clock.now() < start + STEP_LIMIT, "after {STEP_LIMIT:?}: {error}"),
        }
        // A check that runs a command would otherwise take most of a processor from the members, for the whole wait.
        let pause = (3 * (Clock.now() - began)).min((began - start) / 10);
        tokio::time::sleep(pause.clamp(POLL_INTERVAL, 8 * POLL_INTERVAL)).await;
    }
}

/// The number in an environment variable that makes a test longer, or the default.
pub fn number_from_env<T: std::str::FromStr>(name: &str, default: T) -> T {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is no number")))
}

/// A small random number generator (splitmix64). A seed always gives the same sequence.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Starts with a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next number below `bound`, which must be greater than 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % bound
    }
}

/// Compiles the program in the recipe for Rust as a documentation test.
#[cfg(doctest)]
#[doc = include_str!("../../docs/how-to/recipes/rust.md")]
struct Recipe;
