//! Logs refused joins.

use crate::admission::Admission;
use keyraft_core::domain::{InviteId, MemberId};
use keyraft_core::events::Event;
use keyraft_custody::admission::HandshakeError;
use keyraft_protocol::{ApiError, FailureKind};
use tracing::warn;

/// A refusal that is logged at most once in a while, because the caller tries again and again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Refused {
    /// An invitation. None for all that the group does not know, because anybody can invent them.
    Invite(Option<InviteId>),
    Handshake,
    JoinSecret,
    /// A new token for a member that still runs with its old one.
    Token(MemberId),
}

impl Admission {
    pub fn log_wrong_join_secret(&self) {
        if self.joins.refused.should_log(Refused::JoinSecret, self.cx.clock.now()) {
            warn!(code = Event::JoinSecretRefused.code(), "a caller was refused: it has another join secret");
        }
    }

    pub(super) fn handshake_failure(&self, name: &str, error: &HandshakeError) -> ApiError {
        if self.joins.refused.should_log(Refused::Handshake, self.cx.clock.now()) {
            warn!(
                code = Event::HandshakeRefused.code(), name, %error,
                "a join was refused during the handshake; no SMK was sent"
            );
        }
        ApiError::new(FailureKind::Forbidden, error)
    }
}
