//! Who may use a member's socket, and which requests each kind of caller may send.

use super::Caller;
use keyraft_protocol::{ApiError, ApiResult, ConflictRequest, FailureKind, MemberRequest, Request, Sender};
use std::io;

/// The requests that each kind of caller may send. Further checks are made by the handler.
pub(super) fn may_send(caller: &Caller, request: &Request) -> bool {
    match caller {
        Caller::Member(_) => true,
        Caller::Unproven | Caller::Recovering(_)
            if matches!(
                request,
                Request::Member(MemberRequest::Conflict(ConflictRequest::Compare { .. }))
            ) =>
        {
            true
        }
        Caller::Unproven => matches!(request, Request::Join(_)),
        Caller::Recovering(_) => matches!(request, Request::Member(MemberRequest::RejoinWithNewToken(_))),
        Caller::Application(_) => {
            matches!(request, Request::Client(request) if request.is_permitted_for(Sender::Application))
        }
        Caller::Local { .. } | Caller::Operator(_) => matches!(request, Request::Client(_)),
    }
}

/// The caller behind a Unix socket.
///
/// # Errors
/// The kernel does not report the user, or this user may not use the socket.
pub(super) fn check_credentials(
    credentials: io::Result<tokio::net::unix::UCred>,
    allowed: &[u32],
) -> ApiResult<Caller> {
    let credentials = credentials.map_err(|e| {
        ApiError::new(FailureKind::Forbidden, format!("the kernel does not report who connects: {e}"))
    })?;
    let uid = credentials.uid();
    check_user(uid, rustix::process::geteuid().as_raw(), allowed)?;
    Ok(Caller::Local { uid, pid: credentials.pid() })
}

/// True for users with full permissions at a member's socket: root and the member's own user.
pub fn is_operator(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

fn check_user(uid: u32, own: u32, allowed: &[u32]) -> ApiResult<()> {
    if uid == 0 || uid == own || allowed.contains(&uid) {
        return Ok(());
    }
    let message = format!("user {uid} may not use this socket: run as the member's user or allow this one");
    Err(ApiError::new(FailureKind::Forbidden, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_users_may_use_the_socket() {
        for uid in [0, 1000, 1001] {
            assert_eq!(check_user(uid, 1000, &[1001]), Ok(()), "{uid}");
        }
        for allowed in [&[][..], &[1001]] {
            let failure = check_user(1002, 1000, allowed).expect_err("an unknown user");
            assert_eq!(failure.kind, FailureKind::Forbidden);
            assert!(failure.message.contains("1002"), "{failure}");
        }
    }
}
