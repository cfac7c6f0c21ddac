//! The fields of `status --json` that the member's own state has.

use super::super::{list_options, smk};
use data_encoding::BASE64;
use keyraft::operations::status::member_row::MemberRow;
use keyraft::operations::status::redundancy::{Quorum, serving};
use keyraft_core::domain::{AbsentMachine, Generation, RecoveryCopy};
use keyraft_protocol::GroupStatus;
use serde_json::Value;

fields! {
    /// The keys that the offline recovery key can decrypt, in base64: RSA-OAEP with SHA-1 for hash and MGF,
    /// without a label.
    pub(super) struct RecoveryCopyFields(generation: &Generation, copy: &RecoveryCopy) {
        generation: u32 = generation.0,
        recipient: String = BASE64.encode(&copy.recipient),
        smk: String = BASE64.encode(&copy.smk),
        envelope_key: String = BASE64.encode(&copy.envelope_key),
    }
    pub(super) struct AbsentMachineFields(machine: &AbsentMachine) {
        member: String = machine.member.to_string(),
        name: String = machine.name.clone(),
        removed: bool = machine.is_removed,
        lacks: Vec<String> = machine.lacks.iter().map(ToString::to_string).collect(),
    }
    pub(super) struct GroupFields(status: &GroupStatus, rows: &[MemberRow]) {
        voters_to_spare: usize = Quorum::of(rows).expendable_voters(),
        members_serving: usize = serving(rows),
        leader_changes: u32 = status.leader_changes,
        answered_by: String = status.answered_by.to_string(),
        group: String = status.group.to_string(),
        epoch: u32 = status.epoch.0,
        feature_level: u16 = status.feature_level.0,
        label: String = status.label.clone(),
        primary: Option<String> = status.primary.map(|m| m.to_string()),
        term: u64 = status.term,
        applied: u64 = status.applied.0,
        objects: u64 = status.objects,
        pending_changes: u64 = status.pending,
        user_pin: bool = status.user_pin,
        so_pin: bool = status.so_pin,
        options: Value = list_options(status).json,
        recovery: Vec<RecoveryCopyFields> =
            status.recovery.iter().map(|(at, copy)| RecoveryCopyFields::new(at, copy)).collect(),
        smk: Value = smk(&status.smk).json,
        absent_machines: Vec<AbsentMachineFields> = status.absent_machines.iter().map(AbsentMachineFields::new).collect(),
    }
}
