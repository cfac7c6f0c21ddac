//! What a group that forms itself refuses until all peers have joined.

use super::Context;
use keyraft_core::domain::{ManagementChange, PartitionChange};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{ApiError, ApiResult, ClientRequest, FailureKind, ManagementRequest, Senders};
use keyraft_state::State;

impl Context {
    /// Fails while the group could be lost without a trace on the other peers, which would then form another one.
    pub fn check_formed(&self) -> ApiResult<()> {
        let Some(formation) = &self.formation else { return Ok(()) };
        if self.state.read(State::has_been_used) || mutant::is_on(Mutant::ServeWhileForming) {
            return Ok(());
        }
        // A member gets its vote only after it has started, so its identity is on its disk.
        let (peers, voters) = (formation.peers.len(), self.consensus.voters().len());
        let have_joined = self.members().len() >= peers && voters >= peers.min(limits::VOTERS_MAX);
        if have_joined && !self.consensus.is_change_unfinished() {
            return Ok(());
        }
        let text = format!(
            "the group is still forming: {voters} of its {peers} peers have joined. Start the others, and read their logs"
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }

    /// Until then, it answers only diagnostics, and what helps it to form.
    pub fn check_formed_for(&self, request: &ClientRequest) -> ApiResult<()> {
        self.check_formed()
            .or_else(|failure| if works_while_forming(request) { Ok(()) } else { Err(failure) })
    }
}

fn works_while_forming(request: &ClientRequest) -> bool {
    let is_setting = matches!(request, ClientRequest::Management(request) if matches!(
        **request,
        ManagementRequest::Change { change: ManagementChange::Partition(_, PartitionChange::Set(_)), .. }
    ));
    is_setting
        || matches!(
            request,
            ClientRequest::Invite { .. } | ClientRequest::RemoveMember(_) | ClientRequest::Lock(_)
        )
        || matches!(request.info().senders, Senders::All | Senders::AllOperators | Senders::AllButSocketUsers)
}
