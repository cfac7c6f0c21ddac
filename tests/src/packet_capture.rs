//! Captures the traffic of all network interfaces of this machine, including loopback. Requires root.

use rustix::net::sockopt::{Timeout, set_socket_recv_buffer_size_force, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketType, recv, socket};
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// ETH_P_ALL in network byte order.
const EVERYTHING: u32 = 0x0003_u16.to_be() as u32;
const FRAME_MAX_BYTES: usize = 128 * 1024;
/// The size of the kernel's buffer, which is used while the capturing thread waits for the processor.
const BUFFER_BYTES: usize = 64 * 1024 * 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A running capture.
pub struct Capture {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<Vec<u8>>>,
}

impl Capture {
    /// Starts to capture.
    pub fn begin() -> Self {
        let protocol = Protocol::from_raw(NonZeroU32::new(EVERYTHING).expect("is not 0"));
        let socket = socket(AddressFamily::PACKET, SocketType::RAW, Some(protocol))
            .expect("capturing packets needs root (CAP_NET_RAW)");
        set_socket_timeout(&socket, Timeout::Recv, Some(POLL_INTERVAL)).expect("sets the timeout");
        set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES).expect("a large buffer needs root");
        let stop = Arc::new(AtomicBool::new(false));
        let should_stop = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut frames = Vec::new();
            let mut frame = vec![0; FRAME_MAX_BYTES];
            loop {
                // Packets that arrived before the end are still read. There is no wait for later ones.
                let is_stopping = should_stop.load(Ordering::Relaxed);
                let flags = if is_stopping { RecvFlags::DONTWAIT } else { RecvFlags::empty() };
                match recv(&socket, &mut frame[..], flags) {
                    Ok((count, _)) => frames.push(frame[..count].to_vec()),
                    Err(_) if is_stopping => return frames,
                    Err(_) => {}
                }
            }
        });
        Self { stop, thread }
    }

    /// Ends the capture, and returns its result.
    pub fn end(self) -> Traffic {
        self.stop.store(true, Ordering::Relaxed);
        Traffic { frames: self.thread.join().expect("the capture does not panic") }
    }
}

/// The captured traffic.
pub struct Traffic {
    /// All frames in the order of their arrival.
    pub frames: Vec<Vec<u8>>,
}

/// A direction of a TCP connection: addresses and ports of the sender and the receiver.
type Direction = [u8; 12];

impl Traffic {
    /// Only the TCP packets from and to these ports.
    pub fn at_ports(mut self, ports: &[u16]) -> Self {
        let is_wanted = |[.., a, b, c, d]: Direction| {
            [[a, b], [c, d]].iter().any(|port| ports.contains(&u16::from_be_bytes(*port)))
        };
        self.frames.retain(|frame| segment(frame).is_some_and(|(direction, ..)| is_wanted(direction)));
        self
    }

    /// The total length of all frames.
    pub fn bytes(&self) -> usize {
        self.frames.iter().map(Vec::len).sum()
    }

    /// The data that was sent over TCP (IPv4), reassembled: one stream for each direction of each connection,
    /// and an additional one after each gap in the capture.
    pub fn streams(&self) -> Vec<Vec<u8>> {
        let mut directions: BTreeMap<Direction, Vec<(u32, &[u8])>> = BTreeMap::new();
        for (direction, sequence, payload) in self.frames.iter().filter_map(|frame| segment(frame)) {
            directions.entry(direction).or_default().push((sequence, payload));
        }
        directions.into_values().flat_map(reassemble).collect()
    }
}

/// The direction, sequence number and payload of a frame, if it is a TCP packet over IPv4 with data.
fn segment(frame: &[u8]) -> Option<(Direction, u32, &[u8])> {
    const ETHERNET_BYTES: usize = 14;
    const IPV4: [u8; 2] = [0x08, 0x00];
    const TCP: u8 = 6;
    if frame.get(12..ETHERNET_BYTES)? != IPV4 {
        return None;
    }
    let packet = &frame[ETHERNET_BYTES..];
    let (first, total) = (*packet.first()?, u16::from_be_bytes(packet.get(2..4)?.try_into().ok()?));
    // The kernel writes a length of 0 for a packet that a network adapter would split.
    let packet = if total == 0 { packet } else { packet.get(..usize::from(total))? };
    if first >> 4 != 4 || *packet.get(9)? != TCP {
        return None;
    }
    let tcp = packet.get(usize::from(first & 0x0F) * 4..)?;
    let mut direction = [0; 12];
    direction[..8].copy_from_slice(packet.get(12..20)?);
    direction[8..].copy_from_slice(tcp.get(..4)?);
    let sequence = u32::from_be_bytes(tcp.get(4..8)?.try_into().ok()?);
    let payload = tcp.get(usize::from(*tcp.get(12)? >> 4) * 4..)?;
    (!payload.is_empty()).then_some((direction, sequence, payload))
}

/// Sorts segments by their sequence numbers, which wrap around, and removes duplicates: on the loopback
/// interface every frame appears twice, and TCP retransmits.
fn reassemble(segments: Vec<(u32, &[u8])>) -> Vec<Vec<u8>> {
    let Some(&(origin, _)) = segments.first() else { return Vec::new() };
    let from_origin = |sequence: u32| i64::from(sequence.wrapping_sub(origin).cast_signed());
    let mut segments: Vec<(i64, &[u8])> = segments.into_iter().map(|(s, p)| (from_origin(s), p)).collect();
    segments.sort_by_key(|(at, payload)| (*at, payload.len()));
    let mut runs: Vec<Vec<u8>> = Vec::new();
    let mut end = i64::MIN;
    for (at, payload) in segments {
        let stop = at + i64::try_from(payload.len()).expect("a frame is short");
        match runs.last_mut() {
            Some(run) if at <= end => {
                let known = usize::try_from(end - at).expect("is not negative").min(payload.len());
                run.extend_from_slice(&payload[known..]);
            }
            _ => runs.push(payload.to_vec()),
        }
        end = end.max(stop);
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(from: u16, sequence: u32, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; 12];
        frame.extend([0x08, 0x00]);
        let total = u16::try_from(40 + payload.len()).expect("is short");
        frame.extend([0x45, 0]);
        frame.extend(total.to_be_bytes());
        frame.extend([0, 0, 0, 0, 64, 6, 0, 0, 127, 0, 0, 1, 127, 0, 0, 1]);
        frame.extend(from.to_be_bytes());
        frame.extend(9_u16.to_be_bytes());
        frame.extend(sequence.to_be_bytes());
        frame.extend([0, 0, 0, 0, 0x50, 0, 0, 0, 0, 0, 0, 0]);
        frame.extend(payload);
        // The padding of a short frame is not part of the payload.
        frame.extend([0xEE; 3]);
        frame
    }

    #[test]
    fn tcp_segments_are_reassembled_in_order() {
        let high = u32::MAX - 1;
        let frames = vec![
            frame(1, high, b"abcd"),
            frame(2, 70, b"other"),
            frame(1, 6, b"ij"),
            frame(1, 2, b"efgh"),
            frame(1, high, b"abcd"),
            frame(1, 0, b"cdef"),
            frame(1, 5, b"hij"),
            frame(1, 100, b"behind a gap"),
            b"too short".to_vec(),
        ];
        let streams = Traffic { frames }.streams();
        let texts: Vec<_> = streams.iter().map(|s| String::from_utf8_lossy(s)).collect();
        assert_eq!(texts, ["abcdefghij", "behind a gap", "other"]);
    }
}
