//! Why a member has not answered a call.

use keyraft_protocol::ApiError;
use rustix::io::Errno;
use std::io;

/// Why a call has no answer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// There is no connection. Nothing was sent.
    #[error("not reachable: {0}")]
    Unreachable(io::Error),
    /// The connection failed before the answer arrived. The request may have been executed.
    #[error("the connection was lost before the answer: {0}")]
    Lost(io::Error),
    /// The member answered with an error. The error says whether the request may have been executed.
    #[error(transparent)]
    Failed(#[from] ApiError),
}

impl CallError {
    /// True if the call timed out: another connection to this member would not help. An idle connection that
    /// the kernel closed because the network was down is no timeout: a new one may work.
    pub fn is_timeout(&self) -> bool {
        let is_timeout_kind =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut);
        match self {
            Self::Unreachable(error) => is_timeout_kind(error),
            // This crate's timeouts have no error number of the kernel.
            Self::Lost(error) => {
                is_timeout_kind(error) && Errno::from_io_error(error) != Some(Errno::TIMEDOUT)
            }
            Self::Failed(_) => false,
        }
    }

    /// True if this process or its machine lacks resources. This says nothing about the member.
    pub fn is_local(&self) -> bool {
        match self {
            Self::Unreachable(error) if error.kind() == io::ErrorKind::ResourceBusy => true,
            Self::Unreachable(error) | Self::Lost(error) => matches!(
                Errno::from_io_error(error),
                Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM)
            ),
            Self::Failed(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tcp_timeout_is_a_lost_connection_not_a_late_answer() {
        assert!(CallError::Lost(io::ErrorKind::TimedOut.into()).is_timeout());
        assert!(CallError::Lost(Errno::AGAIN.into()).is_timeout());
        assert!(!CallError::Lost(Errno::TIMEDOUT.into()).is_timeout());
        assert!(CallError::Unreachable(Errno::TIMEDOUT.into()).is_timeout());
        assert!(!CallError::Lost(Errno::PIPE.into()).is_timeout());
    }

    #[test]
    fn local_resource_shortage_is_not_a_member_fault() {
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM] {
            assert!(CallError::Unreachable(errno.into()).is_local());
            assert!(CallError::Lost(errno.into()).is_local());
        }
        assert!(!CallError::Unreachable(Errno::CONNREFUSED.into()).is_local());
        assert!(!CallError::Lost(io::ErrorKind::UnexpectedEof.into()).is_local());
    }
}
