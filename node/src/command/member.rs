//! `member remove` and `member forget`, which leave and drop vacant places.

use super::dependencies::warn_if_last;
use super::force_quorum::confirm;
use super::member_lookup::find_member;
use crate::cli::MemberName;
use crate::confirmation;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput, SingleMember};
use keyraft_core::domain::{FeatureLevel, ManagementChange, MemberId, Place, Places};
use keyraft_protocol::{ClientRequest, ExpiryKind, GroupStatus, typed};
use std::io::stdin;

/// `member remove`.
pub(super) async fn remove_member(
    client: Requests<'_>,
    member: &MemberName,
    should_ask: bool,
) -> Result<CommandOutput, CommandError> {
    let member = find_member(client, member).await?;
    let mut rest = client.status().await?;
    let name = rest.members.iter().find(|row| row.member == member).map(|row| row.name.clone());
    let mut warnings = warn_if_last(client, &rest, member).await;
    if should_ask && !warnings.is_empty() {
        eprintln!("If you continue, {member} is removed from group {}.", rest.group);
        confirm(&rest.group.to_string(), stdin().lock())?;
    } else if let Some(name) = name.as_ref().filter(|_| should_ask) {
        confirmation::confirm(&format!(
            "This removes {member} ('{name}'). It can return only as a new member."
        ))?;
    }
    // Asked before the removal, because this member may be the removed one.
    let mut places = client.places(&rest).await?;
    let kmip_warning = kmip_warning(client, &rest, member).await?;
    let has_locked_smk = client.lock_status(&rest).await?.is_some_and(|lock| lock.smk.is_some());
    rest.members.retain(|row| row.member != member);
    let mut addresses = client.request(typed::addresses()).await?;
    addresses.iter_mut().for_each(|address| address.order.retain(|listed| *listed != member));
    client.change(ClientRequest::RemoveMember(member)).await?;

    let mut view = CommandOutput::done(format!(
        "{member} is removed permanently. The SMK is being rotated: see 'keyraft smk show'"
    ));
    warnings.extend(output::domain_warnings(&rest));
    warnings.extend(kmip_warning);
    warnings.extend(has_locked_smk.then(|| {
        format!(
            "the token of {member} keeps the locked SMK that it has, so a ceremony is due: run '{}'",
            output::ROTATE_COMMAND
        )
    }));
    let left = places.of(member);
    if let Some(name) = name.filter(|_| rest.feature_level >= FeatureLevel::THIRD) {
        places.vacate(member, &name);
        places.former.retain(|(former, _)| *former == member);
        view = view.with_vacancies(&places, |_| true);
    } else if !left.is_empty() {
        warnings.push(format!(
            "below feature level {}, the places of {member} are not kept. Give them to its replacement yourself: {}",
            FeatureLevel::THIRD,
            Place::list(&left)
        ));
    }
    warnings.extend(SingleMember::find(&rest, &addresses, &places).iter().map(SingleMember::warning));
    Ok(view.with_warnings(&warnings))
}

/// Says what a removal does not take from a member, if the group serves KMIP.
async fn kmip_warning(
    client: Requests<'_>,
    group: &GroupStatus,
    member: MemberId,
) -> Result<Option<String>, CommandError> {
    let report = client.request_if_allowed(group, typed::certificates()).await?;
    let kinds = || report.iter().flat_map(|report| &report.expiries).map(|row| row.kind);
    // A member that is down reports no port, so those of the others count too.
    let mut remedies = Vec::new();
    if kinds().any(|kind| matches!(kind, ExpiryKind::KmipPort(_))) {
        remedies.push("replace the KMIP CA with 'keyraft kmip-ca create'");
    }
    if kinds().any(|kind| matches!(kind, ExpiryKind::KmipOwn(_))) {
        remedies.push("revoke its kmip_certificate if it has one");
    }
    let risk = format!("KMIP clients keep working, and would still trust {member}");
    let advice = remedies.join(", and ");
    Ok((!remedies.is_empty()).then(|| format!("{risk}. If it may be in the wrong hands, {advice}")))
}

/// `member forget`.
pub(super) async fn forget_member(
    client: Requests<'_>,
    member: &MemberName,
) -> Result<CommandOutput, CommandError> {
    let places = vacant_places(client).await?;
    let (former, text) = match member {
        MemberName::Id(id) => (Some(*id).filter(|id| places.is_former(*id)), id.to_string()),
        MemberName::Name(name) => (places.former_named(name), format!("'{name}'")),
    };
    let former = former.ok_or_else(|| {
        let what = format!("there is no former member {text} with a vacant place");
        CommandError::new(Exit::NotFound, what, "'keyraft status' shows the vacant places")
    })?;
    client.objects()?.manage(ManagementChange::ForgetMember(former)).await?;
    Ok(CommandOutput::done(format!(
        "the vacant places of {text} were dropped: {}",
        Place::list(&places.of(former))
    )))
}

/// The places, if the group's level has vacant ones.
pub(super) async fn vacant_places(client: Requests<'_>) -> Result<Places, CommandError> {
    let group = client.status().await?;
    if group.feature_level < FeatureLevel::THIRD {
        return Ok(Places::default());
    }
    client.places(&group).await
}
