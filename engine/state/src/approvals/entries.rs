//! Which entries need approval. The match has no wildcard, so a new command does not compile until it is listed.

#![deny(clippy::wildcard_enum_match_arm)]

use super::StepId;
use crate::command::FIRST_VERSION;
use crate::{
    ApprovalRejection, Authorship, Command, DeletionKind, LockChange, ObjectChange, PinChange, Rejection,
    RotationChange, State, ValueAction,
};
use keyraft_core::domain::{
    Certification, Feature, Fingerprint, GuardedAction as A, Name, OperatorRole, PartitionChange, PartitionId,
};

impl State {
    /// Refuses a command that needs an approval which it does not have.
    ///
    /// # Errors
    /// [`ApprovalRejection::Missing`].
    pub fn check_approved(&self, command: &Command) -> Result<(), Rejection> {
        self.approved_step(command).map(drop)
    }

    /// The same, with the step that the command uses up if it succeeds.
    pub(crate) fn approved_step(&self, command: &Command) -> Result<Option<StepId>, Rejection> {
        if self.approvals.rules().active.is_empty() {
            return Ok(None);
        }
        let Some(action) = self.action_of(command).filter(|action| self.needs_approval(action)) else {
            return Ok(None);
        };
        let only_restricts = self.supports(Feature::KeyUses)
            && matches!(command, Command::ChangeObjects { change: ObjectChange::Restrict { .. }, .. });
        let includes = |approved: &A| match (&action, approved) {
            // A locked key is marked when it is copied to a group that is not locked.
            (A::Modify(_, key), A::Copy(all, _)) => all.contains(key),
            // A version of a key ring stops encrypting before the next one leaves. Only the primary sees which they are.
            (
                A::Modify(own, _),
                A::Delete(name, _)
                | A::ForceDelete(name, _)
                | A::Modify(name, _)
                | A::Partition(name, PartitionChange::Move(..)),
            ) => only_restricts && own == name,
            _ => false,
        };
        match self.find_begun(|_, step| step.action == action) {
            None if self.find_begun(|_, step| includes(&step.action)).is_none() => {
                Err(ApprovalRejection::Missing(Box::new(action)).into())
            }
            step => Ok(step),
        }
    }

    /// The partition of an entry, and whether an operator has made it. One without an author may be an operator's.
    fn origin_of(&self, author: &Authorship) -> Option<(Name, bool)> {
        let (partition, is_operator) = match author {
            Authorship::Checked(author) => (author.partition, author.who.is_operator()),
            Authorship::Unchecked(_) => (PartitionId::DEFAULT, true),
        };
        Some((self.partitions.get(partition)?.name.clone(), is_operator))
    }

    fn action_of(&self, command: &Command) -> Option<A> {
        use {Command as C, LockChange as L, ObjectChange as O, PinChange as P};
        match command {
            C::ChangeObjects { author, change, .. } => {
                let (partition, is_operator) = self.origin_of(author)?;
                match change {
                    O::Remove { objects, kind: DeletionKind::Forced, .. } => {
                        Some(A::ForceDelete(partition, objects.clone()))
                    }
                    O::Remove { objects, .. } => is_operator.then(|| A::Delete(partition, objects.clone())),
                    O::Destroy(object, DeletionKind::Forced, _) => {
                        Some(A::ForceDelete(partition, vec![*object]))
                    }
                    O::Destroy(object, ..) => is_operator.then(|| A::Delete(partition, vec![*object])),
                    O::Replace(object) | O::Restrict { object, .. } | O::RestrictProtected { object, .. } => {
                        is_operator.then_some(A::Modify(partition, object.content.object))
                    }
                    O::Value(write) if is_operator && self.supports(Feature::GuardedValues) => {
                        match &write.action {
                            ValueAction::Put(new) => (new.content.version != FIRST_VERSION)
                                .then_some(A::Modify(partition, new.content.object)),
                            ValueAction::Delete(objects, _) => Some(A::Delete(partition, objects.clone())),
                            ValueAction::Nothing(_) => None,
                        }
                    }
                    O::Create { .. } | O::CreateRecorded { .. } | O::Restore { .. } | O::Value(_) => None,
                }
            }
            C::ChangePin { author, role, change } => match change {
                P::Set { .. } | P::SetKeepingOld { .. } => {
                    let (partition, is_operator) = self.origin_of(author)?;
                    is_operator.then_some(A::SetPin(partition, *role))
                }
                P::CountDown(..) | P::Reencrypt(..) | P::CountAttempt(..) => None,
                P::ClearAttempts | P::ForgetAttempt(_) => None,
            },
            C::Manage { change, .. } => A::of_change(change),
            C::SetOption(option) => A::of_option(*option),
            C::Invite { expires, at, serving_role, .. } => {
                Some(A::Invite(expires.0.saturating_sub(at.0) / 1000, *serving_role))
            }
            C::RemoveMember { member } | C::EndMembership { member, .. } => Some(A::RemoveMember(*member)),
            C::AddClient { name, tls, host_config } => Some(A::of_certification(
                name.clone(),
                *tls,
                Certification::of_default_client(host_config.clone()),
            )),
            C::AddOperator { name, tls, is_read_only } => {
                Some(A::AddOperator(name.clone(), *tls, OperatorRole::of_group(*is_read_only)))
            }
            C::Lock(change) => match &**change {
                L::Accept(name) => Some(A::AcceptTokens([name.clone()].into())),
                L::Begin(_, names) => Some(A::AcceptTokens(names.clone())),
                // It installs only the keys with which its ceremony was begun.
                L::InstallForNewKeys { .. } => None,
                L::Init(..) | L::Report(..) | L::Install { .. } | L::Received(_) | L::End(_) => None,
                L::RetireTransportKey(_) | L::SetTransportKey(..) | L::Closed(_) | L::Erased(..) => None,
            },
            C::Rotation(RotationChange::SetRecoveryKeys(change)) => {
                Some(A::SetRecoveryKeys(change.keys().iter().map(|key| Fingerprint::of(key)).collect()))
            }
            C::Rotation(_) | C::RetireLabels(..) => None,
            // An admission needs an invitation.
            C::Bootstrap(_) | C::Upgrade(_) | C::MarkTerm(_) | C::MarkFormed | C::Admit { .. } => None,
            C::Announce { .. } | C::SetServingRole { .. } | C::SetPriority { .. } | C::SetWeight { .. } => {
                None
            }
            C::ChangeAddress(_) | C::ConfirmFence { .. } | C::EnterInSync { .. } | C::ReachInSync { .. } => {
                None
            }
            C::LeaveInSync { .. } | C::CountRetry { .. } | C::RequestReadmission { .. } => None,
            C::ReserveIds { .. } | C::CompareFailed { .. } | C::Finalize { .. } | C::AgeKept { .. } => None,
            C::RecordBackup(_) | C::RecordOrigins(_) | C::RemoveClient { .. } | C::Approval(..) => None,
            C::ReplaceAuthority(_) | C::ChangeKmipAuthority(_) | C::ConfirmRevocations { .. } => None,
            // The command within it is checked by itself.
            C::Once(..) | C::Issued(..) => None,
        }
    }
}
