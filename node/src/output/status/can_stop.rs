//! `member can-stop`: whether the group would lose anything while one member is down.

use super::super::{CommandOutput, printable};
use keyraft::operations::status::dependencies::DependencyView;
use keyraft::operations::status::member_row::{MemberRow, member_rows};
use keyraft::operations::status::places::SingleMember;
use keyraft::operations::status::redundancy::Quorum;
use keyraft::operations::status::risks::Risks;
use keyraft::operations::status::{dependent_applications, standing};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{MemberId, VirtualAddress};
use keyraft_protocol::{GroupStatus, MemberHealth};

/// The verdict and its reasons. Only members that the primary has just confirmed as in sync count.
pub fn can_stop(
    member: MemberId,
    status: &GroupStatus,
    reports: &[MemberHealth],
    addresses: &[VirtualAddress],
    risks: &Risks,
) -> CommandOutput {
    let rows = member_rows(status, Some(reports), risks.dependencies.keys, UnixMillis(0));
    let named = rows.iter().find(|row| row.member.member == member).map(MemberRow::display_name);
    let named = named.unwrap_or_else(|| member.to_string());
    let is_confirmed = |id| risks.standing.as_ref().is_some_and(|standing| standing.in_sync.contains(&id));
    let serves = |id| is_confirmed(id) && rows.iter().any(|row| row.member.member == id && row.serves());
    let remaining: Vec<_> =
        rows.iter().filter(|row| row.member.member != member && serves(row.member.member)).collect();

    let mut reasons: Vec<String> = risks.copies.iter().map(|copy| printable(copy)).collect();
    let Some(standing) = &risks.standing else {
        let asked = status.answered_by;
        reasons.push(format!("{asked} runs a release that cannot tell: ask an upgraded member"));
        return verdict(member, &named, 0, &reasons);
    };
    reasons.extend(standing::unconfirmed(status, standing));
    let (voters, needed) =
        (remaining.iter().filter(|row| row.member.voter).count(), Quorum::of(&rows).needed);
    if remaining.is_empty() {
        reasons.push("no other member serves, so no key could be used".into());
    }
    if voters < needed {
        reasons.push(format!("the quorum needs {needed} voters that are in sync, and {voters} would remain"));
    }
    // A start refuses a damaged file, and the repair of another member may need this one's copy.
    let damaged =
        risks.scrubs.iter().filter(|(_, scrub)| scrub.as_ref().is_some_and(|scrub| scrub.unrepaired > 0));
    reasons.extend(
        damaged.map(|(id, _)| format!("{id} has damage that is not repaired yet: see 'keyraft status'")),
    );
    if serves(member) {
        reasons.extend(DependencyView::new(&risks.dependencies, serves).only_served_by(member));
        let singles = SingleMember::find(status, addresses, &risks.places);
        reasons
            .extend(singles.iter().filter(|single| single.member.member == member).map(SingleMember::effect));
        let dependents = risks.dependents.iter().filter(|application| application.member == member);
        reasons
            .extend(dependents.filter_map(|one| dependent_applications::effect(std::slice::from_ref(one))));
    }
    verdict(member, &named, remaining.len(), &reasons)
}

fn verdict(member: MemberId, named: &str, remaining: usize, reasons: &[String]) -> CommandOutput {
    let text = match reasons.is_empty() {
        true => format!("{named} can stop: {remaining} other members are in sync, and keep the quorum"),
        false => format!("{named} cannot stop now:\n  - {}", reasons.join("\n  - ")),
    };
    let (member, can_stop) = (member.to_string(), reasons.is_empty());
    CommandOutput::new(text, CanStop { member, can_stop, reasons: reasons.into() })
}

fields! {
    struct CanStop { member: String, can_stop: bool, reasons: Vec<String> }
}
