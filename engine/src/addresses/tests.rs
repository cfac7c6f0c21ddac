//! Holders and lease tables together, with simulated kernels and messages.

use super::{AddressHost, Holder, LeaseTable, PeerStates};
use keyraft_core::clock::{BootTime, Clock};
use keyraft_core::domain::{MemberId, VirtualAddress, WithoutQuorum};
use keyraft_core::limits::{
    ADDRESS_LEASE, ADDRESS_LEASE_WAIT, ADDRESS_PREEMPT_DELAY, LEASE_REQUEST_INTERVAL,
};
use keyraft_protocol::{AddressLeaseRequest, AddressLeases};
use parking_lot::Mutex;
use proptest::prelude::*;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const MEMBERS: [MemberId; 3] = [MemberId(0), MemberId(1), MemberId(2)];

#[derive(Default)]
struct Kernel {
    now: Duration,
    timer: Duration,
    answers_until: Duration,
    refuses_address: bool,
}

impl AddressHost for Mutex<Kernel> {
    fn check(&self, _: &VirtualAddress) -> io::Result<()> {
        Ok(())
    }

    fn start_timer(&self, _: &VirtualAddress, duration: Duration) -> io::Result<()> {
        let mut kernel = self.lock();
        // Its clock is 9 % slower than the primary's.
        kernel.timer = kernel.now + duration * 109 / 100;
        Ok(())
    }

    fn hold(&self, _: &VirtualAddress) -> io::Result<()> {
        let mut kernel = self.lock();
        kernel.answers_until = kernel.timer;
        if kernel.refuses_address { Err(io::Error::other("refused")) } else { Ok(()) }
    }

    fn announce(&self, _: &VirtualAddress) -> io::Result<()> {
        Ok(())
    }

    fn release(&self, _: &VirtualAddress) -> io::Result<()> {
        self.lock().answers_until = Duration::ZERO;
        Ok(())
    }
}

struct Group {
    address: VirtualAddress,
    start: Instant,
    now: Duration,
    table: LeaseTable,
    kernels: [Arc<Mutex<Kernel>>; 3],
    holders: [Holder; 3],
    /// Every request that was ever sent.
    sent: Vec<(usize, AddressLeaseRequest)>,
}

impl Group {
    fn new(preempt: bool) -> Self {
        let address = VirtualAddress {
            ip: [192, 0, 2, 10].into(),
            prefix: 24,
            interface: "eth0".into(),
            order: MEMBERS.into(),
            preempt,
            without_quorum: WithoutQuorum::Release,
        };
        let kernels: [Arc<Mutex<Kernel>>; 3] = Default::default();
        let holders = [0, 1, 2].map(|m| Holder::new(MEMBERS[m], kernels[m].clone()));
        let (start, now, table) = (Clock.now(), Duration::ZERO, LeaseTable::new(1));
        Self { address, start, now, table, kernels, holders, sent: Vec::new() }
    }

    fn answering(&self) -> Vec<usize> {
        (0..3).filter(|m| self.now < self.kernels[*m].lock().answers_until).collect()
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        self.kernels.iter().for_each(|kernel| kernel.lock().now = self.now);
    }

    fn elect(&mut self) {
        self.table = LeaseTable::new(self.table.term() + 1);
    }

    /// Returns the index of the request.
    fn send(&mut self, member: usize, is_ready: bool) -> usize {
        let (holder, now) = (&mut self.holders[member], BootTime(self.now));
        holder.prepare(vec![(self.address.clone(), Ok(()))], (!is_ready).then(String::new), now);
        self.sent.push((member, AddressLeaseRequest { term: self.table.term(), offers: holder.offers(now) }));
        self.sent.len() - 1
    }

    fn deliver(&mut self, index: usize) -> Option<AddressLeases> {
        let (from, request) =
            self.sent.get(index).filter(|(_, request)| request.term == self.table.term())?;
        let (addresses, now) = ([self.address.clone()], self.start + self.now);
        Some(self.table.answer(&addresses, &MEMBERS.into(), MEMBERS[*from], &request.offers, now))
    }

    fn run_round(&mut self, member: usize, is_ready: bool) {
        let request = self.send(member, is_ready);
        let answer = self.deliver(request).expect("has the current term");
        self.holders[member].accept(&answer, BootTime(self.now));
    }

    /// Lets these members run for two seconds. Returns those that answer then.
    fn run(&mut self, members: &[usize]) -> Vec<usize> {
        for _ in 0..10 {
            self.wait(LEASE_REQUEST_INTERVAL);
            members.iter().for_each(|member| self.run_round(*member, true));
        }
        self.answering()
    }

    /// The same for partitions that have no primary.
    fn run_without_quorum(&mut self, partitions: &[&[usize]]) -> Vec<usize> {
        for _ in 0..10 {
            self.wait(LEASE_REQUEST_INTERVAL);
            let now = BootTime(self.now);
            for (member, side) in partitions.iter().flat_map(|side| side.iter().map(move |m| (*m, side))) {
                self.send(member, true);
                if !self.holders[member].note_no_answer(now) {
                    continue;
                }
                let states = side.iter().map(|m| (MEMBERS[*m], self.holders[*m].states(now)));
                let states: PeerStates = states.filter(|(peer, _)| *peer != MEMBERS[member]).collect();
                self.holders[member].decide_without_quorum(&states, now);
            }
        }
        self.answering()
    }
}

#[test]
fn matches_virtual_address_vectors() {
    #[derive(serde::Deserialize)]
    struct Case {
        order: Vec<usize>,
        preempt: bool,
        events: Vec<(String, usize)>,
        owner: usize,
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/vectors/virtual_address.json");
    let text = std::fs::read_to_string(path).expect("reads the vectors");
    let mut vectors: serde_json::Value = serde_json::from_str(&text).expect("is JSON");
    let cases: Vec<Case> = serde_json::from_value(vectors["cases"].take()).expect("has cases");
    assert!(cases.len() >= 4);
    for case in cases {
        let (mut group, mut up) = (Group::new(case.preempt), Vec::new());
        group.address.order = case.order.iter().map(|number| MEMBERS[number - 1]).collect();
        for (event, number) in &case.events {
            up.retain(|member| *member != number - 1);
            up.extend((event == "up").then_some(number - 1));
            group.run(&up);
        }
        assert_eq!(group.answering(), [case.owner - 1], "{:?}", case.events);
    }
}

#[test]
fn election_does_not_interrupt_the_holder() {
    let mut group = Group::new(true);
    assert_eq!(group.run(&[2, 1, 0]), [0]);
    group.elect();
    for _ in 0..10 {
        group.wait(LEASE_REQUEST_INTERVAL);
        group.run_round(1, true);
        group.run_round(0, true);
        assert_eq!(group.answering(), [0]);
    }
}

#[test]
fn without_preemption_the_holder_stays_after_a_long_election() {
    let mut group = Group::new(false);
    assert_eq!(group.run(&[2]), [2]);
    assert!(group.run_without_quorum(&[&[0, 1, 2]]).is_empty());
    group.elect();
    assert_eq!(group.run(&[0, 1, 2]), [2]);
}

/// The members of a site return one after another. Two moves in a row would end the calls that both interrupt.
#[test]
fn address_that_has_just_moved_is_not_preempted() {
    for has_election in [false, true] {
        let mut group = Group::new(true);
        assert_eq!([group.run(&[2]), group.run(&[2])], [[2], [2]]);
        [1, 2, 2, 1, 1].into_iter().for_each(|member| group.run_round(member, true));
        if has_election {
            group.elect();
        }
        let end = group.now + ADDRESS_PREEMPT_DELAY;
        while group.now < end {
            (0..3).for_each(|member| group.run_round(member, true));
            assert_eq!(group.answering(), [1]);
            group.wait(LEASE_REQUEST_INTERVAL);
        }
        assert_eq!(group.run(&[0, 1, 2]), [0]);
    }
}

#[test]
fn released_address_moves_without_waiting() {
    let mut group = Group::new(true);
    assert_eq!(group.run(&[0, 1]), [0]);
    for (member, is_ready) in [(0, false), (1, true), (1, true)] {
        group.run_round(member, is_ready);
    }
    assert_eq!(group.answering(), [1]);
}

#[test]
fn member_whose_kernel_refuses_the_address_is_passed_over() {
    let mut group = Group::new(true);
    group.kernels[0].lock().refuses_address = true;
    assert!((0..100).filter(|_| group.run(&[0, 1]) == [1]).count() > 90);
    group.kernels[0].lock().refuses_address = false;
    assert!((0..40).any(|_| group.run(&[0, 1]) == [0]));
}

#[test]
fn each_partition_has_one_holder_if_the_address_is_taken_without_a_quorum() {
    let mut group = Group::new(true);
    group.address.without_quorum = WithoutQuorum::Take;
    assert_eq!(group.run(&[2]), [2]);
    assert_eq!(group.run_without_quorum(&[&[0, 1, 2]]), [2]);
    assert_eq!(group.run_without_quorum(&[&[1, 0], &[2]]), [0, 2]);
    assert_eq!(group.run_without_quorum(&[&[0, 1, 2]]), [0]);
    assert_eq!(group.run_without_quorum(&[&[2, 1]]), [1]);
    group.elect();
    group.run_round(1, true);
    assert_eq!(group.answering(), [1], "the return of the quorum does not interrupt it");
    assert_eq!(group.run(&[1]), [1]);
    assert_eq!(group.run(&[0, 1, 2]), [0]);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A member runs a complete round.
    Round(usize, bool),
    /// A member is stopped after it has received an answer and read its clock.
    Stop(usize),
    /// A member's request gets no answer.
    Lose(usize, bool),
    /// One of the last requests arrives late, or again.
    Deliver(usize),
    Restart(usize),
    Elect,
    /// The address is removed and added again.
    AddAgain,
    Wait(Duration),
}

fn step() -> impl Strategy<Value = Step> {
    let request = || (0..3usize, prop::bool::weighted(0.8));
    let times = vec![Duration::from_millis(30), LEASE_REQUEST_INTERVAL, ADDRESS_LEASE, ADDRESS_LEASE_WAIT];
    prop_oneof![
        24 => request().prop_map(|(member, is_ready)| Step::Round(member, is_ready)),
        2 => (0..3usize).prop_map(Step::Stop),
        2 => request().prop_map(|(member, is_ready)| Step::Lose(member, is_ready)),
        4 => (1..20usize).prop_map(Step::Deliver),
        1 => (0..3usize).prop_map(Step::Restart),
        1 => prop_oneof![Just(Step::Elect), Just(Step::AddAgain)],
        4 => prop::sample::select(times).prop_map(Step::Wait),
    ]
}

proptest! {
    #[test]
    fn two_machines_never_answer_for_one_address(preempt: bool, steps in prop::collection::vec(step(), 400)) {
        let mut group = Group::new(preempt);
        let mut stopped: [Option<(AddressLeases, BootTime)>; 3] = Default::default();
        for step in steps {
            match step {
                Step::Round(member, _) | Step::Stop(member) | Step::Lose(member, _) if stopped[member].is_some() => {
                    let (answer, then) = stopped[member].take().expect("is stopped");
                    group.holders[member].accept(&answer, then);
                }
                Step::Round(member, is_ready) => group.run_round(member, is_ready),
                Step::Stop(member) => {
                    let request = group.send(member, true);
                    stopped[member] = group.deliver(request).zip(Some(BootTime(group.now)));
                }
                Step::Lose(member, is_ready) => {
                    group.send(member, is_ready);
                    group.holders[member].note_no_answer(BootTime(group.now));
                }
                Step::Deliver(age) => drop(group.deliver(group.sent.len().saturating_sub(age))),
                Step::Restart(member) => {
                    stopped[member] = None;
                    group.holders[member] = Holder::new(MEMBERS[member], group.kernels[member].clone());
                }
                Step::Elect => group.elect(),
                Step::AddAgain => {
                    group.table.answer(&[], &MEMBERS.into(), MEMBERS[0], &[], group.start + group.now);
                }
                Step::Wait(time) => group.wait(time),
            }
            prop_assert!(group.answering().len() <= 1, "{:?} after {step:?}", group.answering());
        }
        if preempt {
            // The last holder keeps it for a while.
            group.run(&[0, 1, 2]);
            prop_assert_eq!(group.run(&[0, 1, 2]), [0]);
        }
        prop_assert_eq!(group.run(&[0, 1, 2]).len(), 1, "one member holds it when the faults end");
    }
}
