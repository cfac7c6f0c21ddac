//! Bursts of async calls, their timeouts and their cancellation.

use super::{one_member, options, own_process};
use keyraft::{ClientRole, ConnectOptions, Error, Group, HostSettings, KeySpec};
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::task::JoinSet;

/// No call of a passing test takes this long.
const LONG: Duration = Duration::from_secs(600);
/// The documented number of threads of a group.
const THREADS_MAX: usize = 32;

fn connect(socket: impl Into<PathBuf>, timeout: Duration) -> Group {
    Group::connect_with(ConnectOptions::new().member(socket).timeout(timeout)).expect("has a member")
}

/// 10,000 calls at once, of which each tenth creates a key. Returns the most threads that were seen.
async fn burst(group: &Group) -> usize {
    let key = group.generate(KeySpec::hmac(32)).await.expect("generates");
    let (before, mut calls, mut threads) = (group.keys().await.expect("lists").len(), JoinSet::new(), 0);
    for number in 0..10_000 {
        let (group, key) = (group.clone(), key.clone());
        calls.spawn(async move {
            match number % 10 {
                0 => group.generate(KeySpec::aes(128)).await.map(drop),
                _ => key.sign("message").await.map(drop),
            }
        });
    }
    while let Some(result) = calls.join_next().await {
        result.expect("does not panic").expect("succeeds");
        if calls.len() % 500 == 0 {
            threads = threads.max(super::threads("keyraft-call"));
        }
    }
    assert_eq!(group.keys().await.expect("lists").len(), before + 1000);
    threads
}

#[tokio::test]
async fn burst_at_the_own_member_succeeds_with_few_threads() {
    if own_process::enter() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let options = options(dir.path(), "a").timeout(Duration::MAX);
        let member = options.create_group("test").await.expect("creates a group");
        let partition = member.partition("default").expect("is a name");
        partition.keys().await.expect("lists");
        assert_eq!(burst(member.group()).await, THREADS_MAX, "its partitions share them");
    }
}

#[tokio::test]
async fn burst_at_other_members_succeeds_with_few_threads() {
    if own_process::enter() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let first =
            options(dir.path(), "a").user_pin("1234-user").create_group("test").await.expect("creates");
        // An async call would start a thread of that member, which would be counted too.
        let invitation = first.group().blocking().admin().invite(Default::default()).expect("invites");
        let second = options(dir.path(), "b").join(&invitation).await.expect("joins");
        second.ready().await.expect("receives the keys");
        let [a, b, _] = super::sockets(dir.path());
        let login = ConnectOptions::new().member(a).member(b).pin("1234-user").timeout(LONG);
        assert_eq!(burst(&Group::connect_with(login).expect("has members")).await, THREADS_MAX);
    }
}

#[tokio::test]
async fn burst_of_a_client_over_tcp_succeeds_with_few_threads() {
    if own_process::enter() {
        let (_dir, member) = one_member().await;
        let admin = member.group().blocking().admin();
        admin.set_user_pin("default", "1234-user").expect("sets the PIN");
        let web = admin.add_client("web", "default", ClientRole::Officer).expect("adds");
        let login = web.connect_options().pin("1234-user").timeout(LONG);
        assert_eq!(burst(&Group::connect_with(login).expect("has a member")).await, THREADS_MAX);
    }
}

#[tokio::test]
async fn burst_of_first_calls_logs_in_and_tries_a_wrong_pin_once() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let _member = options(dir.path(), "a").user_pin("1234-user").create_group("test").await.expect("creates");
    let login = ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).timeout(LONG);
    // More than ten attempts with the wrong PIN would lock the right one.
    for pin in ["wrong", "1234-user"] {
        let group = Group::connect_with(login.clone().pin(pin)).expect("has a member");
        let calls = std::iter::repeat_n(group, 100).map(|group| async move { group.keys().await });
        for result in calls.collect::<JoinSet<_>>().join_all().await {
            assert!(
                matches!((pin, &result), ("wrong", Err(Error::WrongPin(_))) | ("1234-user", Ok(_))),
                "{result:?}"
            );
        }
    }
}

/// Polls a call once, so that it has a thread or a place in the queue.
fn begin<F: Future>(call: F) -> Pin<Box<F>> {
    let mut call = Box::pin(call);
    assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    call
}

#[tokio::test]
async fn absent_group_delays_no_other_and_cancelled_calls_are_not_sent() {
    let (dir, member) = one_member().await;
    let (socket, link) = (dir.path().join("a/keyraft.sock"), dir.path().join("later.sock"));
    let absent = connect(&link, LONG);
    let waiting: Vec<_> = (0..1000).map(|_| begin(absent.keys())).collect();
    drop(begin(absent.generate(KeySpec::aes(128).label("cancelled"))));
    let awaited = begin(absent.generate(KeySpec::aes(128).label("awaited")));

    member.group().keys().await.expect("the own member answers");
    connect(&socket, LONG).keys().await.expect("another group answers");

    std::os::unix::fs::symlink(socket, link).expect("lets the group return");
    for call in waiting {
        call.await.expect("lists");
    }
    awaited.await.expect("generates");
    let keys = member.group().keys().await.expect("lists");
    assert_eq!(keys.iter().map(keyraft::Key::label).collect::<Vec<_>>(), ["awaited"]);
}

#[tokio::test]
async fn timeout_includes_the_wait_in_the_queue() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let absent = connect(dir.path().join("absent.sock"), Duration::from_secs(1));
    let calls =
        std::iter::repeat_n(absent, 2000).map(|group| async move { group.generate(KeySpec::aes(128)).await });
    let mut unsent = 0;
    for result in calls.collect::<JoinSet<_>>().join_all().await {
        let Err(Error::Unavailable(why)) = result else { panic!("{result:?}") };
        unsent += usize::from(why.contains("was not sent"));
    }
    assert!(unsent > 0);
}

/// A socket that leads to the member "a", and delays each request by what `delay` returns then.
fn slow_socket(dir: &Path, delay: impl Fn() -> Duration + Clone + Send + 'static) -> PathBuf {
    fn forward(from: &UnixStream, to: &UnixStream, delay: impl Fn() -> Duration + Send + 'static) {
        let (mut from, mut to) = (from.try_clone().expect("is open"), to.try_clone().expect("is open"));
        std::thread::spawn(move || {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(length @ 1..) = from.read(&mut bytes) {
                std::thread::sleep(delay());
                let _ = to.write_all(&bytes[..length]);
            }
        });
    }
    let (path, to) = (dir.join("slow.sock"), dir.join("a/keyraft.sock"));
    let listener = UnixListener::bind(&path).expect("listens");
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let member = UnixStream::connect(&to).expect("connects");
            forward(&client, &member, delay.clone());
            forward(&member, &client, || Duration::ZERO);
        }
    });
    path
}

#[tokio::test]
async fn timeout_covers_all_requests_of_a_call() {
    let (dir, member) = one_member().await;
    // Listing them takes a search and five reads, each of which fits into the timeout.
    let count = 5 * keyraft_client::limits::READ_AHEAD_MAX;
    let calls = std::iter::repeat_n(member.group().clone(), count);
    let calls = calls.map(|group| async move { group.generate(KeySpec::aes(128)).await });
    assert!(calls.collect::<JoinSet<_>>().join_all().await.iter().all(Result::is_ok));
    let slow = slow_socket(dir.path(), || Duration::from_millis(150));
    assert_eq!(connect(&slow, LONG).keys().await.expect("lists").len(), count);

    let hasty = connect(&slow, Duration::from_millis(800));
    for error in [hasty.keys().await.err(), hasty.blocking().keys().err()] {
        assert!(matches!(error, Some(Error::Unavailable(_) | Error::Undecided(_))), "{error:?}");
    }
}

#[tokio::test]
async fn timeout_covers_all_requests_about_a_host_configuration() {
    let ((dir, _member), is_slow) = (one_member().await, Arc::new(AtomicBool::new(false)));
    let switch = is_slow.clone();
    // Adding a member takes a read and a change, each of which fits into the timeout.
    let slow =
        slow_socket(dir.path(), move || Duration::from_secs(3) * is_slow.load(Ordering::SeqCst).into());
    let group = connect(slow, Duration::from_secs(5));
    let web = group.blocking().create_host_config("web", HostSettings::default()).expect("creates");
    switch.store(true, Ordering::SeqCst);
    let late = web.add_member("a");
    assert!(matches!(late, Err(Error::Unavailable(_) | Error::Undecided(_))), "{late:?}");
}

#[tokio::test]
async fn call_that_has_made_a_part_of_its_changes_is_undecided() {
    let (dir, member) = one_member().await;
    let own = member.group().blocking().clone();
    own.generate(KeySpec::ec_p256().label("web")).expect("generates");
    // The private key is deleted first, and the request for its public key never arrives.
    let delay = move || if own.keys().is_ok_and(|keys| keys.is_empty()) { LONG } else { Duration::ZERO };
    let group = connect(slow_socket(dir.path(), delay), Duration::from_secs(5));
    let result = group.find("web").await.expect("is found").delete().await;
    assert!(matches!(&result, Err(Error::Undecided(why)) if why.contains("only a part")), "{result:?}");
}

#[tokio::test]
async fn timeout_of_a_member_applies_to_its_groups() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let options = options(dir.path(), "a").timeout(Duration::from_nanos(1));
    let member = options.create_group("test").await.expect("creates a group");
    for group in [member.group().clone(), member.partition("default").expect("is a name")] {
        assert!(matches!(group.generate(KeySpec::aes(128)).await, Err(Error::Unavailable(_))));
        assert!(matches!(group.blocking().generate(KeySpec::aes(128)), Err(Error::Unavailable(_))));
    }
    assert!(connect(dir.path().join("a/keyraft.sock"), LONG).keys().await.expect("lists").is_empty());
}

#[test]
fn async_functions_need_no_runtime() {
    struct Unpark(std::thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let mut calls = pin!(async {
        let (_dir, member) = one_member().await;
        let key = member.group().generate(KeySpec::ec_p256()).await?;
        key.verify("message", key.sign("message").await?).await?;
        member.stop().await;
        Ok::<(), Error>(())
    });
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    loop {
        match calls.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result.expect("works"),
            Poll::Pending => std::thread::park(),
        }
    }
}
