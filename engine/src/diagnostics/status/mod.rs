//! What a member says about its group and itself, for `keyraft status` and for the metrics.
//!
//! A member only reports facts, from its own state and without a quorum. `engine/keyraft/src/operations/status` judges
//! them, and explains why the caller does that.

mod certificates; // when certificates expire
mod coverage; // which members have which objects
mod health; // the health of all members, and recent operations
mod standing; // whether a primary confirms this member

use super::Diagnostics;
use crate::access::partition_rows;
use crate::backup::backup_status;
use crate::keyring::{lock_status, may_pass_by_value, smk_status};
use crate::telemetry::OwnStatus;
use keyraft_core::domain::{KeyAlgorithm, LeaveReason, Role};
use keyraft_core::limits;
use keyraft_protocol::compat::SEALED_PIN_MARK;
use keyraft_protocol::{Answer, GroupStatus, MemberStatus};
use keyraft_state::{State, SyncState};

impl Diagnostics {
    pub fn status(&self) -> Answer {
        Answer::Status(Box::new(self.group_status()))
    }

    /// The answers that this member gives to `status` for itself.
    pub fn own_status(&self) -> OwnStatus {
        let (state, now) = (self.cx.state.read(State::clone), self.cx.clock.unix());
        let (token_queue, token_calls) = self.token.load();
        OwnStatus {
            group: self.group_status(),
            health: self.health_report(),
            conflicts: self.conflicts(),
            scrub: self.scrubber.status(),
            backup: backup_status(&state).as_of(now),
            lock: lock_status(&state, now).unwrap_or_default(),
            expiries: self.known_certificates().expiries,
            partitions: partition_rows(self.cx.group, &state),
            leads_a_quorum: self.cx.consensus.current_leadership().is_me && self.cx.has_primary_contact(),
            evicted_keys: state.deleted().evicted_keys(),
            token_queue: token_queue as u64,
            token_calls,
        }
    }

    fn group_status(&self) -> GroupStatus {
        let leadership = self.cx.consensus.current_leadership();
        let is_refused = self.processes.check_not_copy().and_then(|()| self.cx.check_own_history()).is_err();
        let voters = self.cx.consensus.voters();
        let last_reports = self.primary.last_reports();
        let leader_changes = self.primary.leader_changes();
        self.update_known_members();
        let removed = self.removed.last(limits::REMOVED_MEMBERS_MAX, |_| true);
        self.cx.state.read(|state| {
            // Nobody misses a rare curve that no member has.
            let is_held =
                |kind| state.members().any(|(_, row)| row.info.profile.supports(kind, true).is_ok());
            let kinds = KeyAlgorithm::supported().filter(|kind| !kind.is_optional_curve() || is_held(*kind));
            let kinds: Vec<_> = kinds.map(|kind| (kind, may_pass_by_value(state, kind))).collect();
            let members = state
                .members()
                .map(|(member, row)| MemberStatus {
                    member,
                    name: row.info.name.clone(),
                    address: row.info.address.clone(),
                    domains: row.info.domains.clone(),
                    voter: voters.contains(&member),
                    in_sync: row.sync_state == SyncState::InSync,
                    reason: match &row.sync_state {
                        SyncState::OutOfSync(reason @ Some(LeaveReason::TokenFailed(_))) => reason.clone(),
                        SyncState::InSync => None,
                        // Whatever the log has recorded, waiting does not bring it back.
                        _ if state.lacks_locked_smk(member) => Some(LeaveReason::awaits_ceremony()),
                        SyncState::OutOfSync(reason) => reason.clone(),
                        _ => None,
                    },
                    reached: if member == self.cx.me {
                        Some(self.progress.reached())
                    } else {
                        last_reports.get(&member).map(|(_, reached)| *reached)
                    },
                    token: {
                        let id = &row.info.profile.identity;
                        let mode = if row.info.profile.fips { ", FIPS mode" } else { "" };
                        format!("{} {} ({}){mode}", id.manufacturer, id.model, id.label)
                    },
                    cannot: kinds
                        .iter()
                        .filter(|(kind, _)| !row.info.profile.has_not_announced(*kind))
                        .filter_map(|(kind, by_value)| {
                            Some((*kind, row.info.profile.supports(*kind, *by_value).err()?))
                        })
                        .collect(),
                    serving_role: self.serving.current_role(state, member, row),
                    awaits_operator: row.awaits_operator(&state.options()),
                    priority: row.priority,
                    weight: state.access().weight(member),
                    release: row.info.release,
                    has_sealed_pin: row.info.profile.identity.model.ends_with(SEALED_PIN_MARK),
                    has_private_recovery_key: !state.exposed_recovery_keys(member).is_empty(),
                })
                .collect();
            let active = state.active_count();
            let all = state.object_count();
            GroupStatus {
                answered_by: self.cx.me,
                group: self.cx.group,
                epoch: self.cx.epoch,
                label: state.group().map(|g| g.label.clone()).unwrap_or_default(),
                primary: leadership.leader.filter(|_| !is_refused),
                term: leadership.term,
                applied: state.applied(),
                objects: active as u64,
                pending: (all - active) as u64,
                options: state.options(),
                members,
                user_pin: state.pins().pin(Role::User).hash.is_some(),
                so_pin: state.pins().pin(Role::SecurityOfficer).hash.is_some(),
                recovery: state
                    .smks()
                    .flat_map(|smk| smk.recovery.iter().map(|copy| (smk.generation, copy.clone())))
                    .collect(),
                smk: smk_status(state),
                leader_changes,
                removed,
                feature_level: state.feature_level(),
                has_newer_values: state.has_values_newer_than_backup(),
                absent_machines: state.absent_machines(),
                suspended_clients: self.suspended_clients(state),
                suspended_operators: state.suspended_operators().cloned().collect(),
                other_epochs: self.other_epochs(),
                is_from_removed_member: state.has_removed(self.cx.me),
            }
        })
    }
}
