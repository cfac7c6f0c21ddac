//! Refuses the requests that the request table does not permit for a client, and gives the others its proven name.

use crate::transport::is_operator;
use keyraft_core::domain::Principal;
use keyraft_protocol::{ApiError, ApiResult, ClientRequest, FailureKind, Sender};

/// Only root and the member's own user are operators at its socket.
pub(super) fn kind_of_user(uid: u32) -> Sender {
    if is_operator(uid) { Sender::LocalOperator } else { Sender::SocketUser }
}

/// Checks a request, and replaces the name that its sender has claimed.
pub(super) fn authorize(sender: Sender, who: &Principal, request: &mut ClientRequest) -> ApiResult<()> {
    if !request.is_permitted_for(sender) {
        return Err(ApiError::new(FailureKind::Forbidden, refusal(sender, who)));
    }
    match request {
        ClientRequest::Slot(call) => call.who.clone_from(who),
        ClientRequest::Topology { application, .. } if sender == Sender::Application => {
            *application = who.application()
        }
        _ => {}
    }
    Ok(())
}

fn refusal(sender: Sender, who: &Principal) -> String {
    let name = who.0.split_once(':').map_or(who.0.as_str(), |(_, name)| name);
    match sender {
        Sender::SocketUser => format!(
            "user {name} may only use the virtual slot and read the status: run this as root or as the member's user"
        ),
        Sender::Application => {
            format!("the client '{name}' may only use the virtual slot and read the status")
        }
        Sender::ReadOnlyOperator => format!(
            "the operator '{name}' is read-only, and may only read the status and lists: use the folder of an \
             operator for which 'keyraft operator add' ran without --read-only"
        ),
        Sender::Operator | Sender::LocalOperator => {
            "cloning domains are changed on the member's machine: run this there, without --operator".into()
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
        let web = Principal("client:web".into());
        let send = |sender, mut request| authorize(sender, &web, &mut request).map(|()| request);
        let who = Principal("uid:0".into());
        let call = SlotCall { who, ..SlotCall::new(SlotRequest::Info) };
        let result = send(Sender::Application, ClientRequest::Slot(Box::new(call)));
        let Ok(ClientRequest::Slot(call)) = result else { panic!("{result:?}") };
        assert_eq!(call.who, Principal("client:web".into()));
        assert!(send(Sender::Application, ClientRequest::Status).is_ok());
        let call =
            OperatorCall { at: None.into(), seen: LogIndex(0), request: SlotRequest::Info, time_left_ms: 0 };
        let call = ClientRequest::Operator(Box::new(call));
        for request in [ClientRequest::Clients, ClientRequest::Activity, ClientRequest::CoverageGaps, call] {
            let other_user = rustix::process::geteuid().as_raw() + 1;
            for result in
                [send(Sender::Application, request.clone()), send(kind_of_user(other_user), request.clone())]
            {
                assert_eq!(result.expect_err("only operators may send it").kind, FailureKind::Forbidden);
            }
        }
    }
}
