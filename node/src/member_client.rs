//! Sends requests to a member, and retries them with the same request id if the error allows that, until the
//! deadline.

use crate::exit::CommandError;
use crate::secret::fill_random;
use futures::future::BoxFuture;
use keyraft_client::CallError;
use keyraft_client::failover::{Attempt, AttemptResult, ClientOptions, GroupClient, Io};
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{CeremonyPurpose, FeatureLevel, Name, ObjectId, PartitionId, Places};
use keyraft_core::limits;
use keyraft_protocol::typed::TypedRequest;
use keyraft_protocol::{
    Answer, ApiError, ClientRequest, FailureKind, GroupStatus, LockStatus, PartitionRow, typed,
};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// A member that answers requests, for example over its socket.
pub trait MemberClient: Send + Sync {
    /// One attempt. If the connection is lost, the next attempt opens a new one.
    fn call(&self, request: ClientRequest, limit: Duration) -> BoxFuture<'_, Result<Answer, ApiError>>;

    /// True for an operator with a certificate.
    fn is_remote(&self) -> bool {
        false
    }

    /// Attempts until the request is answered, must not be retried, or `limit` has passed.
    fn call_with_retries(
        &self,
        request: ClientRequest,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Answer, ApiError>> {
        Box::pin(async move {
            GroupClient::new(OneMember(self), ClientOptions::new(1, limit)).send(request).await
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
    client: &dyn MemberClient,
    limit: Duration,
    request: impl Into<TypedRequest<T>>,
) -> Result<T, ApiError> {
    let TypedRequest { request, read } = request.into();
    read(client.call_with_retries(request, limit).await?)
}

/// The token objects of the group.
pub type Objects<'a> = ObjectClient<Requests<'a>>;

/// The token objects of the group, with requests to this member that are retried until `limit`.
pub fn objects(client: &dyn MemberClient, limit: Duration) -> Result<Objects<'_>, CommandError> {
    Requests::new(client, limit).objects()
}

/// The requests of one command.
#[derive(Clone, Copy, derive_new::new)]
pub struct Requests<'a> {
    /// Receives them.
    pub member: &'a dyn MemberClient,
    /// How long each one is retried.
    pub limit: Duration,
    /// The partition of its objects.
    #[new(default)]
    pub partition: PartitionId,
}

impl<'a> Requests<'a> {
    /// See [`objects`].
    pub fn objects(self) -> Result<Objects<'a>, CommandError> {
        let mut nonce = [0; 8];
        fill_random(&mut nonce)?;
        Ok(ObjectClient::new(self, u64::from_be_bytes(nonce)).in_partition(self.partition))
    }

    /// The same requests for the objects of a partition.
    pub async fn in_partition(self, name: &Name) -> Result<Self, CommandError> {
        let partition = match name.to_string().as_str() {
            PartitionId::DEFAULT_NAME => PartitionId::DEFAULT,
            _ => self.objects()?.in_partition_named(name).await?.partition(),
        };
        Ok(Self { partition, ..self })
    }

    /// All partitions. Empty below feature level 4.
    pub async fn partition_rows(self) -> Result<Vec<PartitionRow>, ApiError> {
        match self.request(typed::partitions()).await {
            Err(failure) if failure.kind == FailureKind::Unsupported => Ok(Vec::new()),
            rows => rows,
        }
    }

    /// See [`status`].
    pub async fn status(self) -> Result<GroupStatus, CommandError> {
        status(self.member, self.limit).await
    }

    /// Executes a change without a result.
    pub async fn change(self, change: ClientRequest) -> Result<(), CommandError> {
        Ok(self.request(typed::change(change)).await?)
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
    ) -> Result<Option<T>, CommandError> {
        if typed.request.check_level(group.feature_level).is_err() {
            return Ok(None);
        }
        self.request_if_supported(typed).await
    }

    /// The same for a request that only the release of the answering member has to know.
    pub async fn request_if_supported<T>(self, typed: TypedRequest<T>) -> Result<Option<T>, CommandError> {
        match self.request(typed).await {
            Err(failure) if matches!(failure.kind, FailureKind::Forbidden | FailureKind::Unsupported) => {
                Ok(None)
            }
            result => Ok(Some(result?)),
        }
    }

    /// The state of a locked group. None for an ordinary one, and as for [`Self::request_if_allowed`].
    pub async fn lock_status(self, group: &GroupStatus) -> Result<Option<LockStatus>, CommandError> {
        let lock = self.request_if_allowed(group, typed::lock_status()).await?.flatten();
        // An ordinary group also holds a ceremony to receive a key from a locked one.
        Ok(lock.filter(|lock| {
            lock.smk.is_some() || lock.ceremony.as_ref().is_some_and(|it| it.purpose == CeremonyPurpose::Lock)
        }))
    }

    /// The places of the members. Empty if this caller does not have the permission, and below feature level 3 also
    /// without a quorum.
    pub async fn places(self, group: &GroupStatus) -> Result<Places, CommandError> {
        if group.feature_level >= FeatureLevel::THIRD {
            return Ok(self.request_if_allowed(group, typed::places()).await?.unwrap_or_default());
        }
        let weights = group.members.iter().map(|row| (row.member, row.weight)).collect();
        let mut places = Places { weights, ..Places::default() };
        let limit = self.limit.min(limits::PLACES_READ_TIMEOUT);
        if group.primary.is_some()
            && let Ok(settings) = request(self.member, limit, typed::settings()).await
            && let Ok(addresses) = request(self.member, limit, typed::addresses()).await
        {
            places.host_configs = settings.host_configs;
            places.orders = addresses.into_iter().map(|address| (address.ip, address.order)).collect();
        }
        Ok(places)
    }
}

impl SendRequest for Requests<'_> {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        self.member.call_with_retries(request, self.limit).await
    }
}

/// Lets the failover use a single member, which forwards requests to others itself.
struct OneMember<'a, C: ?Sized>(&'a C);

impl<C: MemberClient + ?Sized> Io for OneMember<'_, C> {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        let time_left = attempt.deadline.saturating_duration_since(Clock.now());
        AttemptResult::done(self.0.call(attempt.request.clone(), time_left).await.map_err(CallError::Failed))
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
pub async fn status(client: &dyn MemberClient, limit: Duration) -> Result<GroupStatus, CommandError> {
    Ok(request(client, limit, typed::status()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{ClientId, LogIndex, RequestId};
    use keyraft_protocol::{Change, FailureKind, OperatorCall, SlotRequest};
    use parking_lot::Mutex;

    /// Returns an error this number of times, then an answer. Records the requests.
    struct ScriptedMember {
        failures: Mutex<Vec<FailureKind>>,
        requests: Mutex<Vec<ClientRequest>>,
    }

    impl MemberClient for ScriptedMember {
        fn call(&self, request: ClientRequest, _: Duration) -> BoxFuture<'_, Result<Answer, ApiError>> {
            self.requests.lock().push(request);
            let next = self.failures.lock().pop();
            Box::pin(async move { next.map_or(Ok(Answer::Done), |kind| Err(ApiError::new(kind, "no"))) })
        }
    }

    fn scripted(failures: &[FailureKind]) -> ScriptedMember {
        ScriptedMember { failures: Mutex::new(failures.to_vec()), requests: Mutex::default() }
    }

    async fn delete(client: &ScriptedMember, limit: Duration) -> Result<Answer, ApiError> {
        let id = ClientId { born: LogIndex(5), nonce: 1 };
        let change = Change { request: RequestId { client: id, sequence: 1 }, watermark: 1 };
        let destroy = SlotRequest::Destroy { change, object: ObjectId(1) };
        let call = OperatorCall { at: None.into(), seen: LogIndex(0), request: destroy, time_left_ms: 0 };
        request(client, limit, ClientRequest::Operator(Box::new(call))).await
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
