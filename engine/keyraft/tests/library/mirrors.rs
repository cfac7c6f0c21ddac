//! Typed copies of values.

use super::examples::recovery_key;
use super::values::{LONG, PAUSE, connect, wait_until};
use super::{one_member, options, own_process, threads};
use keyraft::{Error, Mirror};
use keyraft_client::clock::Clock;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

#[derive(Debug, PartialEq, serde::Deserialize)]
struct Pair {
    left: u32,
    right: u32,
}

#[tokio::test]
async fn mirror_never_shows_a_part_of_a_transaction() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let write = async |number: u32| {
        let both = values.txn().put("c/left", number.to_string()).put("c/right", number.to_string());
        both.commit().await.expect("commits")
    };
    write(0).await;
    let _lock = values.lock("c/leader", LONG).await.expect("is no field");
    let mirror: Mirror<Pair> = values.mirror("c/").await.expect("fits");
    let map = values.mirror_map::<u32>("c/").await.expect("fits");
    let (mut own, first) = (mirror.clone(), map.borrow());
    let reader = tokio::spawn(async move {
        let mut last = 0;
        while last < 50 {
            let pair = own.changed().await.expect("continues");
            assert!(pair.left == pair.right && pair.left > last, "{pair:?} after {last}");
            last = pair.left;
        }
    });
    for number in 1..=50 {
        let revision = write(number).await;
        let copy = map.borrow();
        assert_eq!(copy["left"], copy["right"]);
        if number % 10 == 0 {
            assert_eq!(*mirror.reached(revision).await.expect("fits"), Pair { left: number, right: number });
        }
    }
    timeout(LONG, reader).await.expect("sees the last copy").expect("sees only whole ones");
    let revision = values.delete("c/left").await.expect("deletes").expect("existed");
    assert_eq!(*map.reached(revision).await.expect("fits"), BTreeMap::from([("right".into(), 50)]));
    assert_eq!(Vec::from_iter(first.values()), [&0, &0]);

    // Only a value that expires is the entry of a lock, whatever its name.
    let field = "leader#lock-0123456789abcdef";
    let permanent = values.put(&format!("c/{field}"), "7").await.expect("puts");
    assert_eq!(map.reached(permanent).await.expect("fits").get(field), Some(&7));
    assert_eq!(values.mirror_map::<u32>("c/").await.expect("lists").borrow().get(field), Some(&7));
    let entry = values.put_expiring(&format!("c/{field}"), "8", LONG).await.expect("puts");
    assert_eq!(map.reached(entry).await.expect("fits").get(field), None);
}

#[tokio::test]
async fn undecodable_content_keeps_the_last_copy_and_its_age() {
    let (_dir, member) = one_member().await;
    let values = member.group().blocking().values();
    let missing = values.mirror::<Pair>("c/");
    assert!(
        matches!(&missing, Err(Error::Undecodable(why)) if why.contains("\"left\" is missing")),
        "{missing:?}"
    );
    values.txn().put("c/left", "1").put("c/right", "1").commit().expect("commits");
    let mut mirror = values.mirror_map::<u32>("c/").expect("fits");
    let idle = Clock.now();
    wait_until(async || mirror.confirmed_at() > idle).await;
    assert!(mirror.changed_timeout(PAUSE).expect("waits").is_none());

    let wrong = values.txn().put("c/left", "2").put("c/right", "\"a password\"").commit().expect("commits");
    let acknowledged = Clock.now();
    assert!(matches!(mirror.reached(wrong), Err(Error::Undecodable(_))));
    let error = mirror.error().expect("says why").to_string();
    assert!(error.contains("\"right\"") && !error.contains("password"), "{error}");
    // The watch is confirmed again meanwhile.
    let other = values.put("other", "x").expect("puts");
    assert!(matches!(mirror.reached(other), Err(Error::Undecodable(_))));
    assert!(Clock.now() - acknowledged <= mirror.age() && mirror.confirmed_at() < acknowledged);
    assert_eq!(Vec::from_iter(mirror.borrow().values()), [&1, &1]);

    values.put("c/right", "2").expect("puts");
    assert_eq!(Vec::from_iter(mirror.changed().expect("fits again").values()), [&2, &2]);
    assert!(mirror.error().is_none());
    wait_until(async || mirror.confirmed_at() > acknowledged).await;
}

#[tokio::test]
async fn mirror_lists_again_after_an_outage_and_a_restore() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let path = |name: &str| dir.path().join(name);
    let public = recovery_key(dir.path());
    let private = std::fs::read(path("recovery.key")).expect("exists");
    let member = options(dir.path(), "a").recovery_key(public).create_group("test").await.expect("creates");
    let values = member.group().values();
    values.txn().put("c/changed", "1").put("c/deleted", "1").commit().await.expect("commits");
    member.group().admin().backup_to_file(path("backup")).await.expect("is written");
    let lost = values.txn().put("c/changed", "2").delete("c/deleted").put("c/new", "2");
    lost.commit().await.expect("commits");
    let mut mirror = connect(dir.path(), Duration::from_secs(3)).mirror_map::<u8>("c/").await.expect("fits");
    let mut embedded = values.mirror_map::<u8>("c/").await.expect("fits");

    member.stop().await;
    let stopped = Clock.now();
    assert!(matches!(timeout(LONG, embedded.changed()).await, Ok(Err(Error::Refused(_)))));
    wait_until(async || matches!(mirror.error(), Some(Error::Unavailable(_)))).await;
    assert!(mirror.confirmed_at() < stopped && mirror.borrow().contains_key("new"));

    let _restored = options(dir.path(), "b").restore_group(path("backup"), private).await.expect("restores");
    let copy = timeout(LONG, mirror.changed()).await.expect("lists again").expect("fits");
    assert_eq!(*copy, BTreeMap::from([("changed".into(), 1), ("deleted".into(), 1)]));
    assert!(mirror.confirmed_at() > stopped);
    let revision = connect(dir.path(), LONG).put("c/new", "3").await.expect("puts");
    assert_eq!(
        timeout(LONG, mirror.reached(revision)).await.expect("watches again").expect("fits")["new"],
        3
    );
}

#[tokio::test]
async fn mirrors_are_bounded_and_leave_no_thread() {
    if !own_process::enter() {
        return;
    }
    let (_dir, member) = one_member().await;
    let values = member.group().blocking().values();
    let mut mirrors = Vec::from_iter((0..64).map(|_| values.mirror_map::<u8>("c/").expect("is allowed")));
    assert!(matches!(values.mirror_map::<u8>("c/"), Err(Error::Unavailable(_))));
    let kept = mirrors[0].clone();
    mirrors.clear();
    values.mirror_map::<u8>("c/").expect("is allowed again");
    wait_until(async || threads("keyraft-mirror") == 1).await;
    assert_eq!(kept.reached(values.put("c/a", "1").expect("puts")).expect("continues")["a"], 1);
    drop(kept);
    wait_until(async || threads("keyraft-mirror") + threads("keyraft-watch") == 0).await;
}
