//! The switch between the members. All packets pass through this process, which drops, duplicates and delays
//! them as the nemesis demands, and searches them for plaintext keys.

use super::leaks::{FLOW_BYTES, TrafficScanner};
use crate::limits;
use crate::rng::Rng;
use crate::sim::parts::lock;
use keyraft_core::clock::Clock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The quality of a member's links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkQuality {
    /// Percentage of lost packets.
    pub loss: u64,
    /// Percentage of duplicated packets.
    pub duplicate: u64,
    /// Maximum delay, milliseconds. Random delays also change the order.
    pub delay_ms: u64,
}

/// The current state of the links.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LinkFaults {
    /// Interrupted links, each from the first member to the second.
    cut_links: BTreeSet<(usize, usize)>,
    quality: Vec<LinkQuality>,
}

impl LinkFaults {
    /// The links of both ends are taken into account.
    fn between(&self, from: usize, to: usize) -> LinkQuality {
        let of = |member: usize| self.quality.get(member).copied().unwrap_or_default();
        let (one, other) = (of(from), of(to));
        LinkQuality {
            loss: one.loss.max(other.loss),
            duplicate: one.duplicate.max(other.duplicate),
            delay_ms: one.delay_ms.max(other.delay_ms),
        }
    }

    /// The delay of each copy of a packet, milliseconds. Empty for a lost packet.
    fn copy_delays(&self, from: usize, to: usize, rng: &mut Rng) -> Vec<u64> {
        let quality = self.between(from, to);
        if self.cut_links.contains(&(from, to)) || rng.below(100) < quality.loss {
            return Vec::new();
        }
        let copies = if rng.below(100) < quality.duplicate { 2 } else { 1 };
        (0..copies).map(|_| if quality.delay_ms == 0 { 0 } else { rng.below(quality.delay_ms + 1) }).collect()
    }
}

/// The switch. Its thread ends when this is dropped.
#[derive(Debug)]
pub struct Switch {
    faults: Arc<Mutex<LinkFaults>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<TrafficScanner>>,
}

impl Switch {
    /// Connects these devices. `scanner` searches all packets.
    pub fn new(ports: Vec<OwnedFd>, seed: u64, scanner: TrafficScanner) -> Self {
        let faults = Arc::new(Mutex::new(LinkFaults {
            quality: vec![LinkQuality::default(); ports.len()],
            ..LinkFaults::default()
        }));
        let stop = Arc::new(AtomicBool::new(false));
        let worker = Worker::new(ports, Arc::clone(&faults), Rng::new(seed), scanner);
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || worker.run(&stopped));
        Self { faults, stop, thread: Some(thread) }
    }

    /// Sets the interrupted links, each from the first member to the second. Their packets are dropped
    /// silently.
    pub fn set_cut_links(&self, cut: BTreeSet<(usize, usize)>) {
        lock(&self.faults).cut_links = cut;
    }

    /// Changes the quality of a member's links.
    pub fn change_quality(&self, member: usize, change: impl Fn(&mut LinkQuality)) {
        lock(&self.faults).quality.get_mut(member).into_iter().for_each(change);
    }

    /// Ends the switch, and returns the result of the search. None if it was already ended.
    pub fn end(&mut self) -> Option<TrafficScanner> {
        self.stop.store(true, Ordering::Relaxed);
        // A panic was already printed. There is no result in that case.
        self.thread.take().and_then(|thread| thread.join().ok())
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.end();
    }
}

/// Sorted by the time of delivery, then by arrival.
type DelayedPacket = Reverse<(Instant, u64, usize, Vec<u8>)>;

#[derive(derive_new::new)]
struct Worker {
    ports: Vec<OwnedFd>,
    faults: Arc<Mutex<LinkFaults>>,
    rng: Rng,
    #[new(default)]
    delayed: BinaryHeap<DelayedPacket>,
    #[new(default)]
    sequence: u64,
    scanner: TrafficScanner,
}

/// Interval in which the thread checks whether it should end.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Worker {
    fn run(mut self, end: &AtomicBool) -> TrafficScanner {
        let mut packet = vec![0; usize::from(u16::MAX)];
        while !end.load(Ordering::Relaxed) {
            self.wait();
            for from in 0..self.ports.len() {
                while let Some(Ok(count)) =
                    self.ports.get(from).map(|port| rustix::io::read(port, &mut packet))
                {
                    self.receive(from, packet.get(..count).unwrap_or_default());
                }
            }
            self.send_due();
        }
        self.scanner
    }

    /// Waits until a packet arrives or is due.
    fn wait(&self) {
        let next = self.delayed.peek().map(|Reverse((due, ..))| due.saturating_duration_since(Clock.now()));
        let wait = next.unwrap_or(STOP_CHECK_INTERVAL).min(STOP_CHECK_INTERVAL);
        let wait = Timespec {
            tv_sec: i64::try_from(wait.as_secs()).unwrap_or(0),
            tv_nsec: i64::from(wait.subsec_nanos()),
        };
        let mut all: Vec<PollFd<'_>> =
            self.ports.iter().map(|port| PollFd::new(port, PollFlags::IN)).collect();
        // A signal ends the wait early, which is harmless.
        let _ = poll(&mut all, Some(&wait));
    }

    fn receive(&mut self, from: usize, packet: &[u8]) {
        // The addresses are 10.77.0.1 etc. Other packets are ignored.
        let [10, 77, 0, last] = packet.get(16..20).unwrap_or_default() else { return };
        let to = usize::from(*last).wrapping_sub(1);
        if to >= self.ports.len() || to == from {
            return;
        }
        if let Some((flow, payload)) = tcp_payload(packet) {
            self.scanner.scan(flow, payload);
        }
        let delays = lock(&self.faults).copy_delays(from, to, &mut self.rng);

        for delay_ms in delays {
            if delay_ms == 0 {
                self.send(to, packet);
            } else if self.delayed.len() < limits::DELAYED_PACKETS_MAX {
                self.sequence += 1;
                let due = Clock.now() + Duration::from_millis(delay_ms);
                self.delayed.push(Reverse((due, self.sequence, to, packet.to_vec())));
            }
        }
    }

    fn send(&self, to: usize, packet: &[u8]) {
        if let Some(port) = self.ports.get(to) {
            // If the queue is full, packets are lost, like in a real switch.
            let _ = rustix::io::write(port, packet);
        }
    }

    fn send_due(&mut self) {
        let now = Clock.now();
        while self.delayed.peek().is_some_and(|Reverse((due, ..))| *due <= now) {
            if let Some(Reverse((_, _, to, packet))) = self.delayed.pop() {
                self.send(to, &packet);
            }
        }
    }
}

/// The data of a TCP packet, with the direction of its connection.
fn tcp_payload(packet: &[u8]) -> Option<([u8; FLOW_BYTES], &[u8])> {
    let begin = usize::from(packet.first()? & 0x0f) * 4;
    let tcp = packet.get(begin..).filter(|_| packet.get(9) == Some(&6))?;
    let payload = tcp.get(usize::from(tcp.get(12)? >> 4) * 4..)?;
    let mut flow = [0; FLOW_BYTES];
    flow[..8].copy_from_slice(packet.get(12..20)?);
    flow[8..].copy_from_slice(tcp.get(..4)?);
    Some((flow, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_lost_and_duplicated_at_the_configured_rates() {
        let mut faults = LinkFaults { quality: vec![LinkQuality::default(); 3], ..LinkFaults::default() };
        faults.quality[1] = LinkQuality { loss: 20, duplicate: 50, delay_ms: 9 };
        let mut rng = Rng::new(4);
        let delays: Vec<Vec<u64>> = (0..1000).map(|_| faults.copy_delays(0, 1, &mut rng)).collect();
        let packets_with = |copies: usize| delays.iter().filter(|delays| delays.len() == copies).count();
        assert!((150..250).contains(&packets_with(0)), "{}", packets_with(0));
        assert!((300..500).contains(&packets_with(2)), "{}", packets_with(2));
        assert!(
            delays.iter().flatten().all(|delay_ms| *delay_ms <= 9)
                && delays.iter().flatten().any(|delay_ms| *delay_ms > 5)
        );
        assert_eq!(faults.copy_delays(0, 2, &mut rng), [0], "other links are good");
        faults.cut_links.insert((2, 0));
        assert_eq!(faults.copy_delays(2, 0, &mut rng), [0; 0]);
        assert_eq!(faults.copy_delays(0, 2, &mut rng), [0], "the other way is open");
    }

    #[test]
    fn tcp_payload_is_found_after_the_headers() {
        let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, 6, 0, 0, 10, 77, 0, 1, 10, 77, 0, 2];
        packet.extend([1, 2, 3, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, 0, 0, 0, 0, 0, 0, 0]);
        packet.extend(b"hello");
        let (flow, payload) = tcp_payload(&packet).expect("is TCP");
        assert_eq!(payload, b"hello");
        assert_eq!(flow, [10, 77, 0, 1, 10, 77, 0, 2, 1, 2, 3, 4]);
        packet[9] = 17;
        assert_eq!(tcp_payload(&packet), None, "is not TCP");
        assert_eq!(tcp_payload(&[0x45]), None);
    }
}
