//! Refers a joining member to a member that can answer it.

use super::Admission;
use crate::context::in_sync_domains;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, JoinKind, ProvenJoin};

impl Admission {
    /// Refers the joining member to those that have its domain, unless this member delivers the keys. If none has
    /// it, the handshake fails at the primary.
    pub(super) fn check_delivers(&self, join: &ProvenJoin) -> ApiResult<()> {
        let mut in_sync = self.cx.state.read(in_sync_domains);
        if let JoinKind::NewToken(member) = join.kind {
            in_sync.0.remove(&member);
        }
        let sharing: Vec<MemberId> = in_sync.sharing(&join.info.domains).collect();
        let primary = self.cx.consensus.current_leadership().leader;
        if sharing.is_empty() || primary.is_none_or(|primary| sharing.contains(&primary)) {
            return self.check_is_primary();
        }
        if sharing.contains(&self.cx.me) {
            return Ok(());
        }
        let others: Vec<String> = sharing.into_iter().map(|member| self.cx.named(member)).collect();
        let text = format!("only {} can deliver the keys in this cloning domain", others.join(" or "));
        Err(ApiError::new(FailureKind::NotPrimary { primary }, text))
    }

    pub(super) fn check_is_primary(&self) -> ApiResult<()> {
        let leadership = self.cx.consensus.current_leadership();
        if leadership.leader == Some(self.cx.me) && leadership.ready {
            return Ok(());
        }
        let primary = leadership.leader.filter(|leader| *leader != self.cx.me);
        let at =
            primary.and_then(|p| self.cx.state.read(|s| s.member(p).map(|row| row.info.address.clone())));
        let text = match at {
            Some(address) => format!("{} is not the primary: ask {address}", self.cx.named(self.cx.me)),
            None => "the group has no primary now: try again".to_string(),
        };
        Err(ApiError::new(FailureKind::NotPrimary { primary }, text))
    }
}
