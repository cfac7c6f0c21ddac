//! Which requests each kind of client may send, under which name, and what it may see of the answers.

use crate::transport::is_operator;
use keyraft_core::domain::{ApplicationName, Principal};
use keyraft_protocol::{Answer, ApiError, ApiResult, ClientRequest, FailureKind};

/// An answer without the information that only operators may see: which keys the offline recovery key can
/// decrypt, and the cloning domains.
pub(super) fn without_operator_data(answer: Answer) -> Answer {
    match answer {
        Answer::Status(mut status) => {
            status.recovery.clear();
            status.members.iter_mut().for_each(|member| member.domains.clear());
            Answer::Status(status)
        }
        other => other,
    }
}

/// Checks a local process's request and adds the name of its user. Only root and the member's own user are
/// operators. Everyone else may use the virtual slot and ask for the status.
pub(super) fn authorize_local_user(uid: u32, request: ClientRequest) -> ApiResult<ClientRequest> {
    match request {
        ClientRequest::Slot(mut call) => {
            call.who = Principal::of_user(uid);
            Ok(ClientRequest::Slot(call))
        }
        ClientRequest::Status => Ok(ClientRequest::Status),
        request if is_operator(uid) => Ok(request),
        _ => {
            let text = format!(
                "user {uid} may only use the virtual slot and read the status: run this as root or as the \
                 member's user"
            );
            Err(ApiError::new(FailureKind::Forbidden, text))
        }
    }
}

/// Adds the name in an application's certificate to its request.
pub(super) fn authorize_application(
    name: &ApplicationName,
    request: ClientRequest,
) -> ApiResult<ClientRequest> {
    match request {
        ClientRequest::Slot(mut call) => {
            call.who = Principal::of_application(name);
            Ok(ClientRequest::Slot(call))
        }
        request @ (ClientRequest::Status | ClientRequest::FixedMember) => Ok(request),
        ClientRequest::Topology { host_config, renew, .. } => {
            Ok(ClientRequest::Topology { application: Some(name.clone()), host_config, renew })
        }
        _ => {
            let text = format!("the client '{name}' may only use the virtual slot and read the status");
            Err(ApiError::new(FailureKind::Forbidden, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::LogIndex;
    use keyraft_protocol::{OperatorCall, SlotCall, SlotRequest};

    #[test]
    fn application_requests_are_limited_and_use_the_proven_name() {
        let name: ApplicationName = "web".parse().expect("a name");
        let who = Principal("uid:0".into());
        let call = SlotCall { who, ..SlotCall::new(SlotRequest::Info) };
        let result = authorize_application(&name, ClientRequest::Slot(Box::new(call)));
        let Ok(ClientRequest::Slot(call)) = result else { panic!("{result:?}") };
        assert_eq!(call.who, Principal("client:web".into()));
        assert!(authorize_application(&name, ClientRequest::Status).is_ok());
        let call =
            OperatorCall { at: None.into(), seen: LogIndex(0), request: SlotRequest::Info, time_left_ms: 0 };
        let call = ClientRequest::Operator(Box::new(call));
        for request in [ClientRequest::Clients, ClientRequest::Activity, ClientRequest::CoverageGaps, call] {
            let other_user = rustix::process::geteuid().as_raw() + 1;
            for result in [
                authorize_application(&name, request.clone()),
                authorize_local_user(other_user, request.clone()),
            ] {
                assert_eq!(result.expect_err("only operators may send it").kind, FailureKind::Forbidden);
            }
        }
    }
}
