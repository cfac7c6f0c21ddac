//! The leases for virtual addresses that a primary has granted in its term. Pure: times are arguments.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use keyraft_core::domain::{MemberId, VirtualAddress, WithoutQuorum};
use keyraft_core::limits::{ADDRESS_LEASE_WAIT, ADDRESS_PREEMPT_DELAY};
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{AddressLeases, AddressOffer, AddressState, LastLease, LeaseId};

/// What the primary of one term knows about the addresses.
#[derive(Debug, Default)]
pub struct LeaseTable {
    term: u64,
    answers: u64,
    rows: BTreeMap<IpAddr, Row>,
}

#[derive(Debug)]
struct Row {
    /// The last lease. None while it is one of an earlier primary, which any member may have.
    lease: Option<(MemberId, LeaseId)>,
    /// When that lease has certainly ended.
    free_at: Instant,
    last_holder: Option<MemberId>,
    /// From when a preferred member may take the address from the last holder.
    preempt_at: Instant,
    /// Until when each member counts as ready.
    ready_until: BTreeMap<MemberId, Instant>,
}

impl LeaseTable {
    /// The table of a member that has won the election of this term.
    pub fn new(term: u64) -> Self {
        Self { term, ..Self::default() }
    }

    /// Its term. It must only answer requests that name this term.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Answers a request that has arrived by `now`. An answer that grants an address may only be sent after a quorum
    /// has confirmed the term, so that every later primary is elected after `now`.
    pub fn answer(
        &mut self,
        addresses: &[VirtualAddress],
        in_sync: &BTreeSet<MemberId>,
        from: MemberId,
        offers: &[AddressOffer],
        now: Instant,
    ) -> AddressLeases {
        self.answers += 1;
        let id = LeaseId { term: self.term, sequence: self.answers };
        let mut answer = AddressLeases { id, granted: Vec::new(), is_successor: false };
        // A removed address may be added again while its last lease is still valid.
        self.rows.retain(|ip, row| now < row.free_at || addresses.iter().any(|address| address.ip == *ip));
        for address in addresses {
            let row = self.rows.entry(address.ip).or_insert_with(|| Row::unknown(now));
            row.ready_until.retain(|member, until| *member != from && now < *until);
            let Some(offer) = offers.iter().find(|offer| offer.ip == address.ip) else { continue };
            if offer.is_ready {
                row.ready_until.insert(from, now + ADDRESS_LEASE_WAIT);
            }
            row.note_last_lease(address, from, offer.lease, id, now);
            let ready = row.ready_until.keys().copied().filter(|member| in_sync.contains(member));
            let not_preempted = row.last_holder.filter(|_| !address.preempt || now < row.preempt_at);
            if choose_holder(address, ready, not_preempted) != Some(from) {
                continue;
            }
            let is_free = row.free_at <= now || mutant::is_on(Mutant::GrantAddressEarly);
            if is_free || row.lease.is_some_and(|(holder, _)| holder == from) {
                row.record_lease(from, id, now);
                answer.granted.push(address.ip);
            } else {
                answer.is_successor = true;
            }
        }
        answer
    }
}

impl Row {
    fn unknown(now: Instant) -> Self {
        Self {
            lease: None,
            free_at: now + ADDRESS_LEASE_WAIT,
            last_holder: None,
            preempt_at: now,
            ready_until: BTreeMap::new(),
        }
    }

    fn note_last_lease(
        &mut self,
        address: &VirtualAddress,
        from: MemberId,
        last: LastLease,
        next: LeaseId,
        now: Instant,
    ) {
        match (last, self.lease) {
            // A lease that was valid after the election is the last one of the earlier primaries. So there is no other
            // one to wait for, and an election does not interrupt the address.
            (LastLease::Valid(id), None) => self.record_lease(from, id, now),
            (LastLease::Expired, None) => self.last_holder = Some(from),
            (LastLease::Released(id), Some(lease)) if lease == (from, id) => self.free_at = now,
            (LastLease::WithoutQuorum, lease)
                if address.without_quorum == WithoutQuorum::Take
                    && (lease.is_none() || self.free_at <= now) =>
            {
                self.record_lease(from, next, now);
            }
            _ => {}
        }
    }

    fn record_lease(&mut self, holder: MemberId, id: LeaseId, now: Instant) {
        let is_renewal = now < self.free_at && self.lease.is_some_and(|(last, _)| last == holder);
        if !is_renewal {
            self.preempt_at = now + ADDRESS_PREEMPT_DELAY;
        }
        self.lease = Some((holder, id));
        self.free_at = now + ADDRESS_LEASE_WAIT;
        self.last_holder = Some(holder);
    }
}

// Which member should hold an address. Pure.

/// The first ready member of the order. A holder that may not be preempted comes before it.
pub(super) fn choose_holder(
    address: &VirtualAddress,
    ready: impl IntoIterator<Item = MemberId>,
    not_preempted: Option<MemberId>,
) -> Option<MemberId> {
    let keeps = |member| not_preempted == Some(member);
    let ranked = ready.into_iter().filter_map(|member| Some((!keeps(member), address.rank(member)?, member)));
    ranked.min().map(|(.., member)| member)
}

/// The holder among members that reach each other, but no primary. An address never moves away from its only holder,
/// because nothing would order the release and the takeover.
pub(super) fn choose_without_quorum<'a>(
    address: &VirtualAddress,
    states: impl IntoIterator<Item = (MemberId, &'a AddressState)>,
) -> Option<MemberId> {
    let precedence = |state: &AddressState| match state {
        AddressState::Held => Some(0),
        AddressState::HeldWithoutQuorum => Some(1),
        AddressState::Ready => Some(2),
        AddressState::Unable(_) => None,
    };
    let key = |(member, state)| Some((precedence(state)?, address.rank(member)?, member));
    states.into_iter().filter_map(key).min().map(|(.., member)| member)
}
