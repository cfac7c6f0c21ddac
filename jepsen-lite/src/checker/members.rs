//! How members behave: their elections, their recovery, their exits, their addresses and the host configuration.

use super::analysis::{Analysis, Finding};
use crate::history::{ActiveFault, Event, Status, events};
use crate::nemesis::Fault;
use std::collections::BTreeMap;

/// The maximum increase of the term by an isolated member. Messages that were in transit when it was isolated may still
/// arrive.
const TERM_INCREASE_MAX: u64 = 2;

/// All members that report a primary for the same term report the same one.
pub fn one_primary(run: &Analysis<'_>) -> Finding {
    let (mut primaries, mut complaints, mut count) = (BTreeMap::new(), Vec::new(), 0);
    for (at, status) in events!(run.history, Event::Status(status) => status) {
        let Status { member, term, primary: Some(primary), .. } = *status else { continue };
        count += 1;
        let (first, reporter) = *primaries.entry(term).or_insert((primary, member));
        if first != primary {
            complaints.push(format!(
                "term {term} has primary {first} for member {reporter} and {primary} for member {member}, {}",
                run.at(at)
            ));
        }
    }
    Finding::requiring("one primary per term", count, "observations of the primary", complaints)
        .with(&[("terms", primaries.len())])
}

/// A member starts an election only if a majority would vote for it. So an isolated member does not increase the term, and
/// does not depose the primary when it is back.
pub fn isolated_elections(run: &Analysis<'_>) -> Finding {
    let is_isolated = |faults: &[&ActiveFault], member: usize| {
        (0..run.group.config.members).filter(|other| *other != member).all(|other| {
            faults.iter().any(|one| {
                let silences = matches!(one.fault, Fault::Kill | Fault::Pause | Fault::Power | Fault::Move);
                silences && one.members.contains(&other) || one.cut.contains(&(other, member))
            })
        })
    };
    // For each isolated member, the first and the highest term that it has reported since.
    let (mut faults, mut terms) = (Vec::new(), BTreeMap::new());
    let (mut complaints, mut observations, mut highest_increase) = (Vec::new(), 0, 0);
    for (at, (_, event)) in run.history.0.iter().enumerate() {
        match *event {
            Event::FaultBegin(ref fault) => faults.push(fault),
            // If two faults of the same kind are active, it is unknown which one ends, so neither is considered.
            Event::FaultEnd { fault, .. } => {
                faults.retain(|one| one.fault != fault);
                terms.retain(|member, _| is_isolated(&faults, *member));
            }
            Event::Status(Status { member, term, .. }) if is_isolated(&faults, member) => {
                observations += 1;
                let (first, highest): &mut (u64, u64) = terms.entry(member).or_insert((term, term));
                let (increase, is_new) = (term.saturating_sub(*first), term > *highest);
                *highest = term.max(*highest);
                highest_increase = increase.max(highest_increase);
                if increase > TERM_INCREASE_MAX && is_new {
                    complaints.push(format!(
                        "member {member} is isolated, and goes from term {first} to {term}: {}",
                        run.at(at)
                    ));
                }
            }
            _ => {}
        }
    }
    Finding::new(
        "no elections by isolated members",
        observations,
        "observations of isolated members",
        complaints,
    )
    .with(&[("highest-rise", highest_increase as usize)])
}

/// After every heal, all members are in sync again within the time limit.
pub fn recovery(run: &Analysis<'_>) -> Finding {
    let recoveries =
        BTreeMap::from_iter(events!(run.history, Event::Recovery { took, .. } => took.as_millis() as usize));
    let failures = events!(run.history, Event::Recovery { failure: Some(why), .. } => why);
    let mut complaints = Vec::from_iter(
        failures.map(|(at, why)| format!("the group has not recovered at {}: {why}", run.at(at))),
    );
    if events!(run.history, Event::FaultBegin(_) => ())
        .any(|(at, ())| recoveries.range(at..).next().is_none())
    {
        complaints.push("the run did not wait for the group to recover after the last fault".into());
    }
    Finding::requiring("recovered in time", recoveries.len(), "heals", complaints)
        .with(&[("longest-ms", recoveries.values().copied().max().unwrap_or(0))])
}

/// A member's process exits by itself only if its disk or token leaves no alternative.
pub fn exits(run: &Analysis<'_>) -> Finding {
    let unexcused = events!(run.history, Event::Exit { member, why, excused: false } => (member, why));
    let complaints = unexcused.map(|(at, (member, why))| {
        format!("{}: the process of member {member} exited by itself: {why}", run.at(at))
    });
    let count = events!(run.history, Event::Exit { .. } => ()).count();
    Finding::new("processes", count, "that exited by themselves", complaints.collect())
}

/// Two machines never answer for a virtual address at the same time.
pub fn one_holder(run: &Analysis<'_>) -> Finding {
    let (mut complaints, mut last_holders, mut changes, mut moves) = (Vec::new(), BTreeMap::new(), 0, 0);
    for (at, (address, holders)) in
        events!(run.history, Event::AddressHolders { address, members } => (address, members))
    {
        changes += 1;
        match holders[..] {
            [] => {}
            [holder] => {
                moves += usize::from(last_holders.insert(address, holder).is_some_and(|last| last != holder))
            }
            _ => complaints.push(format!("members {holders:?} hold {address} at {}", run.at(at))),
        }
    }
    Finding::requiring("one holder per address", changes, "changes of holders", complaints)
        .with(&[("moves", moves)])
}

/// An application never returns to an older host configuration, and follows the newest one at the end.
pub fn host_configs(run: &Analysis<'_>) -> Finding {
    let changes = Vec::from_iter(events!(run.history, Event::HostConfigChanged(revision) => *revision));
    let newest = changes.iter().map(|(_, revision)| *revision).max().unwrap_or(0);
    let (mut complaints, mut revisions, mut followed) = (Vec::new(), BTreeMap::new(), 0);
    for (at, (client, revision)) in
        events!(run.history, Event::HostConfigFollowed { client, revision } => (client, *revision))
    {
        let before = revisions.insert(client, revision).unwrap_or(0);
        followed += usize::from(revision > before);
        if revision < before {
            complaints.push(format!(
                "client {client} goes back from revision {before} to {revision} at {}",
                run.at(at)
            ));
        }
    }
    for (client, revision) in revisions.into_iter().filter(|(_, revision)| *revision < newest) {
        complaints.push(format!("client {client} ends with revision {revision}, not {newest}"));
    }
    Finding::requiring("host configurations", followed, "changes that clients followed", complaints)
        .with(&[("revisions", changes.len())])
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;

    #[test]
    fn two_primaries_in_one_term_are_reported() {
        let finding =
            serve().status(0, 4, Some(0)).status(1, 5, Some(1)).status(1, 4, Some(1)).check(one_primary);
        finding.assert_says("term 4 has primary 0 for member 0 and 1 for member 1");
    }

    /// Member 1 reports these terms while the links are cut.
    fn terms(cut: &[(usize, usize)], terms: &[u64]) -> HistoryBuilder {
        let fault = ActiveFault { cut: cut.iter().copied().collect(), ..active(Fault::Partition) };
        let history = serve().status(1, 2, Some(0)).event(Event::FaultBegin(fault));
        terms.iter().fold(history, |history, term| history.status(1, *term, None))
    }

    #[test]
    fn isolated_member_that_raises_the_term_is_reported() {
        let cut = [(0, 1), (1, 0)];
        terms(&cut, &[2, 3, 4, 5])
            .check(isolated_elections)
            .assert_says("member 1 is isolated, and goes from term 2 to 5");
        assert_eq!(
            terms(&cut, &[2, 3, 4]).check(isolated_elections).assert_passes().numbers,
            [("highest-rise", 2)]
        );
    }

    #[test]
    fn term_that_is_learned_from_another_member_is_ignored() {
        terms(&[(1, 0)], &[2, 5, 9]).check(isolated_elections).assert_passes();
        terms(&[(0, 1)], &[2])
            .heal(Fault::Partition)
            .status(1, 9, Some(0))
            .check(isolated_elections)
            .assert_passes();
    }

    #[test]
    fn group_that_does_not_recover_is_reported() {
        let killed = || serve().fault(Fault::Kill);
        killed().recovery(Some("no primary")).check(recovery).assert_says("has not recovered");
        killed().heal(Fault::Kill).fault(Fault::Kill).check(recovery).assert_says("after the last fault");
    }

    #[test]
    fn unexplained_member_exit_is_reported() {
        let exit =
            |excused| serve().event(Event::Exit { member: 1, why: "a panic".into(), excused }).check(exits);
        exit(true).assert_passes();
        exit(false).assert_says("member 1 exited by itself: a panic");
    }

    #[test]
    fn two_holders_are_reported() {
        let holders = |changes: &[&[usize]]| {
            let events = changes
                .iter()
                .map(|members| Event::AddressHolders { address: "::1".into(), members: members.to_vec() });
            events.fold(serve(), HistoryBuilder::event).check(one_holder)
        };
        holders(&[&[0], &[0, 2], &[2]]).assert_says("members [0, 2] hold ::1");
        holders(&[]).assert_says("nothing was checked");
        assert_eq!(holders(&[&[0], &[], &[0], &[], &[2]]).assert_passes().numbers, [("moves", 1)]);
    }

    #[test]
    fn older_and_outdated_configurations_are_reported() {
        let follow = |revisions: &[u16]| {
            let events =
                revisions.iter().map(|revision| Event::HostConfigFollowed { client: 0, revision: *revision });
            events.fold(serve().event(Event::HostConfigChanged(3)), HistoryBuilder::event).check(host_configs)
        };
        follow(&[2, 1, 3]).assert_says("goes back from revision 2 to 1");
        follow(&[1, 2]).assert_says("ends with revision 2, not 3");
        follow(&[0, 1, 3]).assert_passes();
    }
}
