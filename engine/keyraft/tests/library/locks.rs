//! Lifetimes, leases and locks.

use super::examples::recovery_key;
use super::values::{LONG, PAUSE, connect, next, read, three_voters, wait_until};
use super::{one_member, options, own_process, threads};
use keyraft::{Error, Lock, Values};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

/// Nothing expires during a test.
pub const HOUR: Duration = Duration::from_secs(3600);
/// It expires during a test, and a loaded machine still renews it in time.
const SHORT: Duration = Duration::from_secs(6);

pub async fn entries(values: &Values) -> Vec<String> {
    values.names("leader#lock-").await.expect("lists")
}

/// Returns when the new waiter has its place.
async fn queue(values: &Values, life: Duration) -> JoinHandle<Result<Lock, Error>> {
    let (before, own) = (entries(values).await.len(), values.clone());
    let waiter = tokio::spawn(async move { own.lock("leader", life).await });
    wait_until(async || entries(values).await.len() > before).await;
    waiter
}

async fn turn(waiter: JoinHandle<Result<Lock, Error>>) -> Result<Lock, Error> {
    timeout(LONG, waiter).await.expect("ends").expect("does not panic")
}

#[tokio::test]
async fn watch_sees_expiry_while_a_lease_and_a_lock_outlive_their_lifetimes() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let lease = values.lease(SHORT).await.expect("is granted");
    let lock = values.lock("leader", SHORT).await.expect("is free");
    lease.put("v/leased", "x").await.expect("puts");
    let revision = values.put_expiring("v/token", "x", 3 * SHORT / 2).await.expect("puts");
    let mut watch = values.watch("v/", revision).await.expect("watches");

    let (name, _, data) = next(&mut watch).await;
    assert_eq!((name.as_str(), data), ("v/token", None));
    assert!(lease.is_held() && lock.is_held());
    values.txn().holding(&lock).require_present("v/leased").commit().await.expect("both were renewed");

    let late = values.txn().put_leased("v/late", "x", &lease);
    drop(lease);
    assert!(matches!(late.commit().await, Err(Error::LeaseEnded(_))));
    let (name, _, data) = next(&mut watch).await;
    assert_eq!((name.as_str(), data), ("v/leased", None));
}

#[tokio::test]
async fn contenders_take_turns_with_growing_tokens() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (members, _) = three_voters(dir.path()).await;
    let (is_taken, mut contenders) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    let values = connect(dir.path(), LONG);
    values.put("tokens", "").await.expect("puts");
    for values in members.iter().flat_map(|member| [member.group().values(), values.clone()]) {
        let is_taken = is_taken.clone();
        contenders.spawn(async move {
            for round in 0..5 {
                let lock = values.lock("leader", HOUR).await.expect("gets its turn");
                assert!(!is_taken.swap(true, Ordering::SeqCst));
                let tokens =
                    [read(&values, "tokens").await.data(), &u64::from(lock.token()).to_be_bytes()].concat();
                values.txn().holding(&lock).put("tokens", tokens).commit().await.expect("holds it");
                is_taken.store(false, Ordering::SeqCst);
                // The other rounds drop it.
                if round % 2 == 0 {
                    lock.release().await.expect("releases");
                }
            }
        });
    }
    timeout(LONG, contenders.join_all()).await.expect("all finish");
    let tokens = read(&values, "tokens").await;
    assert_eq!(tokens.data().len(), 30 * 8);
    assert!(tokens.data().chunks(8).is_sorted_by(|earlier, later| earlier < later));
    assert_eq!(values.lock_holder("leader").await.expect("reads"), None);
}

#[tokio::test]
async fn cancelled_and_impatient_callers_leave_the_queue() {
    let (_dir, member) = one_member().await;
    let (values, blocking) = (member.group().values(), member.group().blocking().values());
    let first = blocking.try_lock("leader", HOUR).expect("asks").expect("is free");
    let (cancelled, last) = (queue(&values, HOUR).await, queue(&values, HOUR).await);
    assert!(values.try_lock("leader", HOUR).await.expect("asks").is_none());
    assert_eq!(entries(&values).await.len(), 3);
    cancelled.abort();
    // These give up at different steps.
    for micros in [0, 100, 1000, 3000, 100_000] {
        assert!(
            blocking.lock_timeout("leader", HOUR, Duration::from_micros(micros)).expect("waits").is_none()
        );
    }
    assert!(first.lost_timeout(PAUSE).is_none() && !last.is_finished());
    first.release().expect("releases");
    let last = turn(last).await.expect("is next");
    assert_eq!(values.lock_holder("leader").await.expect("reads").expect("is held").token(), last.token());
    drop(last);
    wait_until(async || entries(&values).await.is_empty()).await;
    for refused in [values.lock("", HOUR).await, values.lock("leader", Duration::ZERO).await] {
        assert!(matches!(refused, Err(Error::Refused(_))), "{refused:?}");
    }
}

/// With a long lifetime, the holder knows as little of its loss as one that was paused.
#[tokio::test]
async fn holder_that_has_missed_its_loss_cannot_write() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let old = values.lock("leader", HOUR).await.expect("is free");
    let entry = entries(&values).await.remove(0);
    let waiter = queue(&values, HOUR).await;
    values.delete(entry).await.expect("deletes");
    let new = turn(waiter).await.expect("is next");
    assert!(old.is_held() && new.token() > old.token());

    let write = values.txn().require_present("absent").put("job", "old").holding(&old);
    let (written, loss) = tokio::join!(write.commit(), timeout(LONG, old.lost()));
    assert!(matches!(&written, Err(Error::LockLost(why)) if why.contains("\"leader\"")), "{written:?}");
    assert!(matches!(loss, Ok(Error::LockLost(_))) && !old.is_held());
    assert!(matches!(old.release().await, Err(Error::LockLost(_))));
    assert_eq!(values.get("job").await.expect("reads"), None);
    values.txn().holding(&new).put("job", "new").commit().await.expect("holds it");
}

#[tokio::test]
async fn holder_notices_its_deleted_entry_and_a_waiter_queues_again() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let holder = values.lock("leader", SHORT).await.expect("is free");
    let waiter = queue(&values, HOUR).await;
    let both = entries(&values).await;
    let deletions = both.iter().fold(values.txn(), |all, entry| all.delete(entry));
    let revision = deletions.commit().await.expect("deletes");
    let loss = timeout(LONG, holder.lost()).await.expect("is noticed");
    assert!(matches!(&loss, Error::LockLost(why) if why.contains("was deleted")), "{loss:?}");
    assert!(turn(waiter).await.expect("gets it").token() > revision);
}

#[tokio::test]
async fn outage_ends_a_lock_and_a_lease_but_not_a_wait() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (mut members, all) = three_voters(dir.path()).await;
    // No request of this client fails by its timeout, and those of the waiter do.
    let values = connect(dir.path(), Duration::MAX);
    let lock = values.lock("leader", SHORT).await.expect("is free");
    let lease = values.lease(SHORT).await.expect("is granted");
    let waiter = queue(&connect(dir.path(), SHORT / 2), SHORT).await;
    for member in members.split_off(1) {
        member.stop().await;
    }
    let losses = timeout(LONG, async { tokio::join!(lock.lost(), lease.lost()) }).await.expect("are noticed");
    assert!(
        matches!(&losses, (Error::LockLost(why), Error::LeaseEnded(_)) if why.contains("in time")),
        "{losses:?}"
    );
    assert!(!waiter.is_finished());

    for options in &all[1..] {
        members.push(options.start().await.expect("starts again"));
    }
    let new = turn(waiter).await.expect("gets it when the old one has expired");
    assert!(new.token() > lock.token() && !lock.is_held() && !lease.is_held());
    assert!(matches!(lease.put("a", "x").await, Err(Error::LeaseEnded(_))));
    assert!(matches!(lease.end().await, Err(Error::LeaseEnded(_))));
}

#[tokio::test]
async fn waiters_are_bounded_delay_no_call_and_end_with_their_member() {
    if !own_process::enter() {
        return;
    }
    let (_dir, member) = one_member().await;
    let (values, mut waiters) = (member.group().values(), JoinSet::new());
    let holder = values.lock("leader", HOUR).await.expect("is free");
    for values in std::iter::repeat_n(values.clone(), 64) {
        waiters.spawn(async move { values.lock("leader", HOUR).await });
    }
    wait_until(async || entries(&values).await.len() == 65).await;
    assert_eq!(threads("keyraft-lock"), 64);
    let refused = values.lock("other", HOUR).await;
    assert!(matches!(&refused, Err(Error::Unavailable(why)) if why.contains("64")), "{refused:?}");
    let lease = member.group().blocking().values().lease(SHORT).expect("is granted");
    // A forked child connects anew, and must not depend on a thread of its parent.
    let other =
        member.partition("default").expect("is a name").values().lease(HOUR).await.expect("is granted");
    wait_until(async || threads("keyraft-alarm") == 2).await;

    member.stop().await;
    for ended in timeout(LONG, waiters.join_all()).await.expect("all end") {
        assert!(matches!(&ended, Err(Error::Refused(why)) if why.contains("stopped")), "{ended:?}");
    }
    assert!(matches!(lease.lost_timeout(LONG), Some(Error::LeaseEnded(why)) if why.contains("stopped")));
    drop((holder, lease, other, values));
    let remaining = || ["keyraft-lock", "keyraft-lease", "keyraft-alarm"].map(threads);
    wait_until(async || remaining() == [0; 3]).await;
}

#[tokio::test]
async fn entries_that_survive_a_restore_do_not_block_the_lock() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (public, backup) = (recovery_key(dir.path()), dir.path().join("backup"));
    let private = std::fs::read(dir.path().join("recovery.key")).expect("exists");
    let member = options(dir.path(), "a").recovery_key(public).create_group("test").await.expect("creates");
    let values = connect(dir.path(), LONG);
    let old = values.lock("leader", HOUR).await.expect("is free");
    let waiter = queue(&values, HOUR).await;
    member.group().admin().backup_to_file(&backup).await.expect("is written");
    member.stop().await;

    let _restored = options(dir.path(), "b").restore_group(backup, private).await.expect("restores");
    let written = values.txn().holding(&old).put("job", "old").commit().await;
    assert!(matches!(written, Err(Error::LockLost(_))), "{written:?}");
    let new = turn(waiter).await.expect("gets it while the old one is not dropped");
    assert!(new.token() > old.token());
    assert_eq!(entries(&values).await.len(), 1);
}

#[tokio::test]
async fn lock_and_lease_of_another_group_are_refused_and_stay_held() {
    let (_dir, member) = one_member().await;
    member.group().admin().create_partition("other").await.expect("creates");
    let (values, other) = (member.group().values(), member.partition("other").expect("is a name").values());
    let lock = values.lock("leader", HOUR).await.expect("is free");
    let lease = values.lease(HOUR).await.expect("is granted");
    for refused in [
        other.txn().holding(&lock).put("a", "x").commit().await.map(drop),
        other.txn().holding(&lock).update("a", |_| "x").await.map(drop),
        other.txn().put_leased("a", "x", &lease).commit().await.map(drop),
    ] {
        assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains("another Group")), "{refused:?}");
    }
    values.txn().holding(&lock).put_leased("a", "x", &lease).commit().await.expect("holds both");
}

#[tokio::test]
async fn fenced_update_begins_again_only_after_a_conflict_on_its_value() {
    let (_dir, member) = one_member().await;
    let values = member.group().blocking().values();
    let lock = values.lock("leader", HOUR).expect("is free");
    let (fenced, mut calls) = (values.txn().holding(&lock).put("b", "too"), 0);
    let updated = fenced.update("a", |old| {
        if old.is_none() {
            values.put("a", "1").expect("comes between");
        }
        [old.unwrap_or_default(), b"2"].concat()
    });
    let (updated, other) = (updated.expect("holds it"), values.get("b").expect("reads").expect("exists"));
    assert_eq!((updated.data(), updated.revision()), (&b"12"[..], other.revision()));

    let mut count = |_: Option<&[u8]>| {
        calls += 1;
        "wrong"
    };
    for name in ["a", "b"] {
        let unmet = fenced.clone().require_absent(name).update("a", &mut count);
        assert!(
            matches!(&unmet, Err(Error::ConditionFailed { name: failed, .. }) if failed == name),
            "{unmet:?}"
        );
    }
    values.delete(&entries(&member.group().values()).await[0]).expect("deletes");
    assert!(matches!(fenced.update("a", &mut count), Err(Error::LockLost(_))));
    assert_eq!((calls, values.get("a").expect("reads")), (3, Some(updated)));
}
