//! Values through a relay, which loses an answer or changes values at the worst moment.

use super::locks::{HOUR, entries};
use super::one_member;
use super::values::{LONG, read, wait_until};
use keyraft::{ConnectOptions, Error, Group, Values};
use keyraft_client::clock::Clock;
use keyraft_client::codec;
use keyraft_client::protocol::frames::frame::{RequestFrame, ResponseFrame};
use keyraft_client::protocol::{
    ApiError, ClientRequest, FailureKind, Request, Response, SlotRequest, ValueCall,
};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// That of a client whose answers are lost. A loaded machine still gives the others in time.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Values at the member "a". `is_lost` sees each call before the member does, and says whether its answer is lost.
fn relayed(
    dir: &Path,
    limit: Duration,
    is_lost: impl Fn(&ValueCall) -> bool + Send + Sync + 'static,
) -> Values {
    let (own, member, is_lost) = (dir.join("relay"), dir.join("a/keyraft.sock"), Arc::new(is_lost));
    let listener = UnixListener::bind(&own).expect("binds");
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let (member, is_lost) = (member.clone(), is_lost.clone());
            std::thread::spawn(move || relay(client, UnixStream::connect(member).ok()?, &*is_lost));
        }
    });
    Group::connect_with(ConnectOptions::new().member(own).timeout(limit)).expect("has a member").values()
}

fn relay(mut client: UnixStream, mut member: UnixStream, is_lost: &dyn Fn(&ValueCall) -> bool) -> Option<()> {
    loop {
        let body = receive(&mut client)?;
        let (id, frame): (u64, RequestFrame<Request>) = codec::decode(&body, body.len()).expect("is a frame");
        let is_lost = matches!(&frame, RequestFrame::Request(Request::Client(ClientRequest::Operator(call)))
            if matches!(&call.request, SlotRequest::Values(call) if is_lost(call)));
        send(&mut member, &body)?;
        let working = codec::encode(&(id, ResponseFrame::<Response>::Working)).expect("encodes");
        let mut answer = receive(&mut member)?;
        while answer[..] == working[..] {
            send(&mut client, &answer)?;
            answer = receive(&mut member)?;
        }
        let failure = Response::Failed(ApiError::new(FailureKind::Deadline, "the answer was lost"));
        let failure = codec::encode(&(id, ResponseFrame::Response(failure))).expect("encodes");
        send(&mut client, if is_lost { &failure[..] } else { &answer[..] })?;
    }
}

fn receive(stream: &mut UnixStream) -> Option<Vec<u8>> {
    let mut header = [0; 4];
    stream.read_exact(&mut header).ok()?;
    let mut body = vec![0; u32::from_be_bytes(header) as usize];
    stream.read_exact(&mut body).ok().map(|()| body)
}

fn send(stream: &mut UnixStream, body: &[u8]) -> Option<()> {
    stream.write_all(&[&u32::try_from(body.len()).expect("is short").to_be_bytes()[..], body].concat()).ok()
}

/// The first transaction takes effect, and gets no answer within the timeout.
fn undecided(dir: &Path) -> Values {
    let first = OnceLock::new();
    relayed(dir, TIMEOUT, move |call| {
        matches!(call, ValueCall::Transact(..)) && Clock.now() <= *first.get_or_init(|| Clock.now()) + TIMEOUT
    })
}

#[tokio::test]
async fn contender_does_not_wait_behind_its_own_undecided_entry() {
    let (dir, member) = one_member().await;
    let values = undecided(dir.path());
    let _lock = timeout(LONG, values.lock("leader", HOUR)).await.expect("does not wait").expect("is free");
    assert_eq!(entries(&member.group().values()).await.len(), 1);
}

#[tokio::test]
async fn caller_that_gives_up_removes_its_undecided_entry() {
    let (dir, member) = one_member().await;
    let mut watch = member.group().values().watch_from_now("leader#").await.expect("watches");
    let result = undecided(dir.path()).try_lock("leader", HOUR).await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    for exists in [true, false] {
        let change = timeout(LONG, watch.recv()).await.expect("changes").expect("continues");
        assert_eq!(change.value.is_some(), exists);
    }
}

#[tokio::test]
async fn undecided_update_is_applied_once() {
    let (dir, member) = one_member().await;
    let (values, mut calls) = (undecided(dir.path()), 0);
    let updated = values.update("counter", |old| {
        calls += 1;
        [old.map_or(1, |old| old[0] + 1)]
    });
    let (updated, stored) =
        (updated.await.expect("is decided"), read(&member.group().values(), "counter").await);
    assert_eq!((calls, stored.data(), stored.version()), (1, &[1][..], Some(1)));
    assert_eq!(updated, stored);
}

#[tokio::test]
async fn undecided_updates_delay_no_call_and_end_with_their_futures() {
    let (dir, member) = one_member().await;
    let values = relayed(
        dir.path(),
        TIMEOUT,
        |call| matches!(call, ValueCall::Transact(_, transaction) if transaction.writes[0].0.starts_with("lost/")),
    );
    let (mut updates, direct) = (JoinSet::new(), member.group().values());
    for number in 0..32 {
        let values = values.clone();
        updates.spawn(async move { values.update(format!("lost/{number}"), |_| "x").await });
        wait_until(async || direct.names("lost/").await.expect("lists").len() > number).await;
    }
    assert_eq!(read(&values, "lost/0").await.data(), b"x");
    assert!(updates.try_join_next().is_none());

    // Otherwise they would keep their threads for a minute, and each of these attempts would fail.
    updates.shutdown().await;
    for _ in 0..5 {
        if values.update("other", |_| "x").await.is_ok() {
            return;
        }
    }
    panic!("no thread has become free");
}

/// A purge drops the history up to the value's last change.
fn change_and_purge(values: &keyraft::blocking::Values, name: &str, content: usize) {
    values.put(name, content.to_string()).expect("puts");
    values.purge(name).expect("purges");
}

#[tokio::test]
async fn listing_begins_again_three_times_if_its_revision_becomes_too_old() {
    let (dir, member) = one_member().await;
    let (direct, pages) = (member.group().blocking().values(), AtomicUsize::new(0));
    for number in 0..12 {
        direct.put(&format!("v/{number:02}"), vec![7; 60_000]).expect("puts");
    }
    let values = relayed(dir.path(), LONG, move |call| {
        if let ValueCall::List { after: Some(_), .. } = call
            && let number @ 0..7 = pages.fetch_add(1, Ordering::Relaxed)
        {
            change_and_purge(&direct, "v/11", number);
        }
        false
    });
    let result = values.list("v/").await.map(|listing| listing.revision);
    assert!(matches!(result, Err(Error::RevisionTooOld(_))), "{result:?}");
    let listing = values.list("v/").await.expect("succeeds at its fourth attempt");
    assert_eq!((listing.values.len(), listing.values[11].data()), (12, &b"6"[..]));
}

#[tokio::test]
async fn mirror_lists_again_if_its_revision_becomes_too_old() {
    let (dir, member) = one_member().await;
    let (direct, listings) = (member.group().blocking().values(), Arc::new(AtomicUsize::new(0)));
    direct.txn().put("c/changed", "1").put("c/deleted", "1").commit().expect("commits");
    let (counted, is_purged) = (listings.clone(), OnceLock::new());
    let values = relayed(dir.path(), LONG, move |call| {
        counted.fetch_add(matches!(call, ValueCall::List { .. }).into(), Ordering::Relaxed);
        if let ValueCall::Changes { .. } = call {
            is_purged.get_or_init(|| {
                direct.delete("c/deleted").expect("deletes");
                change_and_purge(&direct, "c/changed", 2);
            });
        }
        false
    });
    let mut mirror = values.mirror_map::<u8>("c/").await.expect("fits");
    let copy = timeout(LONG, mirror.changed()).await.expect("continues").expect("fits");
    assert_eq!((&*copy, listings.load(Ordering::Relaxed)), (&BTreeMap::from([("changed".into(), 2)]), 2));
}
