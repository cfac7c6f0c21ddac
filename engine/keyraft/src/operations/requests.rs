//! Requests that may fail without stopping their caller, and requests at the same time.

use super::request;
use keyraft_client::domain::Feature;
use keyraft_client::objects::SendRequest;
use keyraft_client::protocol::typed::TypedRequest;
use keyraft_client::protocol::{Answer, ApiError, ClientRequest, FailureKind, GroupStatus};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// A way to the group on which a request can end before the caller's timeout.
pub trait SendLimited: SendRequest {
    /// [`SendRequest::send`] with a limit in addition to that timeout.
    fn send_limited(
        &self,
        limit: Duration,
        request: ClientRequest,
    ) -> impl Future<Output = Result<Answer, ApiError>> + Send;
}

/// The result of a request, or None if it fails or takes longer than `limit`.
pub async fn request_within<T>(
    client: &impl SendLimited,
    limit: Duration,
    typed: TypedRequest<T>,
) -> Option<T> {
    client.send_limited(limit, typed.request).await.and_then(typed.read).ok()
}

/// The result of a request, or None if this caller does not have the permission, or if a release in the group is too old.
pub async fn request_if_allowed<T>(
    client: &impl SendRequest,
    group: &GroupStatus,
    typed: TypedRequest<T>,
) -> Result<Option<T>, ApiError> {
    // A group that awaits its upgrade lacks even `Base`, but answers the diagnostics that `member remove` needs.
    let feature = typed.request.info().feature;
    if feature != Feature::Base && !group.supports(feature) {
        return Ok(None);
    }
    match request(client, typed).await {
        Err(failure) if matches!(failure.kind, FailureKind::Forbidden | FailureKind::Unsupported) => Ok(None),
        result => result.map(Some),
    }
}

/// Runs two futures until both have succeeded or one has failed. A client has no crate that does this. Futures that
/// block their thread run one after the other.
pub async fn try_join<A, B, E>(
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
