//! Asks a member for everything that the verdict needs. None of it needs a quorum.

use super::member_state::with_refused_keys;
use super::risks::Risks;
use crate::operations::request;
use crate::operations::requests::{
    SendLimited, request_if_allowed, request_if_supported, request_within, try_join,
};
use keyraft_client::domain::{CeremonyPurpose, Places, VirtualAddress};
use keyraft_client::limits;
use keyraft_client::objects::SendRequest;
use keyraft_client::protocol::{ApiError, Dependencies, GroupStatus, LockStatus, MemberHealth, typed};

/// What a member has answered.
pub struct Answers {
    pub group: GroupStatus,
    /// None if the caller is no operator.
    pub reports: Option<Vec<MemberHealth>>,
    pub addresses: Vec<VirtualAddress>,
    pub risks: Risks,
}

/// Completes the status that the member has just sent.
pub async fn gather(client: &impl SendLimited, group: GroupStatus) -> Result<Answers, ApiError> {
    // At the same time, because each waits for silent members.
    let (reports, risks) =
        try_join(request_if_allowed(client, &group, typed::health_reports()), risks(client, &group)).await?;
    let group = with_refused_keys(group, reports.as_deref().unwrap_or_default());
    let addresses = if reports.is_some() { request(client, typed::addresses()).await? } else { Vec::new() };
    Ok(Answers { group, reports, addresses, risks })
}

/// Without what this caller has no permission for, or what a release is too old for.
pub async fn risks(client: &impl SendLimited, group: &GroupStatus) -> Result<Risks, ApiError> {
    let copies = async {
        let (is_copy, copies) =
            request_if_allowed(client, group, typed::copies()).await.map_err(Err)?.unwrap_or_default();
        // A copy refuses the other requests, which would be repeated until their deadline.
        if is_copy {
            return Err(Ok(Risks { is_copy, copies, ..Risks::default() }));
        }
        // An upgrade is when this is needed most, so the group's level does not matter.
        let standing = request_if_supported(client, typed::standing()).await.map_err(Err)?;
        // All other findings of such a member are about a history that is not the group's.
        if standing.as_ref().is_some_and(|standing| standing.conflicts.contains(&group.answered_by)) {
            return Err(Ok(Risks { standing, copies, ..Risks::default() }));
        }
        Ok((copies, standing))
    };
    // Their errors wait for the answer about copies, which may explain them.
    let dependents = async { Ok(request_if_allowed(client, group, typed::dependent_applications()).await) };
    // One after the other, because a command has five connections.
    let in_turn = async { Ok((places(client, group).await, dependencies(client, group).await)) };
    let ((copies, standing), (dependents, (places, dependencies))) =
        match try_join(copies, try_join(dependents, in_turn)).await {
            Ok(all) => all,
            Err(result) => return result,
        };
    // Every application depends on the only member.
    let dependents = dependents?.filter(|_| group.members.len() > 1).unwrap_or_default();
    let backup = request_if_allowed(client, group, typed::backup_status()).await?;
    let certificates = request_if_allowed(client, group, typed::certificates());
    // They only explain other findings, so any error leaves them out. The group's feature level does not matter, because
    // a new member that reaches nobody does not know it.
    let failed_lookups = async { Ok(request_within(client, limits::ATTEMPT, typed::failed_lookups()).await) };
    // During an upgrade, the member answers for itself if its own release can.
    let scrubs = request_if_supported(client, typed::scrub_status());
    let ((certificates, lock), (failed_lookups, scrubs)) =
        try_join(try_join(certificates, lock_status(client, group)), try_join(failed_lookups, scrubs))
            .await?;
    Ok(Risks {
        scrubs: scrubs.unwrap_or_default(),
        places: places?,
        backup,
        approval_rules: request_if_allowed(client, group, typed::approval_rules()).await?.unwrap_or_default(),
        lock,
        failed_lookups: failed_lookups.unwrap_or_default(),
        certificates,
        dependencies: dependencies?,
        dependents,
        copies,
        is_copy: false,
        standing,
    })
}

/// What depends on some of the members. Empty if this caller has no permission, or the member runs an older release.
pub async fn dependencies(client: &impl SendRequest, group: &GroupStatus) -> Result<Dependencies, ApiError> {
    Ok(request_if_allowed(client, group, typed::dependencies()).await?.unwrap_or_default())
}

/// The state of a locked group. None for an ordinary one, and as for [`request_if_allowed`].
pub async fn lock_status(
    client: &impl SendRequest,
    group: &GroupStatus,
) -> Result<Option<LockStatus>, ApiError> {
    let lock = request_if_allowed(client, group, typed::lock_status()).await?.flatten();
    // An ordinary group also holds a ceremony to receive a key from a locked one.
    Ok(lock.filter(|lock| {
        lock.smk.is_some() || lock.ceremony.as_ref().is_some_and(|it| it.purpose == CeremonyPurpose::Lock)
    }))
}

/// The places of the members. Empty if this caller does not have the permission.
pub async fn places(client: &impl SendRequest, group: &GroupStatus) -> Result<Places, ApiError> {
    Ok(request_if_allowed(client, group, typed::places()).await?.unwrap_or_default())
}
