//! What each kind of client sees of the status and of objects.
//!
//! Only the member that a client is connected to knows its kind, so that member filters every answer last. Handlers
//! make whole answers, and need not know who asks. A read-only operator's calls run with an operator's rights, so
//! without this it would read the values of all readable keys. No match has a wildcard: a new kind of answer or caller
//! does not compile until it is listed here.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::key_values::remove_secret_parts;
use crate::{Admitted, Caller};
use keyraft_core::domain::{
    AttributeRecord, KeyFingerprint, LeaveReason, NoFingerprint, ObjectClass, ObjectId, PartitionId,
    Principal, Role,
};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ApprovalAnswer, CoverageSummary, FailureKind, GroupStatus, KeyRef,
    SlotAnswer,
};
use keyraft_state::{OperatorLimit, State};
use std::collections::BTreeSet;

impl Admitted<'_> {
    /// Takes out of an answer what this kind of client may not see.
    pub fn restrict(&self, state: &State, answer: &mut Answer) {
        if let Answer::Status(status) = answer {
            self.restrict_status(state, status);
        } else if let Answer::Operator { reply, .. } = answer {
            self.restrict_objects(&mut reply.answer);
            if let (Some(call), SlotAnswer::Values(values)) = (&self.operator_call, &mut reply.answer) {
                call.withhold_earlier_changes(state, &self.who, values);
            }
        }
        if let Some(limit) = &self.limit {
            self.restrict_to_limit(limit, answer);
        }
    }

    /// An operator of some partitions sees no others, and their labels only in the requests that it can approve.
    fn restrict_to_limit(&self, limit: &OperatorLimit, answer: &mut Answer) {
        let is_own = |id| matches!(limit, OperatorLimit::Partitions(own) if own.contains(&id));
        if let Answer::Partitions(rows) = answer {
            rows.retain(|row| is_own(row.id));
        } else if let Answer::Operator { reply, .. } = answer
            && let SlotAnswer::Partitions(rows) = &mut reply.answer
        {
            rows.retain(|row| is_own(row.id));
        } else if let Answer::FoundObjects(found) = answer {
            found.summary =
                CoverageSummary { outdated: found.summary.outdated, ..CoverageSummary::default() };
        } else if let Answer::Approval(ApprovalAnswer::Request(Some(row))) = answer {
            let mut approvers =
                row.status.rules.iter().flat_map(|it| &it.rule.operators).map(Principal::of_operator);
            if row.status.request.requester != self.who && !approvers.any(|who| who == self.who) {
                row.objects.clear();
                row.status.request.steps.iter_mut().for_each(|step| step.detail = None);
            }
        }
    }

    /// Refuses an answer with the content of a value that a rule covers, unless its object was `approved`. The name may have
    /// got another object since the request was checked.
    ///
    /// # Errors
    /// [`FailureKind::Busy`], so that the next attempt opens a request.
    pub fn check_revealed(&self, answer: &Answer, approved: &[ObjectId]) -> ApiResult<()> {
        if let Answer::Operator { reply, .. } = answer
            && let SlotAnswer::Values(values) = &reply.answer
            && self.is_guarded
            && !values.disclosed().iter().all(|object| approved.contains(object))
        {
            return Err(ApiError::new(
                FailureKind::Busy,
                "the value has just changed, and needs approval: try again",
            ));
        }
        Ok(())
    }

    /// Only full operators see the cloning domains, and the keys that the offline recovery key can decrypt.
    fn restrict_status(&self, state: &State, status: &mut GroupStatus) {
        match self.caller {
            Caller::Operator(..) if self.limit.is_some() => hide_suspensions(status),
            Caller::Operator(..) if self.is_read_only => {}
            Caller::Operator(..)
            | Caller::Local { is_operator: true, .. }
            | Caller::Program(_)
            | Caller::AnyOperator => return,
            Caller::Application(_)
            | Caller::Kmip(_)
            | Caller::Local { .. }
            | Caller::SlotUser
            | Caller::Member(_)
            | Caller::Recovering(_)
            | Caller::Unproven => {
                hide_suspensions(status);
                restrict_to_grants(state, &self.who, status);
            }
        }
        // Revocations name the clients and objects of all partitions.
        if !self.is_read_only || self.limit.is_some() {
            status.absent_machines.clear();
        }
        status.recovery.clear();
        for member in &mut status.members {
            member.domains.clear();
            member.has_private_recovery_key = false;
        }
    }

    /// A read-only operator gets no value of a secret key, a private key or a data object. Neither does one under a rule,
    /// who would need no approval to use it.
    fn restrict_objects(&self, answer: &mut SlotAnswer) {
        if !self.is_read_only && !self.is_guarded {
            return;
        }
        match answer {
            SlotAnswer::Record(record) => remove_value(record),
            SlotAnswer::Records(records) => records.iter_mut().for_each(|(_, record)| remove_value(record)),
            SlotAnswer::Deleted { objects, .. } => {
                objects.iter_mut().for_each(|kept| remove_value(&mut kept.record))
            }
            SlotAnswer::Fingerprints(all) => {
                let revealing = all.iter_mut().filter(|one| matches!(one, KeyFingerprint::ConfirmsGuess(_)));
                revealing.for_each(|one| *one = KeyFingerprint::Absent(NoFingerprint::Withheld));
            }
            SlotAnswer::Done
            | SlotAnswer::Info(_)
            | SlotAnswer::Found { .. }
            | SlotAnswer::Partitions(_)
            | SlotAnswer::Locks(_) => {}
            // A session object is the operator's own, or comes from a call that was approved.
            SlotAnswer::Created(created) if !self.is_read_only => {
                let stored = created.iter_mut().filter(|new| matches!(new.key, KeyRef::Object(_)));
                stored.filter_map(|new| new.record.as_mut()).for_each(remove_value);
            }
            // No request of a read-only operator has these answers.
            SlotAnswer::Ticket(_)
            | SlotAnswer::Created(_)
            | SlotAnswer::Output(_)
            | SlotAnswer::Stream(_)
            | SlotAnswer::SendSealed(_)
            | SlotAnswer::Values(_)
            | SlotAnswer::Resealed(_) => {
                if self.is_read_only {
                    *answer = SlotAnswer::Done;
                }
            }
        }
    }
}

fn hide_suspensions(status: &mut GroupStatus) {
    status.suspended_clients.clear();
    status.suspended_operators.clear();
}

/// Public data objects are included, because applications store secrets in them too.
fn remove_value(record: &mut AttributeRecord) {
    if record.class.is_resident() || record.class == ObjectClass::Data {
        remove_secret_parts(record);
    }
}

/// Counts only the objects of a client's partitions, and shows the PINs of its oldest grant.
fn restrict_to_grants(state: &State, who: &Principal, status: &mut GroupStatus) {
    if state.partitions().iter().all(|(id, _)| state.role_in(who, id).is_some()) {
        return;
    }
    let mut grants = state.partitions().grants().of(who);
    grants.retain(|(id, _)| state.role_in(who, *id).is_some());
    let has_pin = |role| grants.first().is_some_and(|(id, _)| state.pins_in(*id).pin(role).hash.is_some());
    (status.user_pin, status.so_pin) = (has_pin(Role::User), has_pin(Role::SecurityOfficer));

    let granted: BTreeSet<PartitionId> = grants.iter().map(|(id, _)| *id).collect();
    let all: u64 = granted.iter().map(|id| state.partition_usage(*id).objects).sum();
    let is_granted = |object| granted.contains(&state.partitions().placement(object).partition);
    let count = |generation| {
        state.objects().filter(|(id, row)| row.content.generation == generation && is_granted(*id)).count()
            as u64
    };
    status.pending = state.pending_objects().filter(|(id, _)| is_granted(*id)).count() as u64;
    status.objects = all.saturating_sub(status.pending);
    let is_rotating = status.smk.generations.len() > 1;
    for live in &mut status.smk.generations {
        live.objects = if is_rotating { count(live.generation) } else { all };
    }
    for member in &mut status.members {
        // The reason can name the object that the token has failed to import.
        if member.reason != Some(LeaveReason::awaits_ceremony())
            && let Some(LeaveReason::TokenFailed(reason)) = &mut member.reason
        {
            *reason = "operators see the reason".into();
        }
    }
}
