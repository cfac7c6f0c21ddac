//! The virtual addresses of one member. A round is [`Holder::prepare`], a request with [`Holder::offers`], and
//! [`Holder::accept`] or [`Holder::note_no_answer`]. Times are arguments.

use super::AddressHost;
use super::lease_table::choose_without_quorum;
use crate::pauses::Pauses;
use keyraft_core::clock::BootTime;
use keyraft_core::domain::{MemberId, VirtualAddress, WithoutQuorum};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{AddressLeases, AddressOffer, AddressState, LastLease, LeaseId};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// How often a member asks the primary while an address moves to it or away from it.
const ADDRESS_TAKEOVER_INTERVAL: Duration = Duration::from_millis(25);
/// How often a holder announces its address, because neighbours may have missed the last announcement.
const ADDRESS_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after the kernel has refused an address twice. It doubles with each further failure.
const ADDRESS_RETRY_MIN: Duration = Duration::from_secs(2);
/// Maximum of that pause.
const ADDRESS_RETRY_MAX: Duration = Duration::from_secs(60);

/// What other members have reported about their addresses.
pub type PeerStates = BTreeMap<MemberId, Vec<(IpAddr, AddressState)>>;

/// Takes, renews and releases the addresses of a member.
#[derive(derive_new::new)]
pub struct Holder {
    me: MemberId,
    host: Arc<dyn AddressHost>,
    #[new(default)]
    entries: BTreeMap<IpAddr, Entry>,
    /// Why this member holds no address now.
    #[new(default)]
    refusal: Option<String>,
    /// Since when no primary has answered.
    #[new(default)]
    unanswered_since: Option<BootTime>,
}

#[derive(derive_new::new)]
struct Entry {
    address: VirtualAddress,
    host: Arc<dyn AddressHost>,
    #[new(value = "Phase::Idle(LastLease::Unused)")]
    phase: Phase,
    /// The earliest end of the timer that was started in this round.
    #[new(default)]
    timer: Option<BootTime>,
    #[new(default)]
    next_announcement: BootTime,
    /// Why this machine cannot hold the address.
    #[new(default)]
    problem: Option<String>,
    /// The last error of the host, and when the address is tried again.
    #[new(default)]
    failure: Option<(String, BootTime)>,
    /// None until the host fails.
    #[new(default)]
    backoff: Option<Pauses>,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Not held. The primary is told how the last lease ended.
    Idle(LastLease),
    /// Granted before a timer was started, so only the next lease can be used. This way, a backup starts no timers.
    Selected(LeaseId),
    /// Held, without a lease if there is no quorum.
    Held { lease: Option<LeaseId>, until: BootTime },
}

impl Holder {
    /// Releases what this member can no longer hold, and starts the timers of the rest. `addresses` are those whose order
    /// has this member, each with the result of listening at it. With a `refusal`, the member holds none.
    pub fn prepare(
        &mut self,
        addresses: Vec<(VirtualAddress, io::Result<()>)>,
        refusal: Option<String>,
        now: BootTime,
    ) {
        self.entries.retain(|ip, entry| {
            let old = (ip, entry.address.prefix, &entry.address.interface);
            let is_kept = addresses.iter().any(|(new, _)| (&new.ip, new.prefix, &new.interface) == old);
            if !is_kept {
                entry.release("it was removed or changed");
            }
            is_kept
        });
        for (address, listening) in addresses {
            let entry = self.entries.entry(address.ip);
            let entry = entry.or_insert_with(|| Entry::new(address.clone(), self.host.clone()));
            entry.address = address;
            entry.timer = None;
            entry.check(listening, now);
            match entry.problem.clone().or_else(|| refusal.clone()) {
                Some(reason) => entry.release(&reason),
                None if matches!(entry.phase, Phase::Idle(_)) => {}
                None => entry.start_timer(now),
            }
        }
        self.refusal = refusal;
    }

    /// The content of a lease request. `now` must be read after the term that the request names.
    pub fn offers(&self, now: BootTime) -> Vec<AddressOffer> {
        let offer = |entry: &Entry| AddressOffer {
            ip: entry.address.ip,
            is_ready: self.refusal.is_none() && entry.problem.is_none(),
            lease: entry.last_lease(now),
        };
        self.entries.values().map(offer).collect()
    }

    /// Follows the primary's answer to this round's request. Returns the time from this round to the next.
    pub fn accept(&mut self, answer: &AddressLeases, now: BootTime) -> Duration {
        self.unanswered_since = None;
        let mut is_moving = answer.is_successor;
        for (ip, entry) in &mut self.entries {
            match (answer.granted.contains(ip), entry.phase) {
                (false, Phase::Idle(LastLease::Expired)) if !answer.is_successor => {
                    entry.phase = Phase::Idle(LastLease::Unused);
                }
                (false, Phase::Idle(_)) => {}
                (true, Phase::Idle(_)) => {
                    entry.phase = Phase::Selected(answer.id);
                    is_moving = true;
                }
                (true, _) => entry.hold(Some(answer.id), now),
                (false, _) => {
                    entry.release("the primary has not renewed its lease");
                    is_moving = true;
                }
            }
        }
        if is_moving { ADDRESS_TAKEOVER_INTERVAL } else { limits::LEASE_REQUEST_INTERVAL }
    }

    /// No primary has answered this round's request. True if [`Holder::decide_without_quorum`] is due.
    pub fn note_no_answer(&mut self, now: BootTime) -> bool {
        let since = *self.unanswered_since.get_or_insert(now);
        for entry in self.entries.values_mut() {
            match entry.phase {
                Phase::Idle(_) => {}
                Phase::Held { until, .. } if now < until => {
                    if entry.may_take() {
                        entry.take(now);
                    }
                }
                Phase::Held { .. } | Phase::Selected(_) => {
                    entry.release("no primary with a quorum has renewed its lease");
                    entry.phase = Phase::Idle(LastLease::Expired);
                }
            }
        }
        // By then an election is usually over, and the lease of a lost holder has ended.
        let has_waited = now.0 >= since.0 + limits::ADDRESS_LEASE_WAIT;
        has_waited && self.refusal.is_none() && self.entries.values().any(Entry::may_take)
    }

    /// Another member does not accept this one. It was probably removed, or left behind by `force-quorum`, and will
    /// never hear from a primary again. So it must not take that for the loss of the quorum.
    pub fn note_excluded(&mut self) {
        self.unanswered_since = None;
        for entry in self.entries.values_mut() {
            entry.release("another member does not accept this one, which may have been removed");
        }
    }

    /// Takes or releases the addresses that are held without a quorum, given the members that have answered.
    pub fn decide_without_quorum(&mut self, peers: &PeerStates, now: BootTime) {
        for (ip, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.may_take()) {
            let own = entry.state(self.refusal.as_ref(), now);
            let others = peers.iter().filter_map(|(member, states)| {
                states.iter().find(|(other, _)| other == ip).map(|(_, state)| (*member, state))
            });
            if choose_without_quorum(&entry.address, others.chain([(self.me, &own)])) == Some(self.me) {
                entry.take(now);
            } else {
                entry.release("another member holds it");
            }
        }
    }

    pub fn states(&self, now: BootTime) -> Vec<(IpAddr, AddressState)> {
        self.entries.iter().map(|(ip, entry)| (*ip, entry.state(self.refusal.as_ref(), now))).collect()
    }

    /// What an operator has to repair before this machine can hold its addresses.
    pub fn findings(&self) -> Vec<String> {
        self.entries.values().filter_map(Entry::finding).collect()
    }
}

impl Entry {
    fn last_lease(&self, now: BootTime) -> LastLease {
        match self.phase {
            Phase::Idle(last) => last,
            Phase::Selected(_) => LastLease::Unused,
            Phase::Held { until, .. } if until <= now => LastLease::Expired,
            Phase::Held { lease, .. } => lease.map_or(LastLease::WithoutQuorum, LastLease::Valid),
        }
    }

    fn state(&self, refusal: Option<&String>, now: BootTime) -> AddressState {
        match self.last_lease(now) {
            LastLease::Valid(_) => AddressState::Held,
            LastLease::WithoutQuorum => AddressState::HeldWithoutQuorum,
            _ => self.problem.as_ref().or(refusal).cloned().map_or(AddressState::Ready, AddressState::Unable),
        }
    }

    fn finding(&self) -> Option<String> {
        let problem = self.problem.as_ref()?;
        Some(format!("this member cannot hold the virtual address {}: {problem}", self.address))
    }

    fn may_take(&self) -> bool {
        self.address.without_quorum == WithoutQuorum::Take && self.problem.is_none()
    }

    fn check(&mut self, listening: io::Result<()>, now: BootTime) {
        self.failure.take_if(|(_, retry_at)| *retry_at <= now);
        let problem = self.host.check(&self.address).and(listening).err().map(|error| error.to_string());
        let problem = problem.or_else(|| self.failure.as_ref().map(|(error, _)| error.clone()));
        let before = std::mem::replace(&mut self.problem, problem);
        if let Some(finding) = self.finding().filter(|_| before != self.problem) {
            warn!(code = Event::AddressUnavailable.code(), "{finding}");
        }
    }

    fn start_timer(&mut self, now: BootTime) {
        match self.host.start_timer(&self.address, limits::ADDRESS_LEASE) {
            Ok(()) => self.timer = Some(BootTime(now.0 + limits::ADDRESS_LEASE)),
            Err(error) => self.fail(&error, now),
        }
    }

    fn take(&mut self, now: BootTime) {
        self.start_timer(now);
        self.hold(None, now);
    }

    fn hold(&mut self, lease: Option<LeaseId>, now: BootTime) {
        let Some(until) = self.timer.take().filter(|until| now < *until) else { return };
        let before = self.state(None, now);
        self.phase = Phase::Held { lease, until };
        let is_new = before != self.state(None, now);
        let mut result = self.host.hold(&self.address);
        if is_new || self.next_announcement <= now {
            self.next_announcement = BootTime(now.0 + ADDRESS_ANNOUNCE_INTERVAL);
            result = result.and_then(|()| self.host.announce(&self.address));
        }
        if let Err(error) = result {
            return self.fail(&error, now);
        }
        self.backoff = None;
        let address = &self.address;
        if is_new && lease.is_some() {
            info!(code = Event::AddressHeld.code(), %address, "this member holds a virtual address");
        } else if is_new {
            warn!(
                code = Event::AddressHeldWithoutQuorum.code(), %address,
                "no primary answers: this member holds a virtual address without a lease"
            );
        }
    }

    /// The first failure is retried at once, because a reload of the firewall causes one. After that, the backoff
    /// keeps this member from taking the address away from a working backup again and again.
    fn fail(&mut self, error: &io::Error, now: BootTime) {
        self.release(&error.to_string());
        let pause = self.backoff.as_mut().map_or(Duration::ZERO, Pauses::next_pause);
        self.failure = Some((error.to_string(), BootTime(now.0 + pause)));
        self.backoff.get_or_insert_with(|| Pauses::new(ADDRESS_RETRY_MIN, ADDRESS_RETRY_MAX));
    }

    fn release(&mut self, reason: &str) {
        let lease = match self.phase {
            Phase::Idle(_) => return,
            Phase::Selected(lease) => Some(lease),
            Phase::Held { lease, .. } => lease,
        };
        let address = &self.address;
        self.timer = None;
        self.phase = Phase::Idle(match self.host.release(address) {
            Ok(()) => {
                info!(code = Event::AddressReleased.code(), %address, "released a virtual address: {reason}");
                lease.map_or(LastLease::Unused, LastLease::Released)
            }
            Err(error) => {
                warn!(
                    code = Event::AddressNotReleased.code(), %address, %error,
                    "cannot release a virtual address: it ends with its lease"
                );
                LastLease::Unused
            }
        });
    }
}
