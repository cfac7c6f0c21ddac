//! What each kind of client sees of the status and of objects. Pure.

#![deny(clippy::wildcard_enum_match_arm)]

use keyraft_core::domain::{
    AttributeRecord, AttributeValue, KeyFingerprint, LeaveReason, NoFingerprint, ObjectClass, PartitionId,
    Principal, Role,
};
use keyraft_protocol::{GroupStatus, Sender, SlotAnswer};
use keyraft_state::State;
use std::collections::BTreeSet;
use zeroize::Zeroize;

/// The client that gets an answer.
#[derive(Clone, Copy)]
pub(super) struct AnswerView<'a> {
    pub sender: Sender,
    pub who: &'a Principal,
}

impl AnswerView<'_> {
    /// Only full operators see the cloning domains, and the keys that the offline recovery key can decrypt.
    pub fn restrict_status(self, state: &State, status: &mut GroupStatus) {
        match self.sender {
            Sender::LocalOperator | Sender::Operator => return,
            Sender::ReadOnlyOperator => {}
            Sender::Application | Sender::SocketUser => restrict_to_grants(state, self.who, status),
        }
        status.recovery.clear();
        status.members.iter_mut().for_each(|member| member.domains.clear());
    }

    /// A read-only operator gets no value of a secret key, a private key or a data object.
    pub fn restrict_objects(self, answer: &mut SlotAnswer) {
        if self.sender != Sender::ReadOnlyOperator {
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
            // None of its requests has these answers.
            SlotAnswer::Ticket(_)
            | SlotAnswer::Created(_)
            | SlotAnswer::Output(_)
            | SlotAnswer::Stream(_)
            | SlotAnswer::SendSealed(_)
            | SlotAnswer::Resealed(_) => *answer = SlotAnswer::Done,
        }
    }
}

/// Public data objects are included, because applications store secrets in them too.
fn remove_value(record: &mut AttributeRecord) {
    if record.class.is_resident() || record.class == ObjectClass::Data {
        record.attributes.retain(|attribute, value| {
            if let (true, AttributeValue::Bytes(bytes)) = (attribute.is_secret_part(), value) {
                bytes.zeroize();
            }
            !attribute.is_secret_part()
        });
    }
}

/// Counts only the objects of a client's partitions, and shows the PINs of its oldest grant.
fn restrict_to_grants(state: &State, who: &Principal, status: &mut GroupStatus) {
    if state.partitions().all(|(id, _)| state.role_in(who, id).is_some()) {
        return;
    }
    let mut grants = state.grants().of(who);
    grants.retain(|(id, _)| state.role_in(who, *id).is_some());
    let has_pin = |role| grants.first().is_some_and(|(id, _)| state.pins_in(*id).pin(role).hash.is_some());
    (status.user_pin, status.so_pin) = (has_pin(Role::User), has_pin(Role::SecurityOfficer));

    let granted: BTreeSet<PartitionId> = grants.iter().map(|(id, _)| *id).collect();
    let all: u64 = granted.iter().map(|id| state.partition_usage(*id).objects).sum();
    let is_granted = |object| granted.contains(&state.placement(object).partition);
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
