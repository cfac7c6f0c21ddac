//! Introduces this process to the other members: they learn its address, and it learns theirs and whether it is a copy.
//! This needs no primary. The names that cannot be looked up are reported here too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{FusedFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use keyraft_core::domain::{Fingerprint, HostPort, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, FailedLookup, FailureKind, MemberAnswer, ProcessRequest, ProcessVerdict,
    Request, Response, Roster,
};
use keyraft_state::{Rejection, State};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::error;

use super::{Found, Processes, machine_address};
use crate::blocking::spawn_blocking;
use crate::context::{calls, internal, rejection_failure};
use crate::timer::next_tick;
use crate::transport::NoContact;
use crate::transport::pki::MemberSubject;

/// Pause between two rounds in which a process introduces itself to the members that have not reached it.
const INTRODUCTION_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of an introduction, during which the receiver may try several addresses.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A member, and an address at which it may be.
type Target = (MemberId, String);
/// Addresses at which other members call members.
type HeardAddresses = Vec<Target>;

impl Processes {
    fn update_machine_address(&self) {
        let others = self.known_members().into_iter().filter(|member| *member != self.cx.me);
        let peers: Vec<String> = others.filter_map(|member| self.address_of(member)).collect();
        let advertised = self.discovery.own.read().describe().address;
        let address = machine_address(&advertised, self.discovery.listen, &peers);
        self.discovery.own.write().set_machine_address(address);
    }

    /// Looks for the original. In a group of one, nobody else can tell.
    async fn check_own_addresses(&self, listed: Option<String>) {
        let own = self.discovery.own.read().describe();
        let addresses: BTreeSet<String> = listed.into_iter().chain([own.address.clone()]).collect();
        let own = &own;
        let check = |address: String| async move {
            if self.identify(self.cx.me, &address).await.is_other_than(own) {
                self.become_copy(address).await;
            }
        };
        join_all(addresses.into_iter().map(check)).await;
        self.discovery.has_checked_own_address.send_replace(true);
    }

    async fn become_copy(&self, original_at: String) {
        if !self.discovery.own.write().become_copy(&original_at) {
            return;
        }
        let discovery = self.discovery.clone();
        let saved = spawn_blocking(move || discovery.save_copy(&original_at).map_err(io::Error::other)).await;
        let not_saved = saved.flatten().err().map(|error| error.to_string());
        if let Err(failure) = self.check_not_copy() {
            error!(code = Event::ProcessIsCopy.code(), not_saved, "{failure}");
        }
    }

    /// Whom to call. Members that have reached this process are left out while it has a primary, which tells it all
    /// addresses. A copy keeps calling, also the original, so that their `status` shows it.
    fn targets(&self, heard: &BTreeMap<MemberId, HeardAddresses>) -> BTreeSet<Target> {
        let original_at = self.discovery.own.read().original_at().map(String::from);
        let calls_all = original_at.is_some() || !self.cx.has_primary_contact();
        let mut members = self.known_members();
        members
            .retain(|id| *id != self.cx.me && (calls_all || !self.discovery.own.read().is_reached_by(*id)));
        let hints = self.discovery.saved_hints();
        let mut targets: BTreeSet<Target> = original_at.map(|at| (self.cx.me, at)).into_iter().collect();
        for member in members {
            let listed = self.discovery.directory.listed(member).map(|(address, _)| address);
            let known = [self.address_of(member), listed, hints.get(&member).cloned()];
            targets.extend(known.into_iter().flatten().map(|address| (member, address)));
            targets.extend(heard.values().flatten().filter(|(id, _)| *id == member).cloned());
        }
        targets
    }

    /// Introduces this process to a member at one address.
    async fn introduce(&self, member: MemberId, address: &str) -> Result<HeardAddresses, NoContact> {
        let own = self.discovery.own.read().describe();
        let is_known = || self.address_of(member).as_deref() == Some(address);
        let request = Request::Process(ProcessRequest::Introduce(own.clone()));
        let call = self.cx.links.call_at(member, address, request, INTRODUCTION_TIMEOUT);
        // If both have moved, each waits for silence at the other's old address. They do so at the same time.
        let check = async {
            if own.is_copy || is_known() {
                return None;
            }
            let Found::Process(process) = self.identify(member, address).await else { return None };
            self.check_process(member, &process, Some(address)).await;
            Some(process)
        };
        let (answer, checked) = tokio::join!(call, check);
        let mut report = match answer {
            Ok(Response::Member(MemberAnswer::Process(report))) => *report,
            other => {
                if is_known() {
                    self.discovery.own.write().set_verdict(member, None);
                }
                return other.map(|_| Vec::new());
            }
        };
        if own.is_copy {
            return Ok(Vec::new());
        }
        if !is_known() && checked.as_ref() != Some(&report.process) {
            self.check_process(member, &report.process, Some(address)).await;
        }
        // A process that this one does not accept has no say.
        match report.verdict {
            _ if !is_known() => {}
            Some(ProcessVerdict::Copy { original_at }) => self.become_copy(original_at).await,
            verdict => {
                self.discovery.own.write().set_verdict(member, verdict);
                self.discovery.reached.send_replace(());
            }
        }
        report.addresses.truncate(2 * limits::MEMBERS_MAX);
        Ok(report.addresses)
    }

    /// `member set-address`: looks for a member at this address too, until it is found. The answer has a warning if
    /// it does not answer there now.
    pub async fn set_member_address(&self, member: MemberId, address: String) -> ApiResult<Answer> {
        let members = self.known_members();
        if !members.contains(&member) {
            return Err(rejection_failure(&Rejection::NoSuchMember(member)));
        }
        if HostPort::parse_advertised(&address).is_none() || !address.bytes().all(|b| b.is_ascii_graphic()) {
            let text = "the address is not of the form host:port: write it like 192.0.2.7:7400";
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        if member == self.cx.me {
            return self.set_own_address(address).await;
        }
        let mut stored = self.discovery.hints.lock().await;
        let mut hints = stored.clone();
        hints.retain(|id, _| members.contains(id));
        hints.insert(member, address.clone());
        let discovery = self.discovery.clone();
        let save = move || discovery.save_hints(&hints).map(|()| hints).map_err(io::Error::other);
        *stored = spawn_blocking(save).await.flatten().map_err(internal)?;
        drop(stored);
        self.discovery.own.write().set_verdict(member, None);
        let warning = self.introduce(member, &address).await.err().map(|why| {
            format!(
                "{} does not answer at {address} now ({why}): this member keeps trying",
                self.cx.named(member)
            )
        });
        Ok(Answer::Findings(warning.into_iter().collect()))
    }

    async fn set_own_address(&self, address: String) -> ApiResult<Answer> {
        let own = self.discovery.own.read().describe();
        if address != own.address && !self.identify(self.cx.me, &address).await.is(&own) {
            let text = format!(
                "{} does not answer at {address}: change member.listen and member.advertise in its configuration, \
                 and restart it",
                self.cx.named(self.cx.me)
            );
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        let verdict = ProcessVerdict::Accepted { reached_at: Some(address) };
        self.discovery.own.write().set_verdict(self.cx.me, Some(verdict));
        self.discovery.reached.send_replace(());
        Ok(Answer::Findings(Vec::new()))
    }

    /// `listed` is this member's address in the member list at its start.
    pub async fn introduce_process(self: Arc<Self>, listed: Option<String>) {
        self.update_machine_address();
        let this = &*self;
        let introduce = |target: Target| async move { (this.introduce(target.0, &target.1).await, target) };
        let mut heard = BTreeMap::new();
        let mut called = self.targets(&heard);
        let mut first_round = Some(called.clone());
        // Old addresses are often silent, so no call waits for another.
        let mut calls: FuturesUnordered<_> = called.iter().cloned().map(introduce).collect();
        let mut own_check = pin!(self.check_own_addresses(listed).fuse());
        let mut tick = pin!(next_tick(INTRODUCTION_INTERVAL));
        loop {
            tokio::select! {
                biased;
                () = &mut own_check => {}
                Some((answer, target)) = calls.next() => {
                    called.remove(&target);
                    if let Some(open) = &mut first_round {
                        open.remove(&target);
                    }
                    heard.extend(answer.map(|addresses| (target.0, addresses)));
                }
                () = &mut tick => {
                    tick.set(next_tick(INTRODUCTION_INTERVAL));
                    self.update_machine_address();
                    let members = self.known_members();
                    heard.retain(|member, _| members.contains(member));
                    let targets = self.targets(&heard).into_iter();
                    calls.extend(targets.filter(|target| called.insert(target.clone())).map(introduce));
                }
            }
            if first_round.take_if(|open| open.is_empty() && own_check.is_terminated()).is_some() {
                self.discovery.own.write().note_round_ended();
                self.discovery.reached.send_replace(());
            }
        }
    }

    /// Those that keep this member from connecting.
    pub fn failed_lookups(&self) -> Vec<FailedLookup> {
        let failure = |member| {
            let (reason, address) = (self.cx.links.lookup_problem(member)?, self.address_of(member)?);
            Some(FailedLookup { by: self.cx.me, member, address, reason })
        };
        self.known_members().into_iter().filter(|member| *member != self.cx.me).filter_map(failure).collect()
    }

    /// Those of all members that answer, because a member that nobody can look up sees nothing wrong itself.
    pub async fn failed_lookups_of_all(&self) -> Answer {
        let mut all = Vec::new();
        for (by, failures) in self.cx.ask_all(calls::failed_lookups, Vec::new).await {
            let failures = failures.into_iter().flatten().take(limits::MEMBERS_MAX);
            all.extend(failures.map(|failure| FailedLookup { by, ..failure }));
        }
        Answer::FailedLookups([self.failed_lookups(), all].concat())
    }
}

// Recognizes members that joined while this one was away. If one of them is the primary, only that member
// can bring this one up to date, so its connection must be accepted before this member's list contains it.
//
// Its certificate is not sufficient, because former members have had access to the CA's key. So this member
// asks the members in its own member list, whose TLS keys it knows, for their member lists.

/// The member lists received from other members, and the request for new ones.
#[derive(Default)]
pub struct PeerRosters {
    rosters: Mutex<BTreeMap<MemberId, BTreeSet<(MemberId, Fingerprint)>>>,
    requested: Notify,
}

/// What this member itself knows about a TLS key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TlsKeyStatus {
    /// It belongs to the member.
    Known,
    /// It does not, or the member was removed.
    Refused,
    /// Unknown: the member may have joined since.
    Unknown,
}

/// True if the state contains this member. Before that, the member list received at the admission is newer
/// than the state, which may still be that of the group's beginning.
fn is_admitted(state: &State, me: MemberId) -> bool {
    state.member(me).is_some()
}

/// Checks a TLS key against the replicated state, or against the member list received at the admission as
/// long as the state does not contain `me`.
fn check_tls_key(state: &State, me: MemberId, admitted_with: &Roster, named: &MemberSubject) -> TlsKeyStatus {
    let key = if is_admitted(state, me) {
        state.member(named.member).map(|row| row.info.tls)
    } else {
        admitted_with.0.iter().find(|row| row.member == named.member).map(|row| row.tls)
    };
    match key {
        Some(key) if key == named.tls => TlsKeyStatus::Known,
        Some(_) => TlsKeyStatus::Refused,
        None if state.is_future_member(named.member) => TlsKeyStatus::Unknown,
        None => TlsKeyStatus::Refused,
    }
}

impl Processes {
    /// True if the TLS key belongs to this member, according to the member list of this member or of another
    /// member in it.
    pub fn is_member(&self, named: &MemberSubject) -> bool {
        match self.cx.state.read(|state| check_tls_key(state, self.cx.me, &self.admitted_with, named)) {
            TlsKeyStatus::Known => true,
            TlsKeyStatus::Refused => false,
            TlsKeyStatus::Unknown => {
                let row = (named.member, named.tls);
                let is_listed = self.peer_rosters.rosters.lock().values().any(|roster| roster.contains(&row));
                if !is_listed {
                    self.peer_rosters.requested.notify_one();
                }
                is_listed
            }
        }
    }

    /// Asks every known member for its member list.
    async fn request_rosters(&self) {
        let is_admitted = self.cx.state.read(|state| is_admitted(state, self.cx.me));
        let known = if is_admitted { self.cx.roster() } else { self.admitted_with.clone() };
        let known: BTreeSet<MemberId> = known.0.iter().map(|row| row.member).collect();
        // The answer of a member that was removed since is ignored.
        self.peer_rosters.rosters.lock().retain(|member, _| known.contains(member));
        join_all(known.into_iter().filter(|member| *member != self.cx.me).map(async |member| {
            if let Ok(roster) = self.cx.call_member(member, calls::roster(), limits::ATTEMPT).await {
                let rows = roster.0.into_iter().take(limits::MEMBERS_MAX).map(|row| (row.member, row.tls));
                self.peer_rosters.rosters.lock().insert(member, rows.collect());
            }
        }))
        .await;
    }

    /// Asks for member lists whenever an unknown member calls.
    pub async fn update_peer_rosters(self: Arc<Self>) {
        loop {
            self.peer_rosters.requested.notified().await;
            self.request_rosters().await;
            tokio::time::sleep(limits::MEMBER_HEARTBEAT).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::GroupId;
    use keyraft_protocol::RosterRow;

    use super::*;

    #[test]
    fn admission_member_list_applies_until_a_state_exists() {
        let key = |byte| Fingerprint([byte; 32]);
        let row = |member, tls| RosterRow { member: MemberId(member), address: "a:1".into(), tls };
        let roster = Roster(vec![row(1, key(1)), row(3, key(3))]);
        let check_tls_key = |member, tls| {
            let named = MemberSubject { group: GroupId([7; 8]), member: MemberId(member), tls };
            check_tls_key(&State::default(), MemberId(4), &roster, &named)
        };
        assert_eq!(check_tls_key(1, key(1)), TlsKeyStatus::Known);
        assert_eq!(check_tls_key(1, key(3)), TlsKeyStatus::Refused, "another key");
        assert_eq!(
            check_tls_key(1000, key(9)),
            TlsKeyStatus::Unknown,
            "the authority's signature alone proves nothing"
        );
    }
}
