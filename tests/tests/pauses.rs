//! The primary is killed between any two steps of a creation and of a deletion. Repeating the request returns
//! a single result, an acknowledged key is usable at all in-sync members, and no object remains pending.

mod support;

use keyraft_core::clock::Clock;
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_protocol::{Answer, ClientRequest, CoverageState};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use support::Group;

const CREATE: [&str; 6] = [
    "create.checked",
    "create.generated",
    "create.committed",
    "finalize.before",
    "finalize.after",
    "create.finalized",
];
const DELETE: [&str; 5] =
    ["delete.checked", "delete.removed", "finalize.before", "finalize.after", "delete.finalized"];

/// The engine reads an environment variable for these points, so the test runs itself again with that
/// variable.
fn with_pauses(test: &str, run: impl FnOnce(&Path)) {
    if let Some(dir) = std::env::var_os("KEYRAFT_PAUSE_DIR") {
        return run(Path::new(&dir));
    }
    let dir = tempfile::tempdir().expect("a folder");
    let program = std::env::current_exe().expect("this program");
    let mut again = Command::new(program);
    again.args(["--exact", test, "--nocapture"]).env("KEYRAFT_PAUSE_DIR", dir.path());
    assert!(again.status().expect("runs").success());
}

async fn wait_for(file: &Path) {
    let start = Clock.now();
    while !file.exists() {
        assert!(
            Clock.now().duration_since(start) < Duration::from_secs(30),
            "{} is not reached",
            file.display()
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Sends a request through a member that is not the primary, and kills the primary at this point. Returns the
/// client's answer, and the killed member.
async fn kill_at(group: &mut Group, dir: &Path, point: &str, request: ClientRequest) -> (Answer, u64, u64) {
    let primary = group.primary(1).await;
    let receiver = primary % 3 + 1;
    let pause_file = dir.join(point);
    let reached = dir.join(format!("{point}.reached"));
    std::fs::write(&pause_file, b"").expect("requests the pause");
    let engine = group.engine(receiver);
    let call = tokio::spawn(async move { engine.call(request).await });
    wait_for(&reached).await;
    group.kill(primary);
    std::fs::remove_file(&pause_file).expect("is removed");
    std::fs::remove_file(&reached).expect("is removed");
    let answer = call.await.expect("runs").unwrap_or_else(|failure| panic!("{point}: {failure}"));
    (answer, receiver, primary)
}

/// All members are back, in sync, and have the same keys.
async fn wait_until_equal(group: &mut Group, other: u64, killed: u64, point: &str) {
    group.start(killed).await;
    group.wait_in_sync(other, 3).await;
    let labels = group.labels(other).await;
    for id in 1..=3 {
        assert_eq!(group.labels(id).await, labels, "{point}");
    }
    assert_eq!(group.status(other).await.pending, 0, "{point}");
    group.call(other, ClientRequest::Synchronize).await.expect("all members are equal");
    // The primary does not know a returning member before its first report.
    let start = Clock.now();
    loop {
        let coverage = group.call(other, ClientRequest::Coverage { after: None }).await.expect("answers");
        let Answer::Coverage { rows, .. } = coverage else { panic!("{coverage:?}") };
        let mut cells = rows.iter().flat_map(|row| &row.members);
        if cells.all(|cell| cell.state == CoverageState::Present) {
            return;
        }
        assert!(Clock.now().duration_since(start) < Duration::from_secs(10), "{point}: {rows:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn create_is_executed_once_wherever_the_primary_fails() {
    with_pauses("create_is_executed_once_wherever_the_primary_fails", |dir| {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let mut group = Group::new();
            group.form(3).await;
            for point in CREATE {
                let creation = group.creation(KeyAlgorithm::Ec(Curve::P256), point).await;
                let (answer, receiver, killed) = kill_at(&mut group, dir, point, creation.request()).await;
                let rows = creation.rows(answer);
                assert_eq!(
                    group.create_with(receiver, &creation).await.expect("the same outcome"),
                    rows,
                    "{point}"
                );
                group.sign(receiver, rows[0].object, None).await.expect("is usable");
                wait_until_equal(&mut group, receiver, killed, point).await;
                for by in 1..=3 {
                    group.sign(receiver, rows[0].object, Some(by)).await.expect("is usable everywhere");
                }
                let matching =
                    group.labels(receiver).await.into_iter().filter(|label| label == point).count();
                assert_eq!(matching, 2, "{point}: exactly one pair is created");
            }
        });
    });
}

/// One step of the creation takes longer than its caller waits.
#[test]
fn expired_create_is_dropped_only_before_it_is_proposed() {
    // The earlier steps must end within this time, and one of them writes to the disk.
    const TIME_LEFT: Duration = Duration::from_secs(4);
    with_pauses("expired_create_is_dropped_only_before_it_is_proposed", |dir| {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let mut group = Group::new();
            group.form(1).await;
            let points = [("create.checked", false), ("create.generated", false), ("create.committed", true)];
            for (point, is_proposed) in points {
                let creation = group.creation(KeyAlgorithm::Ec(Curve::P256), point).await;
                let mut request = creation.request();
                request.set_time_left(TIME_LEFT);
                let (pause_file, reached) = (dir.join(point), dir.join(format!("{point}.reached")));
                std::fs::write(&pause_file, b"").expect("requests the pause");
                let engine = group.engine(1);
                let call = tokio::spawn(async move { engine.call(request).await });
                wait_for(&reached).await;
                tokio::time::sleep(TIME_LEFT + Duration::from_millis(300)).await;
                std::fs::remove_file(&pause_file).expect("is removed");
                std::fs::remove_file(&reached).expect("is removed");
                let answer = call.await.expect("runs");
                assert_eq!(answer.is_ok(), is_proposed, "{point}: {answer:?}");
                let created = group.labels(1).await.iter().filter(|label| *label == point).count();
                assert_eq!(created, if is_proposed { 2 } else { 0 }, "{point}");
            }
        });
    });
}

#[test]
fn delete_is_executed_once_wherever_the_primary_fails() {
    with_pauses("delete_is_executed_once_wherever_the_primary_fails", |dir| {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let mut group = Group::new();
            group.form(3).await;
            for point in DELETE {
                let key = group.create(1, KeyAlgorithm::Aes { bits: 256 }, point).await.expect("creates");
                let request = group.deletion(key[0].object);
                let (_, receiver, killed) = kill_at(&mut group, dir, point, request.clone()).await;
                group.call(receiver, request).await.expect("the same outcome");
                assert!(!group.labels(receiver).await.iter().any(|label| label == point), "{point}");
                wait_until_equal(&mut group, receiver, killed, point).await;
                assert!(!group.labels(killed).await.iter().any(|label| label == point), "{point}");
            }
        });
    });
}
