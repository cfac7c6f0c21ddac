//! Ports of 127.0.0.1 for servers. A port is unbound before its server starts and while that is restarted, so
//! binding it once does not keep other test processes from choosing it. Each process reserves blocks of ports.

use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Mutex;

/// Below the range that the kernel uses for outgoing connections.
const PORTS: Range<u16> = 12_000..30_000;
const BLOCK_PORTS: u16 = 100;

/// A free port that no other test gets while this process runs.
pub fn free_port() -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().expect("ports were left");
    loop {
        if let Some(port) = unused.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()) {
            return port;
        }
        *unused = reserve_block();
    }
}

/// The reservation is an abstract socket, because it has the same scope as a port, and ends with the process.
fn reserve_block() -> Range<u16> {
    for first in PORTS.step_by(usize::from(BLOCK_PORTS)) {
        let name = SocketAddr::from_abstract_name(format!("keyraft-test-ports-{first}")).expect("is short");
        if let Ok(reservation) = UnixListener::bind_addr(&name) {
            std::mem::forget(reservation);
            return first..first + BLOCK_PORTS;
        }
    }
    panic!("no port is free on 127.0.0.1");
}
