//! Where the members of a life run: in the simulation, or as processes.

use futures::FutureExt;
use futures::future::{BoxFuture, LocalBoxFuture};
use http_body_util::{BodyExt, Full};
use keyraft_core::domain::{ContentKey, FeatureLevel, Name};
use keyraft_engine::audit::Record;
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::MemberClient;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The number of machines. Some of them have no member.
pub const MACHINES: usize = 4;

/// What happens to a machine.
#[derive(Clone, Copy, Debug)]
pub enum Action<'a> {
    /// Its program becomes a release with this newest feature level.
    Install(FeatureLevel),
    /// Its configuration gets all machines as peers, with the join secret of this number. None removes them.
    SetPeers(Option<u32>),
    /// Until [`Action::SetPeers`], a start without a member is `keyraft setup --serve --peers`. Only simulated.
    ExpectGroup {
        /// The number of peers, which are the first machines.
        peers: usize,
        /// True for a locked group.
        is_locked: bool,
    },
    /// Its next members keep their keys as session objects, as real ones do with the embedded token. Only simulated.
    UseSessionKeys,
    /// `keyraft serve`.
    Start,
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
    /// SIGKILL after this time, unless [`Action::Kill`] comes first. Only simulated.
    KillAfter(Duration),
    /// SIGKILL, and the disk loses what was not synced. Only simulated.
    CutPower,
    /// Its links to the other machines are cut, or restored. Only simulated.
    Isolate(bool),
    /// Its member takes a Raft snapshot, and purges its log. Only simulated.
    Compact,
    /// Its data directory and its token are copied to the snapshot with this name.
    Save(&'a str),
    /// The data directory of the killed member returns to a snapshot.
    RollBack {
        /// The name of the snapshot.
        snapshot: &'a str,
        /// False for a token that is no part of the machine, and so stays as it is.
        with_token: bool,
    },
    /// The token of the killed member is lost.
    LoseToken,
    /// The data directory and the token of the killed member are lost.
    Erase,
}

/// [`MACHINES`] machines, which are empty at first.
pub trait Site {
    /// True in the simulation, which has more faults, and whose timing does not depend on the load.
    fn is_simulated(&self) -> bool;
    /// An empty directory for the operator's files.
    fn dir(&self) -> PathBuf;
    /// The name of the members on a machine.
    fn name(&self, machine: usize) -> String;
    /// The user id with which the sockets are used.
    fn uid(&self) -> u32;
    /// The time since some fixed moment.
    fn now(&self) -> Duration;
    /// The socket of a machine's member.
    fn socket(&self, machine: usize) -> MemberClient;
    /// A connection that an application has kept open to a machine's member. Only simulated.
    fn application_connection(&self, _machine: usize, _name: &Name) -> Option<MemberClient> {
        None
    }
    /// Starts a task in the process of a machine's member. Only simulated.
    fn spawn_at_http_port(&self, _machine: usize, _task: HttpTask) {}
    /// The files of all sockets, for the library. The simulation has none.
    fn socket_paths(&self) -> Vec<PathBuf> {
        Vec::new()
    }
    /// Runs a task in a tokio runtime, while the members run.
    fn run(&mut self, task: LocalBoxFuture<'_, ()>);
    /// Runs `keyraft --json` on a machine, with these further arguments.
    fn command(&mut self, machine: usize, arguments: &[String]) -> Result<Value, CommandError>;
    /// The output of `keyraft --json status` on each of these machines. None if it has none within `limit`.
    fn statuses(&mut self, machines: &[usize], limit: Duration) -> Vec<Option<Value>>;
    /// Does something to a machine.
    fn act(&mut self, machine: usize, action: Action<'_>);
    /// The envelopes on a machine's disk. Only the simulation sees them.
    fn stored_contents(&self, _machine: usize) -> Vec<ContentKey> {
        Vec::new()
    }
    /// The records in the audit log on a machine's disk. Only simulated.
    fn audit_log(&self, _machine: usize) -> Vec<Record> {
        Vec::new()
    }
    /// The machines whose members have ended by themselves since the last call, with the reasons.
    fn take_exits(&mut self) -> Vec<(usize, String)>;
}

/// [`Site::run`] for a task with a result.
pub fn block_on<T>(site: &mut dyn Site, task: impl Future<Output = T>) -> T {
    let mut output = None;
    site.run(async { output = Some(task.await) }.boxed_local());
    output.expect("a site runs a task to its end")
}

/// The HTTP port of a simulated member.
pub struct HttpPort {
    /// What it calls for its logins.
    pub tokens: Arc<keyraft_engine::access_tokens::AccessTokens>,
    /// It takes the name of a client for a token.
    pub connection: Arc<keyraft_openbao::Connection>,
}

impl HttpPort {
    /// The status and the body of the answer. A body that is null makes it a GET.
    pub(super) fn request(&self, client: &str, path: &str, body: &Value) -> BoxFuture<'static, (u16, Value)> {
        let head = if body.is_null() { hyper::Request::get(path) } else { hyper::Request::post(path) };
        let body = Full::new(hyper::body::Bytes::from(body.to_string()));
        let request = head.header("x-vault-token", client).body(body).expect("is a request");
        let connection = self.connection.clone();
        Box::pin(async move {
            let (head, body) = connection.answer(request).await.into_parts();
            let Ok(body) = body.collect().await;
            (head.status.as_u16(), serde_json::from_slice(&body.to_bytes()).unwrap_or_default())
        })
    }
}

/// A task that uses it.
pub type HttpTask = Box<dyn FnOnce(HttpPort) -> BoxFuture<'static, ()> + Send>;

/// Makes a call as the HTTP port of a machine's member would. None if the member ends first, or is not simulated.
pub fn at_http_port<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    site: &mut dyn Site,
    machine: usize,
    call: impl FnOnce(HttpPort) -> F + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    site.spawn_at_http_port(
        machine,
        Box::new(move |port| call(port).map(|result| drop(sender.send(result))).boxed()),
    );
    block_on(site, async {
        tokio::time::timeout(2 * keyraft_core::limits::OVERALL, receiver).await.ok()?.ok()
    })
}
