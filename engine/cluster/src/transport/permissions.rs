//! Who may use a member's socket.

use super::Caller;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use std::io;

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
    let (uid, own) = (credentials.uid(), rustix::process::geteuid().as_raw());
    check_user(uid, own, allowed)?;
    Ok(Caller::Local { uid, pid: credentials.pid(), is_operator: uid == 0 || uid == own })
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
