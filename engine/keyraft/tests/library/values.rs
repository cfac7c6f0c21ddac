//! Values and watches.

use super::examples::recovery_key;
use super::{form, one_member, options, own_process, sockets, threads};
use keyraft::{
    ConnectOptions, Error, Group, Member, MemberOptions, MemberRole, Revision, Value, Values, Watch,
};
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::objects::SendRequest;
use keyraft_client::protocol::{Answer, ClientRequest};
use keyraft_client::{MemberAddress, Sockets, limits, run_blocking};
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// No step of a passing test takes this long.
pub const LONG: Duration = Duration::from_secs(90);
pub const PAUSE: Duration = Duration::from_millis(20);

/// Three voters, with the options that start them again.
pub async fn three_voters(dir: &Path) -> (Vec<Member>, [MemberOptions; 3]) {
    let all = ["a", "b", "c"].map(|name| options(dir, name));
    let members = form(&all).await;
    let admin = members[0].group().admin();
    wait_until(async || {
        admin.members().await.is_ok_and(|rows| rows.iter().all(|row| row.role != MemberRole::Learner))
    })
    .await;
    (members, all)
}

pub async fn wait_until(mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            sleep(PAUSE).await;
        }
    };
    timeout(LONG, waiting).await.expect("holds in the end");
}

pub fn connect(dir: &Path, limit: Duration) -> Values {
    let options = sockets(dir).into_iter().fold(ConnectOptions::new(), ConnectOptions::member);
    Group::connect_with(options.timeout(limit)).expect("has members").values()
}

pub async fn read(values: &Values, name: &str) -> Value {
    values.get(name).await.expect("reads").expect("exists")
}

/// The name, revision and content of the next change, also after a time without an answer.
pub async fn next(watch: &mut Watch) -> (String, Revision, Option<Vec<u8>>) {
    let receiving = async {
        loop {
            match watch.recv().await {
                Err(Error::Unavailable(_)) => {}
                result => return result.expect("continues"),
            }
        }
    };
    let change = timeout(LONG, receiving).await.expect("reports a change");
    (change.name, change.revision, change.value.map(|value| value.data().to_vec()))
}

/// Puts a value whose content is its name, and returns what [`next`] has to report.
async fn put(values: &Values, name: &str) -> (String, Revision, Option<Vec<u8>>) {
    (name.into(), values.put(name, name).await.expect("puts"), Some(name.into()))
}

#[tokio::test]
async fn two_writers_lose_no_increment() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (members, _) = three_voters(dir.path()).await;
    let add = async |values: Values| {
        for _ in 0..20 {
            loop {
                let written = match values.get("counter").await.expect("reads") {
                    None => values.put_if_absent("counter", [1]).await,
                    Some(old) => values.put_if("counter", [old.data()[0] + 1], old.revision()).await,
                };
                match written {
                    Ok(_) => break,
                    Err(Error::ConditionFailed { current: Some(_), .. }) => {}
                    Err(error) => panic!("{error:?}"),
                }
            }
        }
    };
    tokio::join!(add(members[1].group().values()), add(connect(dir.path(), LONG)));
    for member in &members {
        assert_eq!(read(&member.group().values(), "counter").await.data(), [40]);
    }
}

#[tokio::test]
async fn failed_conditions_and_wrong_sizes_change_nothing() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let old = values.put("a", "first").await.expect("puts");
    let new = values.put("a", "a password").await.expect("puts");
    for (result, expected) in [
        (values.put_if("a", "x", old).await, ("a", Some(new))),
        (values.put_if_absent("a", "x").await, ("a", Some(new))),
        (values.delete_if("a", old).await, ("a", Some(new))),
        (values.put_if("b", "x", new).await, ("b", None)),
        (values.delete_if("b", new).await, ("b", None)),
    ] {
        let Err(Error::ConditionFailed { name, current, .. }) = result else { panic!("{result:?}") };
        assert_eq!((name.as_str(), current), expected);
    }
    let (longest, too_long) = ("n".repeat(256), "n".repeat(257));
    for (result, words) in [
        (values.put("a", vec![7; 65_537]).await.map(drop), "65537 bytes, and the maximum is 65536"),
        (values.put("", "x").await.map(drop), "must not be empty"),
        (values.put(&too_long, "x").await.map(drop), "257 bytes"),
        (values.get(&too_long).await.map(drop), "257 bytes"),
        (values.watch_from_now(&too_long).await.map(drop), "257 bytes"),
    ] {
        assert!(matches!(&result, Err(Error::Refused(why)) if why.contains(words)), "{result:?}");
    }
    let listing = values.list("").await.expect("lists");
    assert_eq!(Vec::from_iter(listing.values.iter().map(Value::data)), [b"a password"]);
    let shown = format!("{listing:?}");
    assert!(!shown.contains("password") && !shown.contains("112, 97"), "{shown}");
    for content in [vec![7; 65_536], Vec::new()] {
        values.put(&longest, &content).await.expect("is within the limits");
        assert!(read(&values, &longest).await.data() == content);
    }
    assert!(member.group().keys().await.expect("lists").is_empty());
    let future = values.watch("", Revision::from(u64::from(new) + 1_000_000)).await;
    assert!(matches!(future, Err(Error::ForeignRevision(_))), "{future:?}");
}

#[tokio::test]
async fn listing_and_watch_continue_over_pages() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let (mut watch, mut expected) = (values.watch_from_now("p/").await.expect("watches"), Vec::new());
    for number in 0..20 {
        let (name, data) = (format!("p/{number:02}"), vec![number; 60_000]);
        expected.push((name.clone(), values.put(name, &data).await.expect("puts"), Some(data)));
        put(&values, "q").await;
    }
    let listing = values.list("p/").await.expect("lists");
    let rows =
        listing.values.iter().map(|it| (it.name().to_owned(), it.revision(), Some(it.data().to_vec())));
    assert!(Vec::from_iter(rows) == expected);
    for (number, change) in expected.iter().enumerate() {
        if number % 7 == 3 {
            let stored: keyraft::WatchPosition = watch.position().to_string().parse().expect("is a position");
            watch = values.watch("p/", stored).await.expect("resumes");
        }
        assert!(next(&mut watch).await == *change, "{number}");
    }
}

#[tokio::test]
async fn watch_misses_and_repeats_nothing_when_the_primary_is_killed() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (mut members, _) = three_voters(dir.path()).await;
    let values = connect(dir.path(), LONG);
    let mut watches = Vec::new();
    for _ in 0..3 {
        watches.push(connect(dir.path(), LONG).watch_from_now("db/").await.expect("watches"));
    }
    let writing = async {
        let mut written = Vec::new();
        for number in 0..30 {
            if number == 15 {
                let primary = members[0].group().admin().status().await.expect("answers").primary;
                let index = ["a", "b", "c"].iter().position(|name| Some(*name) == primary.as_deref());
                drop(members.remove(index.expect("has a primary")));
            }
            let name = format!("db/{}", number % 4);
            written.push(put(&values, &name).await);
            put(&values, "other").await;
            written.push((name.clone(), values.delete(name).await.expect("deletes").expect("existed"), None));
        }
        written.push(put(&values, "db/end").await);
        written
    };
    let mut readers = JoinSet::new();
    for mut watch in watches {
        readers.spawn(async move {
            let mut seen = Vec::new();
            while seen.len() < 61 {
                // Most calls are cancelled.
                seen.extend(timeout(Duration::from_millis(1), next(&mut watch)).await);
            }
            seen
        });
    }
    let written = writing.await;
    for seen in timeout(LONG, readers.join_all()).await.expect("all changes arrive") {
        assert_eq!(seen, written);
    }
}

#[tokio::test]
async fn without_a_quorum_local_reads_work_and_a_watch_waits() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (mut members, all) = three_voters(dir.path()).await;
    let (patient, values) = (connect(dir.path(), LONG), connect(dir.path(), Duration::from_secs(3)));
    let revision = put(&patient, "db/first").await.1;
    read(&members[0].group().values(), "db/first").await;
    let mut watch = values.watch("db/", revision).await.expect("watches");
    for member in members.split_off(1) {
        member.stop().await;
    }
    // The primary may answer until its lease has ended.
    let fails = wait_until(async || matches!(values.get("db/first").await, Err(Error::Unavailable(_))));
    let ((), change) = tokio::join!(fails, watch.recv());
    assert!(matches!(change, Err(Error::Unavailable(_))), "{change:?}");
    assert_eq!(read(&patient.local_reads(), "db/first").await.data(), b"db/first");
    assert_eq!(patient.local_reads().names("").await.expect("lists"), ["db/first"]);

    members.remove(0).stop().await;
    let change = watch.recv().await;
    assert!(matches!(change, Err(Error::Unavailable(_))), "{change:?}");
    for options in &all {
        members.push(options.start().await.expect("starts again"));
    }
    let second = put(&patient, "db/second").await;
    assert_eq!(next(&mut watch).await, second);
}

#[tokio::test]
async fn thousand_watches_share_few_threads_and_leave_none() {
    if !own_process::enter() {
        return;
    }
    let (dir, _member) = one_member().await;
    let options = ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).timeout(LONG);
    let values = Group::connect_with(options).expect("has a member").values();
    let files = || std::fs::read_dir("/proc/self/fd").expect("is readable").count();
    let (files_before, mut readers) = (files(), JoinSet::new());
    for number in 0..1000 {
        let prefix = format!("w/{}/", number % 100);
        let mut watch = values.watch_from_now(&prefix).await.expect("watches");
        readers.spawn(async move { (prefix, [next(&mut watch).await, next(&mut watch).await]) });
    }
    wait_until(async || threads("keyraft-watch") >= 9).await;
    assert_eq!(threads("keyraft-watch"), 9);
    // This process has both ends of each connection.
    assert!(files() <= files_before + 2 * (9 + 32), "{} after {files_before}", files());
    let mut written = Vec::new();
    for name in ["x", "y"].iter().flat_map(|last| (0..100).map(move |number| format!("w/{number}/{last}"))) {
        written.push(put(&values, &name).await);
    }
    for (prefix, seen) in readers.join_all().await {
        assert!(seen.iter().eq(written.iter().filter(|change| change.0.starts_with(&prefix))), "{seen:?}");
    }
    let mut watch = values.watch_from_now("").await.expect("watches");
    assert!(timeout(PAUSE, watch.recv()).await.is_err());
    drop(watch);
    wait_until(async || threads("keyraft-watch") == 0).await;
}

#[tokio::test]
async fn waiting_watch_does_not_keep_the_directory_of_a_stopped_member() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let options = options(dir.path(), "a");
    let member = options.create_group("test").await.expect("creates a group");
    let values = member.group().values();
    let (mut kept, mut dropped) = (
        values.watch_from_now("a").await.expect("watches"),
        values.watch_from_now("b").await.expect("watches"),
    );
    assert!(timeout(10 * PAUSE, async { tokio::join!(kept.recv(), dropped.recv()) }).await.is_err());
    drop(dropped);
    member.stop().await;
    let member = options.start().await.expect("can use the directory");
    let ended = kept.recv().await;
    assert!(matches!(&ended, Err(Error::Refused(why)) if why.contains("stopped")), "{ended:?}");
    let written = put(&member.group().values(), "a").await;
    let mut resumed = member.group().values().watch("a", kept.position()).await.expect("resumes");
    assert_eq!(next(&mut resumed).await, written);
}

#[tokio::test]
async fn restore_brings_values_back_and_ends_earlier_revisions() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let path = |name: &str| dir.path().join(name);
    let public = recovery_key(dir.path());
    let private = std::fs::read(path("recovery.key")).expect("exists");
    let member = options(dir.path(), "a").recovery_key(public).create_group("test").await.expect("creates");
    let values = connect(dir.path(), LONG);
    let backup_lacks_values = |name: &str| {
        let sockets = Sockets::new(vec![MemberAddress::Socket(path(name).join("keyraft.sock"))], |_| ());
        let client = GroupClient::new(sockets, ClientOptions::new(1, LONG));
        matches!(run_blocking(client.send(ClientRequest::Status)), Ok(Answer::Status(status)) if status.has_newer_values)
    };
    assert!(!backup_lacks_values("a"));
    let saved = values.put("db/password", "in the backup").await.expect("puts");
    assert!(backup_lacks_values("a"));
    member.group().admin().backup_to_file(path("backup")).await.expect("is written");
    assert!(!backup_lacks_values("a"));
    let lost = values.put("db/password", "after the backup").await.expect("puts");
    assert!(backup_lacks_values("a"));
    let mut running = values.watch("db/", lost).await.expect("watches");
    member.stop().await;

    let (_member, _) =
        options(dir.path(), "b").restore_group(path("backup"), private).await.expect("restores");
    let restored = read(&values, "db/password").await;
    assert_eq!(restored.data(), b"in the backup");
    assert!(!backup_lacks_values("b"));
    for old in [saved, lost] {
        let written = values.put_if("db/password", "x", old).await;
        assert!(matches!(written, Err(Error::ConditionFailed { .. })), "{written:?}");
        let watch = values.watch("db/", old).await;
        assert!(matches!(watch, Err(Error::ForeignRevision(_))), "{watch:?}");
    }
    let ended = running.recv().await;
    assert!(matches!(ended, Err(Error::ForeignRevision(_))), "{ended:?}");
    let mut watch =
        values.watch("db/", values.list("db/").await.expect("lists").revision).await.expect("watches");
    let revision = values.put_if("db/password", "new", restored.revision()).await.expect("puts");
    assert_eq!(next(&mut watch).await.1, revision);
}

#[tokio::test]
async fn rotation_keeps_contents_revisions_and_watches() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (members, _) = three_voters(dir.path()).await;
    let values = connect(dir.path(), LONG);
    let start = values.list("").await.expect("lists").revision;
    let first = put(&values, "first").await;
    let mut watch = values.watch("", first.1).await.expect("watches");

    let socket = Sockets::new(sockets(dir.path()).map(MemberAddress::Socket), |_| {});
    let operator = GroupClient::new(socket, ClientOptions::new(3, limits::OVERALL));
    let smk = || match run_blocking(operator.send(ClientRequest::Status)) {
        Ok(Answer::Status(status)) => status.smk.clone(),
        other => panic!("{other:?}"),
    };
    let after = smk().current;
    run_blocking(operator.send(ClientRequest::RotateSmk { after })).expect("rotates");
    wait_until(async || smk().generations.iter().all(|row| row.generation > after)).await;

    for member in &members {
        let value = read(&member.group().values(), "first").await;
        assert_eq!((value.revision(), value.data()), (first.1, &b"first"[..]));
    }
    let revision = values.put_if("first", "second", first.1).await.expect("has its revision");
    assert_eq!(next(&mut watch).await, ("first".into(), revision, Some("second".into())));
    // The history may have lost what only the retired generation could decrypt, but must not skip it.
    match values.watch("", start).await {
        Ok(mut watch) => assert_eq!(next(&mut watch).await, first),
        Err(error) => assert!(matches!(error, Error::RevisionTooOld(_)), "{error:?}"),
    }
}
