//! Transactions, updates, consistent reads, and what watches make of them.

use super::one_member;
use super::values::{LONG, PAUSE, connect, next, read, three_voters, wait_until};
use futures_core::Stream;
use keyraft::{ChangeBatch, Error, Listing, Value, Watch};
use keyraft_client::clock::Clock;
use std::cell::Cell;
use std::ops::Bound::{Excluded, Included};
use std::pin::Pin;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

fn names(listing: &Listing) -> Vec<&str> {
    listing.values.iter().map(Value::name).collect()
}

async fn next_item(watch: &mut Watch) -> Option<Result<ChangeBatch, Error>> {
    let item = std::future::poll_fn(|context| Pin::new(&mut *watch).poll_next(context));
    timeout(LONG, item).await.expect("reports something")
}

#[tokio::test]
async fn refused_transaction_says_why_and_changes_nothing() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let old = values.put("a", "first").await.expect("puts");
    let new = values.put("a", "second").await.expect("puts");
    let writes = values.txn().require_present("a").put("b", "a password").delete("a");
    for (transaction, expected) in [
        (writes.clone().require("a", old), ("a", Some(new))),
        (writes.clone().require_absent("a"), ("a", Some(new))),
        (writes.clone().require_version("a", 1), ("a", Some(new))),
        (writes.clone().require_present("b"), ("b", None)),
    ] {
        let result = transaction.commit().await;
        let Err(Error::ConditionFailed { name, current, .. }) = result else { panic!("{result:?}") };
        assert_eq!((name.as_str(), current), expected);
    }
    for (transaction, words) in [
        (writes.clone().put("a", "x"), "twice"),
        (writes.clone().put_expiring("c", "x", Duration::from_millis(999)), "at least one second"),
        ((0..127).fold(writes.clone(), |all, number| all.put(format!("n{number}"), "x")), "129 writes"),
    ] {
        let result = transaction.commit().await;
        assert!(matches!(&result, Err(Error::Refused(why)) if why.contains(words)), "{result:?}");
    }
    let shown = format!("{writes:?}");
    assert!(!shown.contains("password") && !shown.contains("112, 97"), "{shown}");
    assert_eq!(values.names("").await.expect("lists"), ["a"]);
    assert_eq!(read(&values, "a").await.revision(), new);
}

#[tokio::test]
async fn sixteen_contenders_count_exactly_while_the_primary_is_killed() {
    const EACH: u8 = 8;
    let dir = tempfile::tempdir().expect("creates a directory");
    let (mut members, _) = three_voters(dir.path()).await;
    let (values, mut contenders) = (connect(dir.path(), LONG), JoinSet::new());
    let mut watch = values.watch_name_from_now("counter").await.expect("watches");
    let primary = members[0].group().admin().status().await.expect("answers").primary;
    for _ in 0..16 {
        let values = connect(dir.path(), LONG);
        contenders.spawn(async move {
            let (mut calls, mut counted) = (0, Vec::new());
            for _ in 0..EACH {
                let update = values.update("counter", |old| {
                    calls += 1;
                    [old.map_or(1, |old| old[0] + 1)]
                });
                let new = update.await.expect("is decided");
                assert_eq!(new.version(), Some(new.data()[0].into()));
                counted.push(new.data()[0]);
            }
            assert!(calls >= u32::from(EACH));
            counted
        });
    }
    while next(&mut watch).await.2 != Some(vec![20]) {}
    let index = ["a", "b", "c"].iter().position(|name| Some(*name) == primary.as_deref());
    drop(members.remove(index.expect("has a primary")));
    let mut counted = contenders.join_all().await.concat();
    counted.sort_unstable();
    assert_eq!(counted, Vec::from_iter(1..=16 * EACH));
    assert_eq!(read(&values, "counter").await.data(), [16 * EACH]);
}

#[tokio::test]
async fn update_begins_again_after_a_conflict_and_keeps_the_expiry() {
    let (_dir, member) = one_member().await;
    let (values, hour) = (member.group().blocking().values(), Duration::from_secs(3600));
    let lease = values.lease(hour).expect("is granted");
    values.put_expiring("expiring", "a", hour).expect("puts");
    values.txn().put_leased("leased", "a", &lease).commit().expect("puts");
    for (name, expiry) in [("expiring", (Some(hour), None)), ("leased", (None, Some(lease.id())))] {
        let mut seen = Vec::new();
        let updated = values.update(name, |old| {
            seen.push(old.expect("exists").to_vec());
            if seen.len() == 1 {
                values.update(name, |_| "b").expect("comes between");
            }
            "c"
        });
        let (updated, stored) =
            (updated.expect("updates"), values.get(name).expect("reads").expect("exists"));
        assert_eq!(seen, [b"a", b"b"]);
        assert_eq!(updated, stored);
        for value in [updated, stored] {
            assert_eq!((value.version(), (value.lifetime(), value.lease_id())), (Some(3), expiry));
            assert!(value.time_left().is_some_and(|left| left > hour / 2), "{value:?}");
        }
    }
}

/// The values between the two of a pair put them on different pages.
#[tokio::test]
async fn listing_of_large_values_shows_one_state_under_a_writer() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    for number in 0..20 {
        values.put(format!("tls/m{number:02}"), vec![7; 60_000]).await.expect("puts");
    }
    let write = async |number: u32| {
        let data = number.to_be_bytes();
        values.txn().put("tls/chain", data).put("tls/site", data).commit().await.expect("commits")
    };
    let number = |value: &Value| u32::from_be_bytes(value.data().try_into().expect("is a number"));
    write(0).await;
    let is_done = Cell::new(false);
    let writing = async {
        for number in (1..).take_while(|_| !is_done.get()) {
            write(number).await;
        }
    };
    let reading = async {
        for _ in 0..8 {
            let listing = values.list("tls/").await.expect("lists");
            let [chain, .., site] = &listing.values[..] else { panic!("{listing:?}") };
            assert_eq!((listing.values.len(), chain.revision()), (22, site.revision()));
            assert_eq!(number(chain), number(site));
            let mut watch = values.watch("tls/", listing.revision).await.expect("watches");
            let batch = watch.recv_batch().await.expect("continues");
            let later = batch.changes.iter().map(|change| change.value.as_ref().map(number));
            assert_eq!(Vec::from_iter(later), [Some(number(chain) + 1); 2]);
        }
        is_done.set(true);
    };
    tokio::join!(writing, reading);
}

#[tokio::test]
async fn ranges_have_bounds_limits_and_one_revision() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let all = ["a", "b", "b/", "c"].into_iter().fold(values.txn(), |all, name| all.put(name, "1"));
    let first = all.commit().await.expect("commits");
    for (range, expected) in [
        (values.range(..), &["a", "b", "b/", "c"][..]),
        (values.range("b".."c"), &["b", "b/"]),
        (values.range(..="b"), &["a", "b"]),
        (values.range((Excluded("b"), Included("c"))), &["b/", "c"]),
        (values.range("c".."a"), &[]),
        (values.prefix("b").limit(2), &["b", "b/"]),
    ] {
        let listing = range.await.expect("reads");
        assert_eq!((&names(&listing)[..], listing.has_more), (expected, false));
    }
    assert!(matches!(values.range(..).limit(0).await, Err(Error::Refused(_))));

    // A limit can exceed a page of the member.
    for number in 0..12 {
        values.put(format!("p/{number:02}"), vec![7; 60_000]).await.expect("puts");
    }
    let pages = values.range("p/"..).limit(10);
    let page = pages.read().await.expect("reads");
    values.txn().delete("p/11").put("p/12", "new").delete("a").put("c", "2").commit().await.expect("commits");
    let last = pages.after(&page).await.expect("reads");
    assert_eq!((page.values.len(), page.has_more, last.has_more), (10, true, false));
    assert_eq!((names(&last), last.revision), (vec!["p/10", "p/11"], page.revision));
    let earlier = values.prefix("").at(first).await.expect("reads");
    assert_eq!(names(&earlier), ["a", "b", "b/", "c"]);
    assert!(earlier.values.iter().all(|value| value.data() == b"1" && value.version() == Some(1)));
}

#[tokio::test]
async fn history_has_ten_contents_and_a_purge_erases_deleted_ones_too() {
    let (dir, member) = one_member().await;
    let values = member.group().values();
    let mut revisions = Vec::new();
    for number in 1..=12 {
        revisions.push(values.put("a", vec![7; number]).await.expect("puts"));
    }
    let history = values.history("a").await.expect("lists");
    let rows = history.iter().map(|row| (row.version as usize, row.bytes, row.revision, row.is_current));
    let expected = (3..=12).rev().map(|number| (number, number, revisions[number - 1], number == 12));
    assert_eq!(Vec::from_iter(rows), Vec::from_iter(expected));
    assert_eq!(values.get_version("a", 3).await.expect("reads").expect("is kept").data(), [7; 3]);
    assert_eq!(values.get_version("a", 2).await.expect("reads"), None);

    let admin = member.group().admin();
    admin.create_partition("other").await.expect("creates");
    let socket = dir.path().join("a/keyraft.sock");
    let options = keyraft::ConnectOptions::new().member(socket).partition("other");
    let other = keyraft::Group::connect_with(options).expect("has a member").values();
    other.put("a", "first").await.expect("puts");
    other.delete("a").await.expect("deletes");
    assert_eq!(other.history("a").await.expect("lists"), []);
    assert!(matches!(admin.delete_partition("other").await, Err(Error::Refused(_))));
    other.purge("a").await.expect("purges");
    admin.delete_partition("other").await.expect("keeps nothing");
    assert_eq!(values.history("a").await.expect("lists"), history);
}

#[tokio::test]
async fn purge_erases_contents_that_its_caller_does_not_see() {
    let (dir, member) = one_member().await;
    let values = member.group().values();
    values.put("a", "leaked").await.expect("puts");
    values.put("a", "new").await.expect("puts");
    let later = super::admin::remote_operator(dir.path(), "later", false).values();
    assert_eq!(later.history("a").await.expect("lists").len(), 1);
    assert_eq!(values.history("a").await.expect("lists").len(), 2);
    later.purge("a").await.expect("purges");
    assert_eq!(values.history("a").await.expect("lists").len(), 1);

    let before = values.put("b", "").await.expect("puts");
    values.put_expiring("expiring", "leaked", LONG).await.expect("puts");
    values.put_expiring("expiring", "new", LONG).await.expect("puts");
    values.purge("expiring").await.expect("purges");
    let watched = async { values.watch("expiring", before).await?.recv().await };
    assert!(matches!(watched.await, Err(Error::RevisionTooOld(_))));
    let present = values.get_version("expiring", 2).await.expect("reads").expect("is present");
    assert_eq!((present.data(), present.lifetime()), (&b"new"[..], Some(LONG)));
}

#[tokio::test]
async fn stream_delivers_whole_revisions_and_ends_with_its_member() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let (lease, mut written) = (values.lease(LONG).await.expect("is granted"), None);
    for part in 0..3 {
        let puts =
            (0..100).fold(values.txn(), |all, at| all.put_leased(format!("v/{part}{at}"), "x", &lease));
        written = Some(puts.commit().await.expect("commits"));
    }
    let written = written.expect("has written");
    let mut all = values.watch("v/", written).await.expect("watches");
    let mut one = values.watch_name("v/01", written).await.expect("watches");
    let mut blocking = member.group().blocking().values().watch("v/", written).expect("watches");
    assert_eq!(blocking.recv_batch_timeout(PAUSE).expect("waits"), None);
    // Their deletions have one revision, and need two pages.
    lease.end().await.expect("ends");
    let last = values.put("v/01", "again").await.expect("puts");

    let deletions = next_item(&mut all).await.expect("continues").expect("has changes");
    assert_eq!(deletions.changes.len(), 300);
    assert!(deletions.changes.iter().all(|it| it.revision == deletions.revision && it.value.is_none()));
    let put = next_item(&mut all).await.expect("continues").expect("has changes");
    assert_eq!(next(&mut one).await, ("v/01".into(), deletions.revision, None));
    assert_eq!(next(&mut one).await, ("v/01".into(), last, Some("again".into())));
    assert_eq!(
        Vec::from_iter(blocking.batches().take(2).map(|it| it.expect("has changes"))),
        [deletions, put]
    );
    assert!(matches!(values.watch_name_from_now("").await, Err(Error::Refused(_))));

    member.stop().await;
    assert!(matches!(next_item(&mut all).await, Some(Err(Error::Refused(_)))));
    assert!(next_item(&mut all).await.is_none());
}

#[tokio::test]
async fn idle_watch_is_confirmed_but_not_past_an_unread_change() {
    let (_dir, member) = one_member().await;
    let values = member.group().values();
    let [mut watch, mut other] =
        [values.watch_from_now("a").await, values.watch_from_now("a").await].map(|it| it.expect("watches"));
    assert!(timeout(PAUSE, async { tokio::join!(watch.recv(), other.recv()) }).await.is_err());
    let idle = Some(Clock.now());
    wait_until(async || watch.confirmed_at() > idle).await;

    values.put("a", "x").await.expect("puts");
    let acknowledged = Some(Clock.now());
    next(&mut other).await;
    wait_until(async || other.confirmed_at() > acknowledged).await;
    assert!(watch.confirmed_at() < acknowledged);
    assert!(acknowledged.map(|then| Clock.now() - then) <= watch.age());
    next(&mut watch).await;
    wait_until(async || watch.confirmed_at() > acknowledged).await;
}
