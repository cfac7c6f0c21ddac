//! How a command reaches its group. The library sends the requests, and repeats them.

pub mod operator; // over the network, with an operator's certificate
pub(crate) mod socket; // at the member on this machine

pub use keyraft::operations::{Call as MemberClient, Objects, Requests};

use crate::exit::Result;
use keyraft_core::domain::ObjectId;
use keyraft_protocol::typed::TypedRequest;
use keyraft_protocol::{ApiError, FailureKind, GroupStatus};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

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
    Requests::new(client, limit).request(request.into()).await
}

/// The token objects of the group, with requests to this member that are retried until `limit`.
pub fn objects(client: &MemberClient, limit: Duration) -> Result<Objects<'_>> {
    Ok(Requests::new(client, limit).objects()?)
}

/// The status of the group, according to the member.
pub async fn status(client: &MemberClient, limit: Duration) -> Result<GroupStatus> {
    Ok(Requests::new(client, limit).status().await?)
}

/// Deletes several objects at the same time, such as the keys of a pair. None of them is found while the deletion
/// waits for the members.
pub async fn delete_all(objects: &Objects<'_>, ids: &[ObjectId]) -> Result<(), ApiError> {
    let deletions = ids.iter().map(|object| objects.delete(*object));
    futures::future::join_all(deletions).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{ClientId, LogIndex, RequestId};
    use keyraft_protocol::{Answer, Change, ClientRequest, OperatorCall, SlotRequest};
    use parking_lot::Mutex;
    use std::sync::Arc;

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
