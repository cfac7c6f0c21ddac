//! What the removal of a member costs, and what it leaves to do.

use crate::access::finality;
use crate::calls::Requests;
use crate::group::status::{DependencyView, Quorum, ROTATE_COMMAND, SingleMember, member_rows};
use keyraft_client::clock::{Clock, UnixMillis};
use keyraft_client::domain::{Feature, LogIndex, MemberId, Name, Places};
use keyraft_client::protocol::{
    ApiError, AuditAnswer, AuditRequest, ClientRequest, ExpiryKind, GroupStatus, MemberHealth, typed,
};
use std::time::Duration;

/// How long a removal waits for the member's audit log.
#[derive(Clone, Copy)]
pub enum Urgency {
    /// The member may be in the wrong hands, and must not be able to put its removal off by sending slowly.
    Urgent,
    /// Nothing is lost by waiting.
    Planned,
}

const HAND_OVER_URGENT_MAX: Duration = Duration::from_secs(20);
const HAND_OVER_CONFIRMATION_MAX: Duration = Duration::from_secs(5);
const HAND_OVER_PLANNED_MAX: Duration = Duration::from_secs(600);

impl Requests<'_> {
    /// The keys and mechanisms that only this member has, one sentence each. A last sentence names the other members that
    /// may lack keys, because they have not said which they hold.
    pub async fn lost_with(self, group: &GroupStatus, member: MemberId) -> Result<Vec<String>, ApiError> {
        let mut dependencies = self.dependencies(group).await?;
        dependencies.silent.retain(|silent| *silent != member);
        let view = DependencyView::new(&dependencies, |_| true);
        Ok(view.lost_with(member).into_iter().chain(view.uncertainty()).collect())
    }

    /// Why the other voters would be no quorum after the removal of this member. None if they would.
    pub async fn quorum_lost_with(
        self,
        group: &GroupStatus,
        member: MemberId,
    ) -> Result<Option<String>, ApiError> {
        Ok(quorum_lost(group, &self.request(typed::health_reports()).await?, member))
    }

    /// Removes a member of this group. The caller has decided about what is [lost with it](Self::lost_with).
    pub async fn remove_member(
        self,
        mut group: GroupStatus,
        member: MemberId,
        urgency: Urgency,
    ) -> Result<Removed, ApiError> {
        let name = group.members.iter().find(|row| row.member == member).map(|row| row.name.clone());
        // Asked before the removal, because this member may be the removed one.
        let mut places = self.places(&group).await?;
        let port_warning = self.port_warning(&group, member).await?;
        let has_locked_smk = self.lock_status(&group).await?.is_some_and(|lock| lock.smk.is_some());
        let reports = self.request(typed::health_reports()).await?;
        let has_join_secret =
            reports.iter().flat_map(|row| &row.report).any(|report| report.join_secret.is_some());
        let is_cut_off = member == group.answered_by || quorum_lost(&group, &reports, member).is_some();
        let lacking = (is_cut_off || !group.supports(Feature::Finality))
            .then(|| finality::lacking_by_status(&group, &reports));
        let answers = reports.iter().any(|row| row.member == member && row.report.is_some());
        let can_hand_over = answers && group.supports(Feature::FormerAuditLogs);
        let limit = match urgency {
            Urgency::Urgent => HAND_OVER_URGENT_MAX,
            Urgency::Planned => HAND_OVER_PLANNED_MAX,
        };
        let mut handed = match can_hand_over {
            true => self.hand_over_audit_log(member, limit).await,
            false if answers => Err("not all members run this release".into()),
            false => Err("it does not answer".into()),
        };
        group.members.retain(|row| row.member != member);
        let mut addresses = self.request(typed::addresses()).await?;
        addresses.iter_mut().for_each(|address| address.order.retain(|listed| *listed != member));
        let clients = match &name {
            Some(_) if group.supports(Feature::ClientOrigins) => {
                self.clients_of_machine(&group, member).await?
            }
            // During an upgrade, the group does not end them by itself.
            Some(name) if group.primary != Some(member) => {
                self.request_if_allowed(&group, typed::check_removal(member)).await?;
                self.remove_unrecorded_clients(&group, name).await?
            }
            _ => Vec::new(),
        };
        self.change(ClientRequest::RemoveMember(member)).await?;

        if can_hand_over {
            handed =
                self.confirm_hand_over(member, group.answered_by).await.or_else(|why| handed.and(Err(why)));
        }

        let mut warnings = group.domain_warnings();
        warnings.extend(handed.err().map(|why| {
            format!(
                "{member} has not handed its audit log to the group: {why}. Without that log, 'keyraft audit find' \
                 misses the signatures that {member} has recorded. Keep its directory 'audit', or an earlier output of \
                 'keyraft audit export --all', for the option --copy"
            )
        }));
        warnings.extend(port_warning);
        warnings.extend(has_join_secret.then(|| {
            format!("{member} can join again with the join secret. If it may be in the wrong hands, replace that secret")
        }));
        warnings.extend(has_locked_smk.then(|| {
            format!("the token of {member} keeps the locked SMK that it has, so a ceremony is due: run '{ROTATE_COMMAND}'")
        }));
        let mut vacated = Places::default();
        if let Some(name) = name {
            places.vacate(member, &name);
            places.former.retain(|(former, _)| *former == member);
            vacated = places.clone();
        }
        warnings.extend(SingleMember::find(&group, &addresses, &places).iter().map(SingleMember::warning));
        Ok(Removed { warnings, vacated, clients, lacking, member })
    }

    /// Lets the primary copy a member's audit log. The error says why it has not.
    async fn hand_over_audit_log(self, member: MemberId, limit: Duration) -> Result<(), String> {
        // A slow member must not use up the time of its removal.
        self.member.end_shared_timeout();
        let end = Clock.now() + limit;
        while let Some(left) = end.checked_duration_since(Clock.now()).filter(|left| !left.is_zero()) {
            let answer = self.within(left).request(typed::audit(AuditRequest::HandOver(member))).await;
            match answer.map_err(|error| format!("the primary has not confirmed it: {error}"))? {
                AuditAnswer::HandedOver => return Ok(()),
                AuditAnswer::Unavailable(why) => return Err(why),
                AuditAnswer::Unfinished => {}
                _ => return Err(ApiError::unexpected_answer().to_string()),
            }
        }
        Err(format!("it was not copied within {} s", limit.as_secs()))
    }

    /// The same after the removal. A caller that has lost its member can only ask that one.
    async fn confirm_hand_over(self, member: MemberId, answered_by: MemberId) -> Result<(), String> {
        if member == answered_by {
            let own =
                self.within(HAND_OVER_CONFIRMATION_MAX).request(typed::audit(AuditRequest::Former(member)));
            if matches!(own.await, Ok(AuditAnswer::Former(former)) if former.is_taken) {
                return Ok(());
            }
        }
        self.hand_over_audit_log(member, HAND_OVER_CONFIRMATION_MAX).await
    }

    /// Says what a removal does not take from a member, if the group serves KMIP or HTTP.
    async fn port_warning(self, group: &GroupStatus, member: MemberId) -> Result<Option<String>, ApiError> {
        let report = self.request_if_allowed(group, typed::certificates()).await?;
        let kinds = || report.iter().flat_map(|report| &report.expiries).map(|row| row.kind);
        // A member that is down reports no port, so those of the others count too.
        let mut remedies = Vec::new();
        if kinds().any(|kind| matches!(kind, ExpiryKind::KmipPort(_) | ExpiryKind::HttpPort(_))) {
            remedies.push("replace the KMIP CA with 'keyraft kmip-ca create'");
        }
        if kinds().any(|kind| matches!(kind, ExpiryKind::KmipOwn(_))) {
            remedies.push("revoke its kmip_certificate if it has one");
        }
        if kinds().any(|kind| matches!(kind, ExpiryKind::HttpOwn(_))) {
            remedies.push("revoke its http_certificate if it has one");
        }
        let clients = if kinds().any(ExpiryKind::is_http) { "HTTP and KMIP" } else { "KMIP" };
        let risk = format!("{clients} clients keep working, and would still trust {member}");
        let advice = remedies.join(", and ");
        Ok((!remedies.is_empty()).then(|| format!("{risk}. If it may be in the wrong hands, {advice}")))
    }
}

fn quorum_lost(group: &GroupStatus, reports: &[MemberHealth], member: MemberId) -> Option<String> {
    let mut rows = member_rows(group, Some(reports), 0, UnixMillis(0));
    rows.retain(|row| row.member.member != member);
    Quorum::of(&rows).missing_reason(group).map(|why| format!("the group would have no quorum: {why}"))
}

/// What a removal leaves to do.
pub struct Removed {
    pub warnings: Vec<String>,
    /// The places that are kept for a member with the same name.
    pub vacated: Places,
    /// The clients of its machine, which have ended with it.
    pub clients: Vec<Name>,
    /// Some if the group cannot be asked: the caller has lost its member, the group has lost its quorum, or its feature
    /// level records no finality. Then these are the members that may lack the removal.
    lacking: Option<Vec<(MemberId, String)>>,
    member: MemberId,
}

impl Removed {
    /// Succeeds if the removal is final.
    pub async fn confirm(&self, client: Requests<'_>) -> Result<(), ApiError> {
        match &self.lacking {
            Some(lacking) => finality::check_none(lacking.clone()),
            None => client.confirm_after(LogIndex(0)).await,
        }
    }

    /// Takes the operator's word that the machine is off. True if the group can record it, which the caller then does.
    pub fn accept_statement(&mut self) -> bool {
        self.lacking.iter_mut().for_each(|lacking| lacking.retain(|(member, _)| *member != self.member));
        self.lacking.is_none()
    }
}

/// The id of the last removed member with this name, unless a member has it now.
pub fn removed_named(group: &GroupStatus, name: &str) -> Option<MemberId> {
    last_removed_named(group, name).filter(|_| group.members.iter().all(|row| row.name != name))
}

/// The id of the last removed member with this name.
pub fn last_removed_named(group: &GroupStatus, name: &str) -> Option<MemberId> {
    let machines = group.absent_machines.iter().filter(|it| it.is_removed).map(|it| (it.member, &it.name));
    let all = machines.chain(group.removed.iter().map(|row| (row.member, &row.name)));
    all.filter(|(_, known)| *known == name).map(|(member, _)| member).max()
}
