//! One fault after another while an application uses eight threads: no call fails, and at
//! the end all members have the same keys.

use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::clients::add_client;
use keyraft_tests::disk::TestDisk;
use keyraft_tests::keys::{list, wait_replicated};
use keyraft_tests::network::Network;
use keyraft_tests::test_application::{TestApplication, client_command, program};
use keyraft_tests::{Group, number_from_env, root};
use std::time::Duration;

/// Threads that use keys.
const THREADS: usize = 8;

/// A fault of a member.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Its process is killed.
    Killed,
    /// Its process is stopped, and its connections stay open.
    Stopped,
    /// It is isolated from the network.
    Isolated,
    /// Calls to its token hang.
    TokenHangs,
    /// Calls to its token fail.
    TokenFails,
    /// Its data directory is full.
    DiskFull,
}

/// All faults in their order.
const FAULTS: [Fault; 6] =
    [Fault::Killed, Fault::Stopped, Fault::Isolated, Fault::TokenHangs, Fault::TokenFails, Fault::DiskFull];
/// The member with the faulty token and the full disk.
const FAULTY: usize = 1;
const FULL: usize = 2;

/// A group whose members have network namespaces. One member has a token with the shim and a separate disk.
/// Also returns the directory of an application.
async fn prepare_group() -> (Group, Network, TestDisk, std::path::PathBuf) {
    let mut group = Group::prepare(&[Embedded, Shim, Embedded]);
    let network = Network::for_group(&mut group);
    std::fs::create_dir(group.members[FULL].data()).expect("is created");
    let disk = TestDisk::mount(&group.members[FULL].data(), 64);
    group.create_group().await;
    let dir = add_client(&group).await;
    (group, network, disk, dir)
}

async fn cause_fault(
    (group, network, disk): (&mut Group, &Network, &TestDisk),
    index: usize,
    fault: Fault,
    duration: Duration,
) {
    match fault {
        Fault::Killed => {
            group.kill(index);
            tokio::time::sleep(duration).await;
            group.start(index).await;
        }
        Fault::Stopped => {
            group.pause(index);
            tokio::time::sleep(duration).await;
            group.resume(index);
        }
        Fault::Isolated => {
            network.isolate(index);
            tokio::time::sleep(duration).await;
            network.heal(index);
        }
        Fault::TokenHangs | Fault::TokenFails => {
            let effect = if matches!(fault, Fault::TokenHangs) { "hang" } else { "fail 0x30" };
            group.members[index].set_token_faults(&format!("C_Sign {effect}\nC_Encrypt {effect}\n"));
            tokio::time::sleep(duration).await;
            group.members[index].set_token_faults("");
        }
        Fault::DiskFull => {
            let filler = disk.fill();
            tokio::time::sleep(duration).await;
            std::fs::remove_file(filler).expect("is removed");
            // The member has stayed in sync, so only its check shows that it has noticed the space.
            keyraft_tests::eventually(async || {
                let output = group.run(index, &["check"]).await;
                (output.code == 0).then_some(()).ok_or_else(|| output.text())
            })
            .await;
        }
    }
    group.wait_in_sync().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_fails_under_any_fault_of_a_member() {
    if !root("a network namespace and a small file system") {
        return;
    }
    // `make soak` increases the duration of each fault, and the number of rounds.
    let duration = Duration::from_secs(number_from_env("KEYRAFT_FAULT_SECONDS", 5));
    let (mut group, network, disk, dir) = prepare_group().await;
    let mut command = client_command(network.command(&program()), &dir, "commands");
    // Many causes share one return value.
    command.env("KEYRAFT_DEBUG", "1");
    let mut application = TestApplication::start(command);
    let session = application.login();
    let key = application.request_ok(&format!("ec {session} token signs"));
    application.request_ok(&format!("start-load {THREADS} {key}"));
    for _ in 0..number_from_env("KEYRAFT_FAULT_ROUNDS", 1) {
        for fault in FAULTS {
            let index = match fault {
                Fault::DiskFull => FULL,
                Fault::TokenHangs | Fault::TokenFails => FAULTY,
                Fault::Killed | Fault::Stopped | Fault::Isolated => group.primary(0).await,
            };
            cause_fault((&mut group, &network, &disk), index, fault, duration).await;
        }
    }
    let report = application.request_ok("stop-load");
    println!("uses, changes, failures: {report}");
    let counts: Vec<u64> = report.split(' ').filter_map(|word| word.parse().ok()).collect();
    assert!(counts[0] > 0 && counts[1] > 0, "no operation succeeded: {report}");
    assert_eq!(counts[2], 0, "operations failed: {report}");
    // The first key is a pair. Of the keys that the application created, every second one was kept.
    let rows = list(&group.members[0].socket).await.len();
    assert_eq!(rows as u64, 2 + counts[1].div_ceil(2), "keys are missing or were not deleted");
    for (index, member) in group.members.iter().enumerate() {
        assert_eq!(wait_replicated(&member.socket, 3).await, rows, "{} has other keys", member.name);
        let output = group.run(index, &["check"]).await;
        assert_eq!(output.code, 0, "{}: {}", member.name, output.text());
    }
}
