//! Accepts one process of each other member, follows it to its address, and refuses copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits::{self, COPIES_MAX};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Channel, ClientRequest, FailureKind, MemberAnswer, MemberProcess,
    ProcessReport, ProcessRequest, ProcessVerdict, Request, Response,
};
use tracing::{info, warn};

use super::Processes;
use crate::transport::{Directory, NoContact};

impl Processes {
    /// Fails unless this process of a member may send requests.
    pub async fn check_accepted(&self, from: MemberId, process: &MemberProcess) -> ApiResult<()> {
        self.check_not_copy()?;
        let accepted = self.discovery.directory.processes.lock().verdict(from, process);
        let verdict = match accepted {
            Some(verdict) => verdict,
            None => Box::pin(self.check_process(from, process, None)).await,
        };
        if matches!(verdict, ProcessVerdict::Accepted { .. }) {
            return Ok(());
        }
        let text = format!("{} does not accept this process as {from}", self.cx.named(self.cx.me));
        Err(ApiError::new(FailureKind::NotPrimary { primary: None }, text))
    }

    /// Describes this process, with its verdict if the sender has introduced its own.
    pub async fn process_report(&self, from: MemberId, introduced: Option<&MemberProcess>) -> MemberAnswer {
        let verdict = match introduced.filter(|_| self.check_not_copy().is_ok()) {
            Some(process) => Some(Box::pin(self.check_process(from, process, None)).await),
            None => None,
        };
        let process = self.discovery.own.read().describe();
        let members = self.known_members().into_iter();
        let known = members.filter_map(|member| Some((member, self.address_of(member)?)));
        let addresses = known.chain(self.discovery.saved_hints()).collect();
        let copies = self.discovery.directory.processes.lock().copies(self.cx.clock.now());
        MemberAnswer::Process(Box::new(ProcessReport { process, verdict, addresses, copies }))
    }

    /// The members in the replicated list, or those at this member's admission until the list contains it.
    pub(super) fn known_members(&self) -> Vec<MemberId> {
        let listed = self.cx.members();
        let at_admission = || self.admitted_with.0.iter().map(|row| row.member).collect();
        if listed.contains(&self.cx.me) { listed } else { at_admission() }
    }

    /// Where a member is called now.
    pub(super) fn address_of(&self, member: MemberId) -> Option<String> {
        self.discovery.directory.address(member).map(|(address, _)| address)
    }

    /// Asks which process of a member answers at an address.
    pub async fn identify(&self, member: MemberId, address: &str) -> Found {
        let request = Request::Process(ProcessRequest::Identify);
        match self.cx.links.call_at(member, address, request, limits::CONNECT).await {
            Ok(Response::Member(MemberAnswer::Process(report))) => Found::Process(report.process),
            Err(NoContact::Absent(_)) => Found::Absent,
            Ok(_) | Err(NoContact::Silent(_)) => Found::Silent,
        }
    }

    /// Decides whether a process runs its member, and finds its address. `answered_at` is an address at which it has
    /// just answered.
    pub(super) async fn check_process(
        &self,
        member: MemberId,
        process: &MemberProcess,
        answered_at: Option<&str>,
    ) -> ProcessVerdict {
        // A member whose join is not applied here cannot be called yet.
        if self.address_of(member).is_none() {
            return ProcessVerdict::Accepted { reached_at: None };
        }
        if process.is_copy {
            self.note_copy(member, process);
            return ProcessVerdict::Copy { original_at: self.address_of(member).unwrap_or_default() };
        }
        let lock = self.discovery.check_lock(member);
        let Ok(_checking) = tokio::time::timeout(limits::CONNECT, lock.lock()).await else {
            return ProcessVerdict::Pending;
        };
        let table = &self.discovery.directory.processes;
        let accepted = table.lock().verdict(member, process);
        if let (Some(verdict @ ProcessVerdict::Accepted { reached_at: Some(_) }), None) =
            (accepted, answered_at)
        {
            return verdict;
        }
        let (known, asked) = (self.address_of(member).unwrap_or_default(), self.cx.clock.now());
        let found = self.identify(member, &known).await;
        let decision = table.lock().decide((member, process), (&known, &found), (asked, self.cx.clock.now()));
        match decision {
            Decision::Refuse => return ProcessVerdict::Copy { original_at: known },
            Decision::Wait => return ProcessVerdict::Pending,
            Decision::Accept => {}
        }
        let reached_at = self.find_address((member, process), (&known, &found), answered_at).await;
        table.lock().accept(member, process.clone(), reached_at.clone());
        if reached_at.is_none() {
            // Introductions try the other addresses that are known for it.
            self.discovery.own.write().set_verdict(member, None);
        }
        let address = reached_at.as_ref().unwrap_or(&process.address);
        if *address != known {
            self.cx.links.forget(member);
            info!(code = Event::MemberMoved.code(), %member, from = %known, to = %address, "a member has a new address");
        }
        ProcessVerdict::Accepted { reached_at }
    }

    /// The first address at which a process answers. The advertised one is preferred.
    async fn find_address(
        &self,
        (member, process): (MemberId, &MemberProcess),
        (known, found): (&str, &Found),
        answered_at: Option<&str>,
    ) -> Option<String> {
        let addresses =
            [Some(process.address.as_str()), Some(known), answered_at, process.machine_address.as_deref()];
        for address in addresses {
            let Some(address) = address else { continue };
            let answers = if address == known {
                found.is(process)
            } else {
                answered_at == Some(address) || self.identify(member, address).await.is(process)
            };
            if answers {
                return Some(address.into());
            }
        }
        None
    }

    fn note_copy(&self, member: MemberId, process: &MemberProcess) {
        let (known, address) =
            (self.address_of(member), process.machine_address.as_ref().unwrap_or(&process.address));
        if self.discovery.directory.processes.lock().note_copy(
            member,
            process.id,
            address,
            self.cx.clock.now(),
        ) {
            warn!(code = Event::CopyRefused.code(), %member, "{}", self.copy_finding(member, address));
        }
        if self.address_of(member) != known {
            self.cx.links.forget(member);
        }
    }

    fn copy_finding(&self, member: MemberId, address: &str) -> String {
        // The advice must not lead to the original.
        let place = if self.address_of(member).as_deref() == Some(address) {
            format!(
                "on the machine where 'keyraft status' says that it is one (it advertises {address}, like the original)"
            )
        } else {
            format!("at {address}")
        };
        format!(
            "a copy of {} runs {place}, and is refused: stop it, and delete its data directory and its token, which \
             have the group's keys",
            self.cx.named(member)
        )
    }

    /// Fails if this process is a copy.
    pub fn check_not_copy(&self) -> ApiResult<()> {
        let Some(original_at) = self.discovery.own.read().original_at().map(String::from) else {
            return Ok(());
        };
        let text = format!(
            "this process is a copy of {}, which was found running at {original_at}, so it serves nothing: stop it. \
             If the other one is gone for good, replace the member. Only if this one has the last data of the group, \
             delete {} and start it again",
            self.cx.named(self.cx.me),
            self.discovery.copy_file().display()
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }

    /// A copy only answers what `status` and `check` ask.
    pub fn check_copy_may_answer(&self, request: &ClientRequest) -> ApiResult<()> {
        use ClientRequest::{Addresses, Callers, Check, Copies, HealthReports, Management, Standing, Status};
        match request {
            Status | Standing | HealthReports | Callers | Addresses | Copies | Check => Ok(()),
            Management(_) if request.in_doubt() == keyraft_protocol::InDoubt::Nothing => Ok(()),
            _ => self.check_not_copy(),
        }
    }

    /// The copies that call any member, or else that this process is one.
    pub async fn copies(&self) -> Answer {
        match self.check_not_copy() {
            Ok(()) => Answer::Copies { is_copy: false, findings: self.copy_findings().await },
            Err(failure) => Answer::Copies { is_copy: true, findings: vec![failure.message] },
        }
    }

    /// One line for each copy that calls any member.
    pub async fn copy_findings(&self) -> Vec<String> {
        let ask = |member| {
            let request = Request::Process(ProcessRequest::Identify);
            self.cx.links.call(member, Channel::Calls, request, limits::HEALTH_REPORT_TIMEOUT)
        };
        let requests: Vec<_> =
            self.known_members().into_iter().filter(|id| *id != self.cx.me).map(ask).collect();
        let mut copies =
            BTreeSet::from_iter(self.discovery.directory.processes.lock().copies(self.cx.clock.now()));
        for answer in join_all(requests).await {
            if let Ok(Response::Member(MemberAnswer::Process(report))) = answer {
                copies.extend(report.copies.into_iter().take(limits::COPIES_MAX));
            }
        }
        copies.iter().map(|(member, address)| self.copy_finding(*member, address)).collect()
    }

    pub fn may_be_copy(&self) -> bool {
        self.discovery.own.read().awaits_verdict()
    }
}

// The accepted process of each other member, and the copies that call. Pure.

/// A member's address must be silent for this long before a process at another one is accepted as the member.
const MOVE_SILENCE: Duration = Duration::from_secs(3);
/// A copy is reported for this long after its last introduction.
const COPY_REPORTED_FOR: Duration = Duration::from_secs(10);

/// What was found at a member's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// This process of the member.
    Process(MemberProcess),
    /// The member is not there.
    Absent,
    /// There was no answer.
    Silent,
}

impl Found {
    pub fn is(&self, process: &MemberProcess) -> bool {
        matches!(self, Self::Process(found) if found.id == process.id)
    }

    /// True if another process has answered that runs the member.
    pub fn is_other_than(&self, process: &MemberProcess) -> bool {
        matches!(self, Self::Process(found) if found.id != process.id && !found.is_copy)
    }
}

/// What to do with a process that calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It runs the member.
    Accept,
    /// The member's address has not been silent for long enough.
    Wait,
    /// It is a copy.
    Refuse,
}

#[derive(Debug)]
struct Accepted {
    process: MemberProcess,
    reached_at: Option<String>,
}

#[derive(Debug, Default)]
pub struct ProcessTable {
    accepted: BTreeMap<MemberId, Accepted>,
    /// The process that waits to be accepted, and since when the member's address has been silent.
    waiting: BTreeMap<MemberId, (u64, Instant)>,
    /// The last call of each copy, by member and address.
    copies: BTreeMap<(MemberId, String), Instant>,
}

impl ProcessTable {
    pub fn address(&self, member: MemberId) -> Option<String> {
        let Accepted { process, reached_at } = self.accepted.get(&member)?;
        Some(reached_at.as_ref().unwrap_or(&process.address).clone())
    }

    /// The verdict, if this process is accepted and has not changed since.
    pub fn verdict(&self, member: MemberId, process: &MemberProcess) -> Option<ProcessVerdict> {
        let accepted = self.accepted.get(&member).filter(|accepted| accepted.process == *process)?;
        Some(ProcessVerdict::Accepted { reached_at: accepted.reached_at.clone() })
    }

    /// Decides about a process that has called, by what was `found` afterwards at the member's `known` address.
    pub fn decide(
        &mut self,
        (member, process): (MemberId, &MemberProcess),
        (known, found): (&str, &Found),
        (asked, now): (Instant, Instant),
    ) -> Decision {
        let since =
            self.waiting.remove(&member).filter(|(id, _)| *id == process.id).map_or(asked, |(_, at)| at);
        let was_accepted =
            self.accepted.get(&member).is_some_and(|accepted| accepted.process.id == process.id);
        let is_move = !was_accepted && (process.address != known || process.machine_address.is_some());
        if found.is_other_than(process) && !was_accepted {
            Decision::Refuse
        } else if *found == Found::Silent && is_move && now.saturating_duration_since(since) < MOVE_SILENCE {
            self.waiting.insert(member, (process.id, since));
            Decision::Wait
        } else {
            Decision::Accept
        }
    }

    /// This process runs the member from now on.
    pub fn accept(&mut self, member: MemberId, process: MemberProcess, reached_at: Option<String>) {
        self.accepted.insert(member, Accepted { process, reached_at });
    }

    /// A copy has called from this address. True if it was not reported before.
    pub fn note_copy(&mut self, member: MemberId, id: u64, address: &str, now: Instant) -> bool {
        self.accepted.retain(|of, accepted| (*of, accepted.process.id) != (member, id));
        self.copies.retain(|_, at| now.saturating_duration_since(*at) < COPY_REPORTED_FOR);
        let key = (member, address.to_string());
        let has_room = self.copies.len() < COPIES_MAX || self.copies.contains_key(&key);
        has_room && self.copies.insert(key, now).is_none()
    }

    /// The copies that have called recently.
    pub fn copies(&self, now: Instant) -> Vec<(MemberId, String)> {
        let recent =
            self.copies.iter().filter(|(_, at)| now.saturating_duration_since(**at) < COPY_REPORTED_FOR);
        recent.map(|(copy, _)| copy.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::clock::Clock;

    use super::*;

    const MEMBER: MemberId = MemberId(3);

    fn process(id: u64, address: &str) -> MemberProcess {
        MemberProcess { id, address: address.into(), machine_address: None, is_copy: false }
    }

    #[test]
    fn only_an_answer_of_another_process_makes_a_caller_a_copy() {
        let (now, original) = (Clock.now(), process(1, "old:1"));
        let refused_copy = MemberProcess { is_copy: true, ..original.clone() };
        for (address, found, expected) in [
            ("new:1", Found::Process(original.clone()), Decision::Refuse),
            ("old:1", Found::Process(original), Decision::Refuse),
            ("new:1", Found::Process(refused_copy), Decision::Accept),
            ("new:1", Found::Process(process(2, "new:1")), Decision::Accept),
            ("new:1", Found::Absent, Decision::Accept),
            ("old:1", Found::Silent, Decision::Accept),
            ("new:1", Found::Silent, Decision::Wait),
        ] {
            let caller = process(2, address);
            let decision = ProcessTable::default().decide((MEMBER, &caller), ("old:1", &found), (now, now));
            assert_eq!(decision, expected, "{address}, {found:?}");
        }
    }

    #[test]
    fn member_moves_once_its_old_address_was_silent_for_long_enough() {
        let (start, mut table) = (Clock.now(), ProcessTable::default());
        let mut decide = |id, after| {
            let now = start + after;
            table.decide((MEMBER, &process(id, "new:1")), ("old:1", &Found::Silent), (now, now))
        };
        assert_eq!(decide(2, std::time::Duration::ZERO), Decision::Wait);
        assert_eq!(decide(3, MOVE_SILENCE), Decision::Wait, "each process waits by itself");
        assert_eq!(decide(3, MOVE_SILENCE * 2), Decision::Accept);
    }

    #[test]
    fn copy_loses_the_address_and_is_reported_while_it_calls() {
        let (now, mut table) = (Clock.now(), ProcessTable::default());
        table.accept(MEMBER, process(1, "old:1"), None);
        assert!(table.note_copy(MEMBER, 2, "new:1", now) && !table.note_copy(MEMBER, 2, "new:1", now));
        assert_eq!(table.address(MEMBER).as_deref(), Some("old:1"));
        assert_eq!(table.copies(now), [(MEMBER, "new:1".to_string())]);
        assert!(table.copies(now + COPY_REPORTED_FOR).is_empty());
        table.note_copy(MEMBER, 1, "old:1", now);
        assert_eq!(table.address(MEMBER), None);
    }
}
