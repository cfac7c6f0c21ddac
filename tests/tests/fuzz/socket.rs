//! Sends invalid data to the Unix socket of a running member. The next valid request must be answered as
//! before, and the member's memory must not grow.

use crate::run::fuzz_inputs;
use crate::support::Group;
use crate::wire::{client_requests, hello_body, request_body};
use keyraft_client::Connection;
use keyraft_core::clock::Clock;
use keyraft_core::domain::LogIndex;
use keyraft_protocol::{Answer, ClientRequest, Hello, SlotCall};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;
use tokio::runtime::Runtime;

/// How long to wait until the member answers or closes the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a valid request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum growth of the process: four PINs are hashed in parallel with 19 MiB each, and the allocator
/// keeps some memory.
const GROWTH_MAX_KIB: u64 = 256 * 1024;

fn framed(body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).expect("short");
    [&length.to_be_bytes()[..], body].concat()
}

/// Data for both kinds of connections: a hello, then the same request twice.
fn streams() -> Vec<Vec<u8>> {
    let requests: Vec<_> = client_requests().iter().map(|request| framed(&request_body(request))).collect();
    let stream = |hello: &Hello| {
        let hello = framed(&hello_body(hello));
        requests.iter().map(move |request| [&hello[..], request, request].concat()).collect::<Vec<_>>()
    };
    [stream(&Hello::anonymous()), stream(&Hello::application())].concat()
}

/// Sends the data. True if the member has answered anything.
fn send(socket: &Path, bytes: &[u8]) -> bool {
    let mut stream = UnixStream::connect(socket).expect("the member listens");
    stream.set_write_timeout(Some(CLOSE_TIMEOUT)).expect("is set");
    stream.set_read_timeout(Some(CLOSE_TIMEOUT)).expect("is set");
    // The member may close the connection at any time.
    let sent = stream.write_all(bytes).and_then(|()| stream.shutdown(std::net::Shutdown::Write));
    let mut buffer = [0; 4096];
    let mut received = 0;
    // A call with an index that is not in the log yet waits for it, and receives keep-alive messages.
    let end = Clock.now() + CLOSE_TIMEOUT;
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        received += length;
        if Clock.now() >= end {
            break;
        }
    }
    sent.is_ok() && received > 0
}

/// The call of an application with an index that is not in the log yet.
fn call_with_future_index() -> Vec<u8> {
    let with_future_index = |request: ClientRequest| match request {
        ClientRequest::Slot(call) => {
            Some(ClientRequest::Slot(Box::new(SlotCall { seen: LogIndex(u64::MAX), ..*call })))
        }
        _ => None,
    };
    let request =
        client_requests().into_iter().find_map(with_future_index).expect("there is a call for the slot");
    [framed(&hello_body(&Hello::application())), framed(&request_body(&request))].concat()
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("reads the status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("there is VmRSS");
    line.trim_end_matches("kB").trim().parse().expect("a number")
}

#[test]
fn member_survives_hostile_socket_streams() {
    let runtime = Runtime::new().expect("a runtime");
    let mut group = Group::new();
    runtime.block_on(async {
        group.init().await;
        group.start(1).await;
    });
    let socket = group.socket(1);
    let before = resident_kib();
    let mut inputs = streams();
    inputs.push(call_with_future_index());
    fuzz_inputs(128, inputs, |bytes| {
        let is_answered = send(&socket, bytes);
        let mut application = Connection::open(&socket, keyraft_core::limits::CONNECT)
            .expect("a valid application is accepted");
        let status = application.call(&ClientRequest::Status, REQUEST_TIMEOUT);
        assert!(matches!(status, Ok(Answer::Status(_))), "{status:?}");
        let status = Connection::open_for_commands(&socket)
            .and_then(|mut operator| operator.call(&ClientRequest::Status, REQUEST_TIMEOUT));
        assert!(matches!(status, Ok(Answer::Status(_))), "{status:?}");
        let growth = resident_kib().saturating_sub(before);
        assert!(growth < GROWTH_MAX_KIB, "the memory has grown by {growth} KiB");
        is_answered
    });
    runtime.block_on(group.stop(1));
}
