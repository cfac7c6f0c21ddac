//! Which process runs a member, and where. These messages need [`FeatureLevel::THIRD`].

use super::{MemberRequest, Request};
use keyraft_core::domain::{FeatureLevel, MemberId};
use serde::{Deserialize, Serialize};

/// What a member's process says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProcess {
    /// A random number, new at each start.
    pub id: u64,
    /// The `host:port` that its configuration advertises.
    pub address: String,
    /// Its machine's address, if the machine does not have the advertised one.
    pub machine_address: Option<String>,
    /// True if it knows that it is a copy.
    pub is_copy: bool,
}

/// A request between the processes of members. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum ProcessRequest {
    /// A request that is executed only if the receiver accepts the sender as its member's process.
    Call(MemberProcess, MemberRequest),
    /// Asks which process answers.
    Identify,
    /// The same, and asks whether the receiver accepts the sender.
    Introduce(MemberProcess),
}

/// Whether a process is accepted as its member. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessVerdict {
    /// It is.
    Accepted {
        /// The address at which it has answered, if any.
        reached_at: Option<String>,
    },
    /// It is not known yet whether another process runs the member.
    Pending,
    /// It is a copy.
    Copy {
        /// The address at which another process of the member answers.
        original_at: String,
    },
}

/// The answer to Identify and Introduce.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessReport {
    /// The process that answers.
    pub process: MemberProcess,
    /// Its verdict on the sender of Introduce. A copy has none.
    pub verdict: Option<ProcessVerdict>,
    /// The addresses at which it calls the members, then those from `member set-address`: up to two for each member.
    pub addresses: Vec<(MemberId, String)>,
    /// The copies that have called it recently, with their addresses.
    pub copies: Vec<(MemberId, String)>,
}

impl Request {
    /// The request for a member that supports levels up to `level`. Any answer of an older member identifies it as
    /// such.
    #[must_use]
    pub fn at_level(self, level: FeatureLevel) -> Self {
        match self {
            Self::Process(request) if level < FeatureLevel::THIRD => Self::Member(match request {
                ProcessRequest::Call(_, request) => request,
                ProcessRequest::Identify | ProcessRequest::Introduce(_) => MemberRequest::ServiceState,
            }),
            other => other,
        }
    }

    /// Refuses to pass on a request that works during an upgrade to a member that only has levels up to `level`.
    ///
    /// # Errors
    /// As for [`ClientRequest::check_level`](super::ClientRequest::check_level).
    pub fn check_forwarded_level(&self, level: FeatureLevel) -> Result<(), super::ApiError> {
        match self {
            Self::Member(MemberRequest::Forward(request))
            | Self::Process(ProcessRequest::Call(_, MemberRequest::Forward(request)))
                if level < keyraft_core::domain::Release::BUILT.newest_level
                    && request.info().works_during_upgrade =>
            {
                request.check_level(level)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientRequest, FailureKind};

    #[test]
    fn older_member_is_not_forwarded_what_it_cannot_decode() {
        let process = MemberProcess { id: 1, address: "a:1".into(), machine_address: None, is_copy: false };
        let forms = |request: ClientRequest| {
            let forward = || MemberRequest::Forward(request.clone().into());
            [Request::Member(forward()), Request::Process(ProcessRequest::Call(process.clone(), forward()))]
        };
        for newer in forms(ClientRequest::Standing) {
            let refusal =
                newer.check_forwarded_level(FeatureLevel::LOCKED_GROUPS).expect_err("is unknown there");
            assert_eq!(refusal.kind, FailureKind::Unsupported);
            assert_eq!(newer.check_forwarded_level(FeatureLevel::EIGHTH), Ok(()));
        }
        for older in forms(ClientRequest::Status) {
            assert_eq!(older.check_forwarded_level(FeatureLevel::FIRST), Ok(()));
        }
    }
}
