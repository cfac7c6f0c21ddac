//! What a member says about its group and itself, for `keyraft status` and for the metrics.
//!
//! A member only reports facts, from its own state and without a quorum. `engine/keyraft/src/group/status` judges
//! them, and explains why the caller does that.

mod coverage; // which members have which objects
mod found_objects; // their kinds and their protection
mod health; // the health of all members, and recent operations
mod open_items; // requests for approval, expiring certificates and overdue key rings

use futures::future::join_all;
use keyraft_core::domain::{HostPort, KeyAlgorithm, LeaveReason, MemberId, Role};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::compat::SEALED_PIN_MARK;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CertificateReport, Dependence, DependentApplication, Expiry, ExpiryKind,
    FailureKind, GroupStatus, MemberStatus, Standing,
};
use keyraft_state::{ClientExpiryKind, State, SyncState};

use super::Diagnostics;
use crate::access::partition_rows;
use crate::backup::backup_status;
use crate::context::calls;
use crate::keyring::{lock_status, may_pass_by_value, smk_status};
use crate::telemetry::OwnStatus;
use crate::transport::{PortKind, pki};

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
            now,
            backup: backup_status(&state),
            clients_newer_than_backup: state.clients_newer_than_backup().len() as u64,
            suspended_rules: state.approvals().rules().suspended.len() as u64,
            open_items: self.open_items(),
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
        let (leader_changes, is_starting) =
            (self.primary.leader_changes(), self.serving.awaits_confirmation());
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
                is_starting,
            }
        })
    }
}

// Whether a primary confirms this member now.

impl Diagnostics {
    /// Asks the primary. This member's own state says only what was true when it last heard of one.
    pub async fn standing(&self) -> Standing {
        let confirmed = self.confirm().await;
        let conflicts = self.conflicts();
        let in_sync = self.cx.state.read(State::in_sync).into_iter().collect();
        let mut diverged = self.cx.other_members();
        diverged.retain(|member| self.cx.consensus.has_diverged(*member));
        Standing { unconfirmed: confirmed.err().map(|failure| failure.message), in_sync, conflicts, diverged }
    }

    fn conflicts(&self) -> Vec<MemberId> {
        match self.cx.consensus.conflict() {
            Some(_) => vec![self.cx.me],
            None => self.cx.members_in_conflict(),
        }
    }

    async fn confirm(&self) -> ApiResult<()> {
        self.processes.check_not_copy()?;
        self.cx.check_own_history()?;
        self.cx.check_upgraded()?;
        self.cx.check_formed()?;
        if mutant::is_on(Mutant::TrustOwnState) {
            return Ok(());
        }
        let patience = self.quorum.quorum_patience(limits::ATTEMPT);
        let mut last =
            ApiError::new(FailureKind::NoQuorum, "no primary answers, or none reaches this member");
        let attempts = async {
            loop {
                match self.quorum.wait_confirmed_index().await {
                    // The others may not be able to take its vote without its help, which they refuse.
                    Ok(_) if self.has_removed_voter() => {
                        last = ApiError::new(
                            FailureKind::NoQuorum,
                            "a removed member still counts for the quorum",
                        );
                    }
                    // A member that can only call out gets the read index too, but no longer helps to form a quorum.
                    Ok(_) if self.cx.has_primary_contact() => return,
                    Ok(_) => {}
                    Err(failure) => last = failure,
                }
                tokio::time::sleep(limits::RETRY_PAUSE).await;
            }
        };
        let confirmed = tokio::time::timeout(patience, attempts).await;
        confirmed.map_err(|_| last)
    }

    fn has_removed_voter(&self) -> bool {
        let members = self.cx.members();
        self.cx.consensus.voters().iter().any(|voter| !members.contains(voter))
    }
}

// The ends of the certificates that others check. Those between members and modules end no access, so they are left out.

impl Diagnostics {
    /// Those of this member's KMIP and HTTP ports.
    pub fn port_certificates(&self) -> CertificateReport {
        let me = self.cx.me;
        CertificateReport {
            now: self.cx.clock.unix(),
            expiries: self.ports.iter().flat_map(|port| port.expiries(me)).collect(),
            problems: self.ports.iter().filter_map(|port| Some((me, port.problem()?))).collect(),
            ports: self.kmip_address().into_iter().collect(),
            newer_than_backup: Vec::new(),
        }
    }

    /// A port that listens on all addresses is reached at the member's advertised host.
    fn kmip_address(&self) -> Option<String> {
        let listen =
            self.ports.iter().map(|port| port.config()).find(|port| port.kind == PortKind::Kmip)?.listen;
        if !listen.ip().is_unspecified() {
            return Some(listen.to_string());
        }
        let advertised =
            self.cx.state.read(|state| state.member(self.cx.me).map(|row| row.info.address.clone()))?;
        Some(HostPort { port: listen.port(), ..HostPort::parse(&advertised)? }.to_string())
    }

    /// Also those of the KMIP CA and of the clients.
    pub fn known_certificates(&self) -> CertificateReport {
        let mut report = self.port_certificates();
        let (authority, clients) = self
            .cx
            .state
            .read(|state| (state.kmip_authority().cloned(), state.clients().expiries(report.now)));
        report.expiries.extend(
            authority.and_then(|ca| pki::kmip::expiry(ExpiryKind::KmipAuthority, &ca.certificate).ok()),
        );
        report.expiries.extend(clients.into_iter().map(|row| {
            let kind = match row.kind {
                ClientExpiryKind::Certificate => ExpiryKind::Client,
                ClientExpiryKind::Overlap => ExpiryKind::Overlap,
                ClientExpiryKind::OverlapUnused => ExpiryKind::OverlapUnused,
            };
            Expiry { kind, name: row.client.to_string(), at: row.at }
        }));
        report
    }

    /// Also those of the other members' ports, the earliest first. It does not wait for members that are out of sync.
    pub async fn certificates(&self) -> CertificateReport {
        let mut others = self.cx.state.read(State::required);
        others.retain(|member| *member != self.cx.me);
        let ask = |member| self.cx.call_member(member, calls::certificates(), limits::HEALTH_REPORT_TIMEOUT);
        let mut all = self.known_certificates();
        for report in join_all(others.into_iter().map(ask)).await.into_iter().flatten() {
            all.expiries.extend(report.expiries);
            all.problems.extend(report.problems);
            all.ports.extend(report.ports);
        }
        all.newer_than_backup = self.cx.state.read(State::clients_newer_than_backup);
        all.expiries.sort_by_key(|expiry| expiry.at);
        all
    }

    /// The applications that could use no other member. A member reports all of its HTTP clients, because it does not
    /// know the ports of the others.
    pub async fn dependent_applications(&self) -> Vec<DependentApplication> {
        let mut all = self.operation_log.dependents_of_all_members().await;
        if all.iter().any(|row| row.why == Dependence::OneHttpPort) {
            let ports = self.certificates().await.expiries;
            let has_other_port =
                |member| ports.iter().any(|port| port.kind.is_http() && port.kind.member() != Some(member));
            let is_alone = self.cx.members().len() == 1;
            all.retain(|row| row.why != Dependence::OneHttpPort || !(is_alone || has_other_port(row.member)));
        }
        all
    }
}
