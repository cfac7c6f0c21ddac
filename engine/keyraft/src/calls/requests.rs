//! The requests of a call, for the functions of the library and for the commands alike.

use super::call::Call;
use keyraft_client::domain::{ApprovalId, Feature, ManagementChange, Name, PartitionId};
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_client::protocol::typed::{self, TypedRequest};
use keyraft_client::protocol::{Answer, ApiError, ApprovalRow, ClientRequest, FailureKind, GroupStatus};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

/// A session whose requests are those of a call.
#[doc(hidden)]
pub type Objects<'a> = ObjectClient<Requests<'a>>;

/// Sends requests, and repeats them with the same request id if the error allows that. The folder of each topic adds the
/// operations that consist of several.
#[doc(hidden)]
#[derive(Clone, Copy)]
pub struct Requests<'a> {
    pub member: &'a Call,
    /// How long each one is repeated, unless the call's deadline is earlier.
    pub limit: Duration,
    /// The partition of its objects.
    pub partition: PartitionId,
}

#[doc(hidden)]
impl<'a> Requests<'a> {
    pub fn new(member: &'a Call, limit: Duration) -> Self {
        Self { member, limit, partition: PartitionId::DEFAULT }
    }

    /// The same requests, each of which ends after `limit` at the latest.
    pub fn within(self, limit: Duration) -> Self {
        Self { limit: self.limit.min(limit), ..self }
    }

    /// The objects of its partition, as an operator has them.
    pub fn objects(self) -> Result<Objects<'a>, ApiError> {
        Ok(self.member.operator_session(self)?.in_partition(self.partition))
    }

    /// The same requests for the objects of a partition.
    pub async fn in_partition(self, name: &Name) -> Result<Self, ApiError> {
        let partition = match name.to_string().as_str() {
            PartitionId::DEFAULT_NAME => PartitionId::DEFAULT,
            _ => self.objects()?.in_partition_named(name).await?.partition(),
        };
        Ok(Self { partition, ..self })
    }

    /// Sends a request, and returns its result.
    pub async fn request<T>(self, typed: TypedRequest<T>) -> Result<T, ApiError> {
        (typed.read)(self.send(typed.request).await?)
    }

    /// The same, with None if this caller does not have the permission, or if a release in the group is too old.
    pub async fn request_if_allowed<T>(
        self,
        group: &GroupStatus,
        typed: TypedRequest<T>,
    ) -> Result<Option<T>, ApiError> {
        // A group that awaits its upgrade lacks even `Base`, but answers the diagnostics that `member remove` needs.
        let feature = typed.request.info().feature;
        if feature != Feature::Base && !group.supports(feature) {
            return Ok(None);
        }
        match self.request(typed).await {
            Err(failure) if matches!(failure.kind, FailureKind::Forbidden | FailureKind::Unsupported) => {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Executes a change without a result.
    pub async fn change(self, change: ClientRequest) -> Result<(), ApiError> {
        self.request(typed::change(change)).await
    }

    /// Changes a setting of the group.
    pub async fn manage(self, change: ManagementChange) -> Result<(), ApiError> {
        self.objects()?.manage(change).await
    }

    /// The status of the group, according to the member that answers.
    pub async fn status(self) -> Result<GroupStatus, ApiError> {
        self.request(typed::status()).await
    }

    /// An open request for approval.
    pub async fn approval(self, id: ApprovalId) -> Result<ApprovalRow, ApiError> {
        let next = self.request(typed::approval_after(ApprovalId(id.0.saturating_sub(1)))).await?;
        let text = format!(
            "request {id} is not open. It may have run, expired or been cancelled: see 'keyraft approval list'"
        );
        let not_open = || ApiError::new(FailureKind::NotFound, text);
        Ok(*next.filter(|row| row.status.request.id == id).ok_or_else(not_open)?)
    }
}

impl SendRequest for Requests<'_> {
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        // Erases the large future of the failover, which each operation would otherwise contain.
        let answer: Pin<Box<dyn Future<Output = _> + Send>> =
            Box::pin(self.member.send_within(self.limit, request));
        answer
    }
}

pub(super) fn nonce() -> Result<u64, ApiError> {
    getrandom::u64()
        .map_err(|error| ApiError::new(FailureKind::Internal, format!("no random bytes: {error}")))
}

/// Runs two futures until both have succeeded or one has failed. A client has no crate that does this. Futures that
/// block their thread run one after the other.
pub(crate) async fn try_join<A, B, E>(
    first: impl Future<Output = Result<A, E>>,
    second: impl Future<Output = Result<B, E>>,
) -> Result<(A, B), E> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let mut results = (None, None);
    std::future::poll_fn(|context| {
        if results.0.is_none()
            && let Poll::Ready(result) = first.as_mut().poll(context)?
        {
            results.0 = Some(result);
        }
        if results.1.is_none()
            && let Poll::Ready(result) = second.as_mut().poll(context)?
        {
            results.1 = Some(result);
        }
        match std::mem::take(&mut results) {
            (Some(first), Some(second)) => Poll::Ready(Ok((first, second))),
            partial => {
                results = partial;
                Poll::Pending
            }
        }
    })
    .await
}
