//! What a group that forms itself refuses until all peers have joined.

use super::Context;
use keyraft_core::domain::{ManagementChange, PartitionChange};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{ApiError, ApiResult, ClientRequest, FailureKind, ManagementRequest, Senders};
use keyraft_state::{Command, State};

impl Context {
    /// Fails while the group could be lost without a trace on the other peers, which would then form another one.
    pub fn check_formed(&self) -> ApiResult<()> {
        let Some(formation) = &self.formation else { return Ok(()) };
        if self.state.read(State::has_formed) || mutant::is_on(Mutant::ServeWhileForming) {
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

    /// Once all peers have joined, the primary records that, so that the group does not wait again when one leaves.
    pub async fn record_formed(&self) -> ApiResult<()> {
        let lacks_mark = |state: &State| !state.awaits_upgrade() && !state.is_marked_formed();
        if self.formation.is_some() && self.state.read(lacks_mark) && self.check_formed().is_ok() {
            self.propose_simple(Command::MarkFormed).await?;
        }
        Ok(())
    }

    /// A group that is still forming answers only diagnostics, and what helps it to form.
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
