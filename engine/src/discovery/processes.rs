//! Accepts one process of each other member, follows it to its address, and refuses copies.

use super::{Decision, Found, Processes};
use crate::transport::{Directory, NoContact};
use futures::future::join_all;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Channel, ClientRequest, FailureKind, MemberAnswer, MemberProcess,
    ProcessReport, ProcessRequest, ProcessVerdict, Request, Response,
};
use std::collections::BTreeSet;
use tracing::{info, warn};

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
