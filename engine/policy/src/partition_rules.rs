//! What a call to a slot needs in its partition, and what its answer may contain.
//!
//! A partition is kept from the others twice. Objects are only looked up within the caller's partition, so a foreign
//! handle gets the answer of an unused one, and shows nothing. And the answer is filtered afterwards, whichever code has
//! made it, so that a mistake in one handler or a key that was moved during the call reveals nothing either. No match has
//! a wildcard, so a new call or answer does not compile until it is listed here.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::scopes::{Scope, check_unchanged};
use cryptoki_sys::{
    CKR_ACTION_PROHIBITED, CKR_DEVICE_MEMORY, CKR_OBJECT_HANDLE_INVALID, CKR_TOKEN_NOT_PRESENT,
    CKR_TOKEN_WRITE_PROTECTED,
};
use keyraft_core::domain::{ClientRole, LogIndex, ObjectId, PartitionId, Principal, Revision};
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, KeyRef, Persistence, SlotAnswer, SlotCall, SlotRequest, ValueAnswer,
    ValueCall, may_change_protected,
};
use keyraft_state::{PartitionRejection, Rejection, State};

/// Who may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Nothing,
    Role(ClientRole),
    Operator,
}

/// What is remembered of a call until its answer is there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionAccess {
    pub partition: PartitionId,
    needs: Needs,
    /// The token objects that it names.
    objects: [Option<ObjectId>; 2],
    /// The one among them that it changes or deletes.
    changed: Option<ObjectId>,
    /// True if it only makes a change that the object's protection does not keep an operator from.
    only_restricts: bool,
    has_foreign_session_object: bool,
    /// The revision after which it asks for changes, or at which it lists values.
    reads_from: Option<Revision>,
}

pub fn named_objects(call: &SlotCall) -> impl Iterator<Item = ObjectId> + use<> {
    PartitionAccess::new(call.partition(), &call.request).objects.into_iter().flatten()
}

impl PartitionAccess {
    /// For a request that is no call to a slot.
    pub fn of_operator(partition: PartitionId) -> Self {
        Self {
            partition,
            needs: Needs::Operator,
            objects: [None; 2],
            changed: None,
            only_restricts: false,
            has_foreign_session_object: false,
            reads_from: None,
        }
    }

    pub fn new(partition: PartitionId, request: &SlotRequest) -> Self {
        let needs = Needs::Role(ClientRole::User);
        let user = Self { needs, ..Self::of_operator(partition) };
        let officer = Needs::Role(ClientRole::Officer);
        match request {
            SlotRequest::Partitions => Self { needs: Needs::Nothing, ..user },
            SlotRequest::AwaitMembers => Self { needs: officer, ..user },
            SlotRequest::Info
            | SlotRequest::Login { .. }
            | SlotRequest::Renew
            | SlotRequest::Find { .. }
            | SlotRequest::Random { .. } => user,
            SlotRequest::Read(object)
            | SlotRequest::ReadValue(object)
            | SlotRequest::ReadAhead { object, .. } => user.with(&KeyRef::Object(*object)),
            SlotRequest::Use { key, .. }
            | SlotRequest::Stream { key, .. }
            | SlotRequest::SetAttributes { key: key @ KeyRef::Session { .. }, .. } => user.with(key),
            SlotRequest::Wrap { wrapping, key, .. } => user.with(wrapping).with(key),
            SlotRequest::Reseal { name, .. } => user.with(&KeyRef::Session { name: *name, sealed: None }),
            SlotRequest::Create { keep, by, .. } => {
                let needs = match keep {
                    Persistence::Session => needs,
                    Persistence::Replicated => officer,
                    Persistence::Protected => Needs::Operator,
                };
                by.used_key().into_iter().fold(Self { needs, ..user }, Self::with)
            }
            SlotRequest::SetAttributes { key: KeyRef::Object(object), .. }
            | SlotRequest::Destroy { object, .. } => {
                let only_restricts = matches!(request, SlotRequest::SetAttributes { attributes, .. } if may_change_protected(attributes));
                Self { needs: officer, changed: Some(*object), only_restricts, ..user }
                    .with(&KeyRef::Object(*object))
            }
            SlotRequest::SetPin { .. } | SlotRequest::InitPin { .. } | SlotRequest::InitToken { .. } => {
                Self { needs: officer, ..user }
            }
            SlotRequest::Manage(_) => Self { needs: Needs::Operator, ..user },
            SlotRequest::Values(call) => match &**call {
                ValueCall::Changes { after, .. }
                | ValueCall::List { after, .. }
                | ValueCall::Range { after, .. } => {
                    Self { reads_from: after.as_ref().map(|at| at.revision), ..user }
                }
                ValueCall::Get { .. }
                | ValueCall::Versions { .. }
                | ValueCall::Names { .. }
                | ValueCall::AwaitLock { .. } => user,
                ValueCall::Write { .. }
                | ValueCall::Transact(..)
                | ValueCall::Edit(..)
                | ValueCall::GrantLease(..)
                | ValueCall::RenewLease(_)
                | ValueCall::EndLease(..) => Self { needs: officer, ..user },
            },
        }
    }

    fn with(mut self, key: &KeyRef) -> Self {
        match key {
            KeyRef::Object(object) => self.objects[usize::from(self.objects[0].is_some())] = Some(*object),
            KeyRef::Session { name, .. } => {
                self.has_foreign_session_object |= name.partition() != self.partition
            }
        }
        self
    }

    pub fn needs_officer(&self) -> bool {
        matches!(self.needs, Needs::Role(ClientRole::Officer) | Needs::Operator)
    }

    /// Refuses a call that no grant can permit.
    pub fn check_form(&self, who: &Principal, is_operator: bool) -> ApiResult<()> {
        if self.needs == Needs::Operator && !is_operator {
            let text =
                format!("only operators protect, restore and force the deletion of keys, and {who} is none");
            return Err(ApiError::new(FailureKind::Forbidden, text));
        }
        if self.has_foreign_session_object {
            return Err(ApiError::pkcs11(
                CKR_OBJECT_HANDLE_INVALID,
                "the session object belongs to another slot",
            ));
        }
        Ok(())
    }

    /// Refuses a call for which the caller lacks the role, or which changes a protected object. Handles of other
    /// partitions pass: [`State::content_in`] does not find them, so they get the very answer of an unused handle.
    pub fn check_permission(&self, state: &State, who: &Principal) -> ApiResult<()> {
        // Its connection is about to be closed with the same kind of error.
        let removal = || {
            state.is_removed_client(who).then(|| {
                ApiError::new(
                    FailureKind::Forbidden,
                    format!("{who} was removed with 'keyraft client remove'"),
                )
            })
        };
        let role = match self.needs {
            Needs::Nothing => return removal().map_or(Ok(()), Err),
            Needs::Role(role) => role,
            Needs::Operator => ClientRole::Officer,
        };
        let checked = state.check_role(who, self.partition, role).and_then(|()| {
            let changed = self.changed.filter(|_| !(self.only_restricts && who.is_operator()));
            changed.map_or(Ok(()), |object| state.check_unprotected(self.partition, object))
        });
        checked.map_err(|rejection| {
            let kind = if let Rejection::Partition(why) = &rejection {
                partition_failure_kind(why)
            } else {
                FailureKind::Refused
            };
            removal().unwrap_or_else(|| ApiError::new(kind, &rejection))
        })
    }

    /// Withholds what was replaced before the caller's access, such as a password that was replaced for that reason. A
    /// watch or a listing ends instead, because it promises to miss nothing.
    pub fn withhold_earlier_changes(&self, state: &State, who: &Principal, answer: &mut ValueAnswer) {
        let access = || state.access_since(who, self.partition);
        let since = || state.revisions().at(access());
        match (self.reads_from, &mut *answer) {
            (Some(after), ValueAnswer::Changes(page))
                if page.changes.iter().any(|it| it.revision <= since()) =>
            {
                *answer = ValueAnswer::TooOld(after);
            }
            (Some(at), ValueAnswer::Page(_)) if at < since() => *answer = ValueAnswer::TooOld(at),
            (_, ValueAnswer::Versions(all)) => {
                all.versions.retain(|it| it.replaced.is_none_or(|at| at > access()))
            }
            _ => {}
        }
    }

    /// Takes out of an answer whatever belongs to another partition, whichever code has made it. This also ends calls
    /// during which the grant was revoked or changed, or the key was moved. `begun` is the last entry before the call.
    pub fn restrict(
        &self,
        state: &State,
        (who, begun): (&Principal, LogIndex),
        answer: &mut SlotAnswer,
    ) -> ApiResult<()> {
        let is_foreign = |object: &ObjectId| state.is_foreign(self.partition, *object);
        let foreign = self.objects.iter().flatten().find(|object| is_foreign(object));
        // A change was checked when it was applied. It has happened, so it is not refused now.
        if self.needs == Needs::Role(ClientRole::User) {
            self.check_permission(state, who)?;
            check_unchanged(state, (who, self.partition), begun)?;
            if let Some(object) = foreign {
                return Err(ApiError::pkcs11(
                    CKR_OBJECT_HANDLE_INVALID,
                    format!("there is no object {object}"),
                ));
            }
        }
        if let Some(scope) = Scope::of(state, who, self.partition) {
            scope.restrict(answer);
        }
        match answer {
            SlotAnswer::Found { objects, .. } => objects.retain(|object| !is_foreign(object)),
            SlotAnswer::Records(records) => records.retain(|(object, _)| !is_foreign(object)),
            SlotAnswer::Record(_) if foreign.is_some() => *answer = SlotAnswer::Done,
            SlotAnswer::Created(created) => {
                let moved =
                    created.iter_mut().filter(|new| matches!(&new.key, KeyRef::Object(id) if is_foreign(id)));
                moved.for_each(|new| (new.record, new.warnings) = (None, Vec::new()));
            }
            // Values are looked up by partition, and a watch reports those that have left it since.
            SlotAnswer::Values(values) => self.withhold_earlier_changes(state, who, values),
            SlotAnswer::Done
            | SlotAnswer::Info(_)
            | SlotAnswer::Ticket(_)
            | SlotAnswer::Record(_)
            | SlotAnswer::Output(_)
            | SlotAnswer::Stream(_)
            | SlotAnswer::SendSealed(_)
            | SlotAnswer::Resealed(_)
            | SlotAnswer::Partitions(_)
            | SlotAnswer::Locks(_)
            | SlotAnswer::Fingerprints(_)
            | SlotAnswer::Deleted { .. } => {}
        }
        Ok(())
    }
}

/// The kind of error that a caller gets, the same whether a member or the state machine has refused it.
#[expect(clippy::wildcard_enum_match_arm, reason = "every rejection is a refusal")]
pub fn partition_failure_kind(rejection: &PartitionRejection) -> FailureKind {
    match rejection {
        PartitionRejection::NoSuchPartition(_) | PartitionRejection::NoSuchGrant(..) => FailureKind::NotFound,
        PartitionRejection::NotGranted(_) => FailureKind::Pkcs11 { code: CKR_TOKEN_NOT_PRESENT },
        PartitionRejection::NotAnOfficer(..) => FailureKind::Pkcs11 { code: CKR_TOKEN_WRITE_PROTECTED },
        PartitionRejection::Protected(_) => FailureKind::Pkcs11 { code: CKR_ACTION_PROHIBITED },
        PartitionRejection::ScopeNarrowed(_) => FailureKind::Busy,
        PartitionRejection::NotKept(_) => FailureKind::NotFound,
        PartitionRejection::Quota(..) | PartitionRejection::KeptFull(..) => {
            FailureKind::Pkcs11 { code: CKR_DEVICE_MEMORY }
        }
        _ => FailureKind::Refused,
    }
}
