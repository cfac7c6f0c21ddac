//! Three local etcd members, and the required calls of their gRPC interface. The messages are defined here,
//! so that no protocol files have to be compiled. `()` is a message of which no field is used.

use crate::Options;
use crate::etcd_tls::{self, Connector};
use crate::load::RecoveryTimes;
use crate::members::{Process, TempDirectory, check_time_limit};
use futures::StreamExt;
use futures::future::BoxFuture;
use keyraft_core::clock::Clock;
use keyraft_node::demo::free_ports;
use keyraft_node::exit::{CommandError, Exit};
use prost::Message;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

/// etcdserverpb.PutRequest with the required fields.
#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// etcdserverpb.ResponseHeader with the required fields.
#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
    #[prost(uint64, tag = "3")]
    revision: u64,
}

/// etcdserverpb.PutResponse and TxnResponse with the required fields.
#[derive(Clone, PartialEq, Message)]
struct PutResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
}

/// etcdserverpb.RangeRequest for one key.
#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bool, tag = "7")]
    serializable: bool,
}

/// etcdserverpb.RangeResponse with the required fields.
#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

/// mvccpb.KeyValue with the required fields.
#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(uint64, tag = "3")]
    mod_revision: u64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// etcdserverpb.TxnRequest without conditions.
#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

/// etcdserverpb.RequestOp for a put.
#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

/// etcdserverpb.LeaseGrantRequest with the required fields.
#[derive(Clone, PartialEq, Message)]
struct LeaseGrantRequest {
    #[prost(uint64, tag = "1")]
    ttl_seconds: u64,
}

/// etcdserverpb.LeaseGrantResponse with the required fields.
#[derive(Clone, PartialEq, Message)]
struct LeaseGrantResponse {
    #[prost(int64, tag = "2")]
    id: i64,
}

/// v3lockpb.LockRequest.
#[derive(Clone, PartialEq, Message)]
struct LockRequest {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(int64, tag = "2")]
    lease: i64,
}

/// v3lockpb.LockResponse.
#[derive(Clone, PartialEq, Message)]
struct LockResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

/// v3lockpb.UnlockRequest, and etcdserverpb.WatchCreateRequest for one key.
#[derive(Clone, PartialEq, Message)]
struct KeyRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

/// etcdserverpb.WatchRequest that creates a watch.
#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<KeyRequest>,
}

/// etcdserverpb.WatchResponse with the required fields.
#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(int64, tag = "2")]
    watch_id: i64,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

/// mvccpb.Event with the required fields.
#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

/// etcdserverpb.StatusResponse with the required fields.
#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(string, tag = "2")]
    version: String,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// etcdserverpb.MoveLeaderRequest.
#[derive(Clone, PartialEq, Message)]
struct MoveLeaderRequest {
    #[prost(uint64, tag = "1")]
    target: u64,
}

/// A client with its own connection.
#[derive(Clone)]
pub struct Client(Channel);

impl Client {
    fn call<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: Q,
    ) -> BoxFuture<'static, Result<A, CommandError>> {
        let mut grpc = tonic::client::Grpc::new(self.0.clone());
        Box::pin(async move {
            grpc.ready().await.map_err(etcd_error)?;
            let codec = ProstCodec::<Q, A>::default();
            let path = PathAndQuery::from_static(path);
            Ok(grpc.unary(tonic::Request::new(request), path, codec).await.map_err(etcd_error)?.into_inner())
        })
    }

    /// Stores a value, and returns its revision.
    pub async fn put(&self, key: Vec<u8>, value: Vec<u8>) -> Result<u64, CommandError> {
        let response: PutResponse = self.call("/etcdserverpb.KV/Put", PutRequest { key, value }).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Reads the revision and the content of a value. The read is linearizable unless it is `serializable`.
    pub async fn get(
        &self,
        key: Vec<u8>,
        serializable: bool,
    ) -> Result<Option<(u64, Vec<u8>)>, CommandError> {
        let request = RangeRequest { key, serializable };
        let mut response: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(response.kvs.pop().map(|found| (found.mod_revision, found.value)))
    }

    /// Stores several values in one transaction, and returns their revision.
    pub async fn put_all(&self, puts: Vec<(Vec<u8>, Vec<u8>)>) -> Result<u64, CommandError> {
        let step = |(key, value)| RequestOp { put: Some(PutRequest { key, value }) };
        let request = TxnRequest { success: puts.into_iter().map(step).collect() };
        let response: PutResponse = self.call("/etcdserverpb.KV/Txn", request).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    pub async fn grant_lease(&self, life: Duration) -> Result<i64, CommandError> {
        let request = LeaseGrantRequest { ttl_seconds: life.as_secs() };
        let response: LeaseGrantResponse = self.call("/etcdserverpb.Lease/LeaseGrant", request).await?;
        Ok(response.id)
    }

    /// Waits for a lock of etcd's lock service. Returns the revision at which it is held, and the key that releases it.
    pub async fn lock(&self, name: Vec<u8>, lease: i64) -> Result<(u64, Vec<u8>), CommandError> {
        let response: LockResponse = self.call("/v3lockpb.Lock/Lock", LockRequest { name, lease }).await?;
        Ok((response.header.unwrap_or_default().revision, response.key))
    }

    pub async fn unlock(&self, key: Vec<u8>) -> Result<(), CommandError> {
        self.call("/v3lockpb.Lock/Unlock", KeyRequest { key }).await
    }

    /// Creates this number of watches of one key, on one stream.
    pub async fn watch(&self, key: Vec<u8>, count: usize) -> Result<WatchStream, CommandError> {
        let requests = vec![WatchRequest { create: Some(KeyRequest { key }) }; count];
        let requests = tonic::Request::new(futures::stream::iter(requests).chain(futures::stream::pending()));
        let mut grpc = tonic::client::Grpc::new(self.0.clone());
        grpc.ready().await.map_err(etcd_error)?;
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
        let answers = grpc.streaming(requests, path, codec).await.map_err(etcd_error)?;
        let mut stream = WatchStream(Box::new(answers.into_inner()));
        // The first answer of each watch says that it exists.
        for _ in 0..count {
            stream.receive().await?;
        }
        Ok(stream)
    }

    async fn is_leader(&self) -> Result<bool, CommandError> {
        let status = self.status().await?;
        Ok(status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader))
    }

    async fn status(&self) -> Result<StatusResponse, CommandError> {
        self.call("/etcdserverpb.Maintenance/Status", ()).await
    }
}

pub struct WatchStream(Box<tonic::Streaming<WatchResponse>>);

impl WatchStream {
    /// The id of the watch that the next answer is for, and the revisions and contents in it.
    pub async fn receive(&mut self) -> Result<(i64, Vec<(u64, Vec<u8>)>), CommandError> {
        let answer = self.0.message().await.map_err(etcd_error)?;
        let answer = answer.ok_or_else(|| CommandError::unexpected("etcd has ended a watch"))?;
        let puts = answer.events.into_iter().filter_map(|event| event.kv);
        Ok((answer.watch_id, puts.map(|put| (put.mod_revision, put.value)).collect()))
    }
}

fn etcd_error(error: impl std::error::Error) -> CommandError {
    CommandError::unexpected(format!("etcd: {error}"))
}

/// One member.
struct Member {
    arguments: Vec<String>,
    url: String,
    process: Option<Process>,
}

/// Three members. Their processes end and their directory is deleted when this is dropped.
pub struct Etcd {
    program: PathBuf,
    // Dropped before the directory, so that the processes end first.
    members: Vec<Member>,
    _folder: TempDirectory,
    tls: Connector,
    /// The version of etcd.
    pub version: String,
}

impl Etcd {
    /// Starts them with additional arguments, and waits for a leader. All connections have mutual TLS, as keyraft's do.
    pub async fn form(options: &Options, name: &str, extra_arguments: &[&str]) -> Result<Self, CommandError> {
        let dir = TempDirectory::new(&options.dir, name, false)?;
        let (tls_arguments, tls) = etcd_tls::prepare(dir.path()).map_err(CommandError::unexpected)?;
        let ports = free_ports(9)?;
        let url = |port: u16| format!("https://127.0.0.1:{port}");
        let cluster: Vec<String> = (0..3).map(|i| format!("e{i}={}", url(ports[i]))).collect();
        let cluster = cluster.join(",");
        let mut members = Vec::new();
        for index in 0..3 {
            let (peer, client) = (url(ports[index]), url(ports[3 + index]));
            let data = dir.path().join(format!("e{index}")).display().to_string();
            let arguments = ["--name", &format!("e{index}"), "--data-dir", &data];
            let peers = ["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer];
            let clients = ["--listen-client-urls", &client, "--advertise-client-urls", &client];
            // On a port that also has the HTTP routes, etcd would serve gRPC with Go's slower HTTP/2 server.
            let http = ["--listen-client-http-urls", &url(ports[6 + index])];
            let cluster = ["--initial-cluster", &cluster, "--initial-cluster-state", "new"];
            let log = ["--logger", "zap", "--log-level", "error"];
            let arguments =
                [&arguments[..], &peers, &clients, &http, &cluster, &log, extra_arguments].concat();
            let arguments = arguments.into_iter().map(str::to_string).chain(tls_arguments.clone()).collect();
            members.push(Member { arguments, url: client, process: None });
        }
        let mut etcd =
            Self { program: options.etcd.clone(), members, _folder: dir, tls, version: String::new() };
        for index in 0..3 {
            etcd.start(index)?;
        }
        let leader = etcd.leader().await?;
        etcd.version = etcd.connect(leader).await?.status().await?.version;
        Ok(etcd)
    }

    fn start(&mut self, index: usize) -> Result<(), CommandError> {
        let mut command = Command::new(&self.program);
        // The benchmark handles Ctrl-C and ends all processes.
        command.args(&self.members[index].arguments).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().map_err(|e| {
            let what = format!("cannot start {}: {e}", self.program.display());
            CommandError::new(Exit::NotFound, what, "install etcd with: make deps-bench")
        })?;
        self.members[index].process = Some(Process(child));
        Ok(())
    }

    /// The index of the member that reports that it is the leader.
    pub async fn leader(&self) -> Result<usize, CommandError> {
        let begin = Clock.now();
        loop {
            for index in (0..self.members.len()).filter(|index| self.members[*index].process.is_some()) {
                let Ok(client) = self.connect(index).await else { continue };
                if client.is_leader().await.unwrap_or(false) {
                    return Ok(index);
                }
            }
            check_time_limit(begin, "waiting for etcd's leader")?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The processor time that each member has used.
    pub fn processor_times(&self) -> Result<Vec<Duration>, CommandError> {
        let running = self.members.iter().filter_map(|member| member.process.as_ref());
        running.map(|process| crate::members::processor_time(process.0.id())).collect()
    }

    /// A client of a member.
    pub fn connect(&self, index: usize) -> BoxFuture<'static, Result<Client, CommandError>> {
        let (url, tls) = (self.members[index].url.clone(), self.tls.clone());
        Box::pin(async move {
            let endpoint = Endpoint::from_shared(url).map_err(etcd_error)?;
            endpoint.connect_with_connector(tls).await.map(Client).map_err(etcd_error)
        })
    }

    /// The same, but its connection is read on any core, and not by the caller's thread.
    pub async fn connect_in_background(&self, index: usize) -> Result<Client, CommandError> {
        static THREADS: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("threads can be started"));
        THREADS.spawn(self.connect(index)).await.map_err(etcd_error)?
    }

    /// Connected clients of all members except one.
    async fn others(&self, excluded: usize) -> Result<Vec<Client>, CommandError> {
        let mut clients = Vec::new();
        for index in (0..self.members.len()).filter(|index| *index != excluded) {
            clients.push(self.connect(index).await?);
        }
        Ok(clients)
    }

    /// Kills the leader with SIGKILL. Records when another one is elected, and when it has answered a put.
    /// Then restarts the member.
    pub async fn kill_leader(&mut self, times: &mut RecoveryTimes) -> Result<(), CommandError> {
        let leader = self.leader().await?;
        let others = self.others(leader).await?;
        let begin = Clock.now();
        self.members[leader].process = None;
        measure_leader_change(&others, begin, times).await?;
        self.start(leader)?;
        let begin = Clock.now();
        while self.connect(leader).await.is_err() {
            check_time_limit(begin, "waiting for an etcd member's return")?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Transfers the leadership, and records the same times.
    pub async fn move_leader(&self, times: &mut RecoveryTimes) -> Result<(), CommandError> {
        let leader = self.leader().await?;
        let others = self.others(leader).await?;
        let to = others[0].status().await?.header.map_or(0, |header| header.member_id);
        let old = self.connect(leader).await?;
        let begin = Clock.now();
        let moved =
            old.call::<_, ()>("/etcdserverpb.Maintenance/MoveLeader", MoveLeaderRequest { target: to });
        let (moved, measured) = tokio::join!(moved, measure_leader_change(&others, begin, times));
        moved?;
        measured
    }
}

/// Records when one of these members becomes the leader, and when it has answered a put.
async fn measure_leader_change(
    members: &[Client],
    begin: Instant,
    times: &mut RecoveryTimes,
) -> Result<(), CommandError> {
    let leader = 'found: loop {
        for client in members {
            if client.is_leader().await? {
                break 'found client;
            }
        }
        check_time_limit(begin, "waiting for etcd's next leader")?;
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    times.new_leader.push(Clock.now() - begin);
    while leader.put(b"failover".to_vec(), b"x".to_vec()).await.is_err() {
        check_time_limit(begin, "waiting for an answered put")?;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    times.first_change.push(Clock.now() - begin);
    Ok(())
}
