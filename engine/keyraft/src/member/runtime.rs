//! The threads of the members in this process. Callers need no async runtime, and may block any of their own threads.

use std::cell::OnceCell;
use std::pin::Pin;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tracing::dispatcher::{self, DefaultGuard};
use tracing::field::FieldSet;
use tracing::metadata::{Kind, LevelFilter};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| start(Builder::new_multi_thread().thread_name("keyraft").enable_all()));
pub(super) static RAFT_RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| start(&mut keyraft_engine::raft::runtime_builder()));

fn start(builder: &mut Builder) -> Runtime {
    // The program may set its subscriber after these threads have started.
    builder.on_thread_start(apply_to_thread).on_thread_unpark(apply_to_thread);
    builder.build().expect("the operating system starts threads")
}

/// A future without the types of what it waits for, which would burden the compiler in the caller's crate.
pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Runs a task, and waits for its result in any async runtime. The task continues if the future is dropped.
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> BoxFuture<T> {
    let running = RUNTIME.spawn(task);
    Box::pin(async move { running.await.expect("the task does not panic") })
}

/// Like [`spawn`] for a task that only waits. It ends when the future is dropped.
pub(crate) fn spawn_cancellable<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<T> {
    let mut running = JoinSet::new();
    running.spawn_on(task, RUNTIME.handle());
    Box::pin(async move { running.join_all().await.pop().expect("has one task") })
}

/// Runs a task, and blocks this thread until it ends, or for at most `limit`. Works inside async functions too.
pub(crate) fn block_on<T: Send + 'static>(
    limit: Duration,
    task: impl Future<Output = T> + Send + 'static,
) -> Result<T, RecvTimeoutError> {
    let (sender, result) = sync_channel(1);
    RUNTIME.spawn(async move { drop(sender.send(task.await)) });
    result.recv_timeout(limit)
}

/// Completes a future of this library on the calling thread, which it blocks. This is the blocking form of all functions
/// of [`MemberOptions`](crate::MemberOptions) and [`Member`](crate::Member), and of
/// [`create_recovery_key`](crate::create_recovery_key). It needs the feature `member` or `hsm-member`.
///
/// ```
/// # doc_group::blocking(|_| {
/// # let own = doc_group::address();
/// use keyraft::{MemberOptions, Peers, blocking::wait};
///
/// let peers = Peers::new([&own], "a long random secret that all peers share");
/// let member = wait(MemberOptions::new("data", own).peers(peers).open())?;
/// let values = member.group().blocking().values();
/// values.put("db/password", "first")?;
/// assert!(values.get("db/password")?.is_some());
/// wait(member.stop());
/// # Ok(()) });
/// ```
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    // Inside a task of the program, tokio would otherwise hold back a wake-up until that task yields.
    crate::calls::wait(tokio::task::unconstrained(future))
}

/// Runs blocking work that asks no group, and waits for its result in any async runtime.
pub(crate) async fn spawn_blocking<T: Send + 'static>(function: impl FnOnce() -> T + Send + 'static) -> T {
    RUNTIME.spawn_blocking(function).await.expect("the function does not panic")
}

// Keeps openraft's details out of the program's log. openraft reports each step of a start, an election or a snapshot
// at the level INFO, warns of each message that a member misses, and has no setting for that. The member reports such
// events itself, once. So the members' own threads put a filter in front of the program's subscriber, which stays as it
// is for all other threads.

static FILTER: OnceLock<Dispatch> = OnceLock::new();

thread_local! {
    static APPLIED: OnceCell<DefaultGuard> = const { OnceCell::new() };
}

/// Does nothing while the program has no global subscriber. Once it has one, that cannot be replaced.
fn apply_to_thread() {
    APPLIED.with(|applied| {
        if applied.get().is_some() {
            return;
        }
        let program = dispatcher::get_default(Dispatch::clone);
        if !program.is::<NoSubscriber>() {
            let filter = FILTER.get_or_init(|| Dispatch::new(Filter(program)));
            applied.get_or_init(|| dispatcher::set_default(filter));
        }
    });
}

/// Passes everything to the program's subscriber, but openraft's INFO and WARN only if that wants openraft's DEBUG.
struct Filter(Dispatch);

fn is_detail(metadata: &Metadata<'_>) -> bool {
    metadata.is_event()
        && matches!(*metadata.level(), Level::INFO | Level::WARN)
        && metadata.target().starts_with("openraft")
}

impl Subscriber for Filter {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_detail(metadata) { Interest::sometimes() } else { self.0.register_callsite(metadata) }
    }

    /// tracing takes the maximum of all subscribers, among which is the program's.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        if !is_detail(metadata) {
            return self.0.enabled(metadata);
        }
        let (name, target, fields) =
            (metadata.name(), metadata.target(), FieldSet::new(&[], metadata.callsite()));
        self.0.enabled(&Metadata::new(name, target, Level::DEBUG, None, None, None, fields, Kind::EVENT))
    }

    fn event(&self, event: &Event<'_>) {
        self.0.event(event);
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.0.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.0.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.0.record_follows_from(span, follows);
    }

    fn enter(&self, span: &Id) {
        self.0.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.0.exit(span);
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.0.clone_span(span)
    }

    fn try_close(&self, span: Id) -> bool {
        self.0.try_close(span)
    }
}
