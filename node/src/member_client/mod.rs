//! Sends requests to a member, and retries them with the same request id if the error allows that, until the
//! deadline.

pub mod operator; // sends requests with an operator's certificate
pub(crate) mod socket; // sends requests to the member on this machine

use crate::exit::Result;
use crate::secret::fill_random;
use futures::future::{BoxFuture, FutureExt};
use keyraft::operations::finality;
use keyraft::operations::requests::{SendLimited, request_if_allowed};
use keyraft::operations::status::gather;
use keyraft_client::CallError;
use keyraft_client::failover::{Attempt, AttemptResult, ClientOptions, GroupClient, Io};
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{ApprovalId, LogIndex, ManagementChange, Name, ObjectId, PartitionId};
use keyraft_protocol::typed::{self, TypedRequest};
use keyraft_protocol::{
    Answer, ApiError, ApprovalRow, ClientRequest, FailureKind, GroupStatus, LockStatus, PartitionRow,
};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// One attempt with its limit.
type Call = dyn Fn(ClientRequest, Duration) -> BoxFuture<'static, Result<Answer, ApiError>> + Send + Sync;

/// A member that answers requests, for example over its socket. It forwards requests to others itself.
#[derive(Clone)]
pub struct MemberClient {
    call: Arc<Call>,
    /// True for an operator with a certificate, whose failover between the members retries already.
    pub(crate) is_remote: bool,
    /// The newest refusal for lack of approval. Its request has the steps of all earlier ones of a command.
    pub(crate) unapproved: Arc<parking_lot::Mutex<Option<ApprovalId>>>,
    /// An entry from before the first of its changes that may have taken access away.
    revoked_after: Arc<parking_lot::Mutex<Option<LogIndex>>>,
}

impl MemberClient {
    /// The member that this function reaches.
    pub fn new<F>(call: impl Fn(ClientRequest, Duration) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Answer, ApiError>> + Send + 'static,
    {
        Self {
            call: Arc::new(move |request, limit| Box::pin(call(request, limit))),
            is_remote: false,
            unapproved: Arc::default(),
            revoked_after: Arc::default(),
        }
    }

    /// One attempt. If the connection is lost, the next attempt opens a new one.
    pub async fn call(&self, request: ClientRequest, limit: Duration) -> Result<Answer, ApiError> {
        (self.call)(request, limit).await.inspect_err(|failure| {
            let mut newest = self.unapproved.lock();
            *newest = failure.approval.max(*newest);
        })
    }
}

/// Waits for a blocking connection. The threads are not those of the caller's runtime, which would wait for an
/// abandoned call before the program ends.
pub(crate) async fn on_thread<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    static THREADS: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().build().expect("only a driver for IO could fail"));
    THREADS.spawn_blocking(call).await.map_err(|error| ApiError::new(FailureKind::Internal, error))?
}

/// Sends a request with retries, and returns its result.
pub async fn request<T>(
    client: &MemberClient,
    limit: Duration,
    request: impl Into<TypedRequest<T>>,
) -> Result<T, ApiError> {
    let TypedRequest { request, read } = request.into();
    read(Requests::new(client, limit).send(request).await?)
}

/// The token objects of the group.
pub type Objects<'a> = ObjectClient<Requests<'a>>;

/// The token objects of the group, with requests to this member that are retried until `limit`.
pub fn objects(client: &MemberClient, limit: Duration) -> Result<Objects<'_>> {
    Requests::new(client, limit).objects()
}

/// The requests of one command.
#[derive(Clone, Copy, derive_new::new)]
pub struct Requests<'a> {
    /// Receives them.
    pub member: &'a MemberClient,
    /// How long each one is retried.
    pub limit: Duration,
    /// The partition of its objects.
    #[new(default)]
    pub partition: PartitionId,
}

impl<'a> Requests<'a> {
    /// See [`objects`].
    pub fn objects(self) -> Result<Objects<'a>> {
        Ok(ObjectClient::new(self, nonce()?).in_partition(self.partition))
    }

    /// The same requests for the objects of a partition.
    pub async fn in_partition(self, name: &Name) -> Result<Self> {
        let partition = match name.to_string().as_str() {
            PartitionId::DEFAULT_NAME => PartitionId::DEFAULT,
            _ => self.objects()?.in_partition_named(name).await?.partition(),
        };
        Ok(Self { partition, ..self })
    }

    /// All partitions.
    pub async fn partition_rows(self) -> Result<Vec<PartitionRow>, ApiError> {
        match self.request(typed::partitions()).await {
            Err(failure) if failure.kind == FailureKind::Unsupported => Ok(Vec::new()),
            rows => rows,
        }
    }

    /// See [`status`].
    pub async fn status(self) -> Result<GroupStatus> {
        status(self.member, self.limit).await
    }

    /// An open request for approval.
    pub async fn approval(self, id: ApprovalId) -> Result<ApprovalRow> {
        let next = self.request(typed::approval_after(ApprovalId(id.0.saturating_sub(1)))).await?;
        let text = format!(
            "request {id} is not open. It may have run, expired or been cancelled: see 'keyraft approval list'"
        );
        let not_open = || ApiError::new(FailureKind::NotFound, text);
        Ok(*next.filter(|row| row.status.request.id == id).ok_or_else(not_open)?)
    }

    /// Executes a change without a result.
    pub async fn change(self, change: ClientRequest) -> Result<()> {
        Ok(self.request(typed::change(change)).await?)
    }

    /// Succeeds if all that was taken away through this member since the last call is final.
    pub async fn confirm_final(self) -> Result<()> {
        let Some(after) = self.member.revoked_after.lock().take() else { return Ok(()) };
        match finality::confirm(&self, after).await {
            // The operator has ended its own access, and a quorum confirms an operator before each change or use of a key.
            Err(failure) if failure.kind == FailureKind::Forbidden && self.member.is_remote => Ok(()),
            verdict => Ok(verdict?),
        }
    }

    async fn send_as_it_is(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        if self.member.is_remote {
            return self.member.call(request, self.limit).await;
        }
        GroupClient::new(self.member.clone(), ClientOptions::new(1, self.limit)).send(request).boxed().await
    }

    /// Changes a setting of the group.
    pub async fn manage(self, change: ManagementChange) -> Result<()> {
        Ok(self.objects()?.manage(change).await?)
    }

    /// See [`request`].
    pub async fn request<T>(self, typed: TypedRequest<T>) -> Result<T, ApiError> {
        request(self.member, self.limit, typed).await
    }

    /// The same, with None if this caller does not have the permission, or if a release in the group is too old.
    pub async fn request_if_allowed<T>(
        self,
        group: &GroupStatus,
        typed: TypedRequest<T>,
    ) -> Result<Option<T>> {
        Ok(request_if_allowed(&self, group, typed).await?)
    }

    /// See [`gather::lock_status`].
    pub async fn lock_status(self, group: &GroupStatus) -> Result<Option<LockStatus>> {
        Ok(gather::lock_status(&self, group).await?)
    }
}

impl SendLimited for Requests<'_> {
    async fn send_limited(&self, limit: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        Self { limit: self.limit.min(limit), ..*self }.send(request).await
    }
}

impl SendRequest for Requests<'_> {
    async fn send(&self, mut request: ClientRequest) -> Result<Answer, ApiError> {
        if request.needs_id() {
            let status = self.send_as_it_is(ClientRequest::Status).await.and_then(typed::status().read)?;
            request = request.with_new_id(
                status.applied,
                nonce().map_err(|why| ApiError::new(FailureKind::Internal, why))?,
            );
        }
        let revokes_after = request.may_revoke_after();
        let answer = self.send_as_it_is(request).await?;
        let mut first = self.member.revoked_after.lock();
        *first = first.into_iter().chain(revokes_after).min();
        Ok(answer)
    }
}

fn nonce() -> Result<u64> {
    let mut nonce = [0; 8];
    fill_random(&mut nonce).map(|()| u64::from_be_bytes(nonce))
}

impl Io for MemberClient {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        let time_left = attempt.deadline.saturating_duration_since(Clock.now());
        AttemptResult::done(self.call(attempt.request.clone(), time_left).await.map_err(CallError::Failed))
    }

    async fn probe(&self, _member: usize, _limit: Duration, _wait: bool) -> Result<bool, CallError> {
        // The request itself shows whether it is back.
        Ok(true)
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}

/// Deletes several objects at the same time, such as the keys of a pair. None of them is found while the deletion
/// waits for the members.
pub async fn delete_all(objects: &Objects<'_>, ids: &[ObjectId]) -> Result<(), ApiError> {
    let deletions = ids.iter().map(|object| objects.delete(*object));
    futures::future::join_all(deletions).await.into_iter().collect()
}

/// The status of the group, according to the member.
pub async fn status(client: &MemberClient, limit: Duration) -> Result<GroupStatus> {
    Ok(request(client, limit, typed::status()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{ClientId, LogIndex, RequestId};
    use keyraft_protocol::{Change, FailureKind, OperatorCall, SlotRequest};
    use parking_lot::Mutex;

    /// Returns these errors, then an answer. Records the requests.
    struct ScriptedMember {
        member: MemberClient,
        requests: Arc<Mutex<Vec<ClientRequest>>>,
    }

    fn scripted(failures: &[FailureKind]) -> ScriptedMember {
        let (failures, requests) = (Mutex::new(failures.to_vec()), Arc::new(Mutex::new(Vec::new())));
        let received = requests.clone();
        let member = MemberClient::new(move |request, _| {
            received.lock().push(request);
            std::future::ready(
                failures.lock().pop().map_or(Ok(Answer::Done), |kind| Err(ApiError::new(kind, "no"))),
            )
        });
        ScriptedMember { member, requests }
    }

    async fn delete(client: &ScriptedMember, limit: Duration) -> Result<Answer, ApiError> {
        let id = ClientId { born: LogIndex(5), nonce: 1 };
        let change = Change { request: RequestId { client: id, sequence: 1 }, watermark: 1 };
        let destroy = SlotRequest::Destroy { change, object: ObjectId(1) };
        let call = OperatorCall { at: None.into(), seen: LogIndex(0), request: destroy, time_left_ms: 0 };
        request(&client.member, limit, ClientRequest::Operator(Box::new(call))).await
    }

    #[tokio::test(start_paused = true)]
    async fn request_is_retried_after_temporary_errors() {
        let client = scripted(&[FailureKind::NoQuorum, FailureKind::Deadline, FailureKind::TokenFailed]);
        assert!(delete(&client, Duration::from_secs(5)).await.is_ok());
        assert_eq!(client.requests.lock().len(), 4);
    }

    #[tokio::test]
    async fn requests_contain_the_remaining_time_of_the_caller() {
        let client = scripted(&[FailureKind::NoQuorum]);
        assert!(delete(&client, Duration::from_secs(5)).await.is_ok());
        let waits: Vec<Duration> = client.requests.lock().iter().map(ClientRequest::time_left).collect();
        assert!(waits[0] <= Duration::from_secs(5) && waits[0] > Duration::from_secs(4), "{waits:?}");
        assert!(waits[1] < waits[0], "{waits:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn refused_request_is_not_retried() {
        let client = scripted(&[FailureKind::Refused]);
        let failure = delete(&client, Duration::from_secs(5)).await.expect_err("is refused");
        assert_eq!(failure.kind, FailureKind::Refused);
        assert_eq!(client.requests.lock().len(), 1);
    }

    #[tokio::test]
    async fn retries_end_at_the_deadline() {
        let client = scripted(&vec![FailureKind::NoQuorum; 10_000]);
        let failure = delete(&client, Duration::from_millis(100)).await.expect_err("gives up");
        assert_eq!(failure.kind, FailureKind::NoQuorum);
        assert!(client.requests.lock().len() < 10);
    }
}
