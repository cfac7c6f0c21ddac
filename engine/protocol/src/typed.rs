//! Requests with the type of their answer. On the wire they are a [`ClientRequest`] and an [`Answer`]. Each function
//! comes from the declaration of its request.

pub use crate::access::management::constructors::*;
pub use crate::access::tokens::constructors::*;
pub use crate::approvals::constructors::*;
pub use crate::backups::constructors::*;
pub use crate::backups::restore::constructors::*;
pub use crate::client::constructors::*;
pub use crate::diagnostics::constructors::*;
pub use crate::objects::key_adoption::constructors::*;
pub use crate::smk::constructors::*;
use crate::{Answer, ApiError, ClientRequest, ComparisonRow, ComparisonTotals, Topology};
use keyraft_core::domain::MemberId;

/// A request whose answer is a `T`.
#[derive(Debug)]
pub struct TypedRequest<T> {
    /// What is sent.
    pub request: ClientRequest,
    /// Takes the result out of the answer, and refuses the answer to another request.
    pub read: fn(Answer) -> Result<T, ApiError>,
}

/// For callers that examine the answer themselves.
impl From<ClientRequest> for TypedRequest<Answer> {
    fn from(request: ClientRequest) -> Self {
        Self { request, read: Ok }
    }
}

/// A new certificate (DER), with the members and the CA that its holder trusts at first.
pub type Certified = (Vec<u8>, Box<Topology>);
/// The fields of [`Answer::Synchronized`].
pub type Synchronized = (Vec<ComparisonRow>, Vec<(MemberId, ComparisonTotals)>, bool);

/// Any request whose answer is Done.
pub fn change(request: ClientRequest) -> TypedRequest<()> {
    let read =
        |answer| if matches!(answer, Answer::Done) { Ok(()) } else { Err(ApiError::unexpected_answer()) };
    TypedRequest { request, read }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::ServingRole;

    #[test]
    fn answer_to_another_request_is_an_error() {
        assert_eq!(
            (invite(1, ServingRole::Active).read)(Answer::Invitation("text".into())),
            Ok("text".into())
        );
        assert_eq!((invite(1, ServingRole::Active).read)(Answer::Done), Err(ApiError::unexpected_answer()));
    }
}
