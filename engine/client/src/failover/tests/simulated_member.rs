//! Simulated members: sockets that answer, fail, do not respond, or close the connection. The tests of the
//! PKCS#11 module use them as well.

use keyraft_client::clock::Clock;
use keyraft_client::domain::LogIndex;
use keyraft_client::protocol::{
    Answer, ApiError, ClientRequest, FailureKind, Hello, Request, Response, SlotAnswer, SlotReply,
    SlotRequest,
};
use keyraft_client::{codec, limits};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The behaviour of a simulated member.
#[derive(Clone, Copy, Debug)]
pub enum Behaviour {
    /// Answers after this time, and reports in the meantime that it is working.
    Works(Duration),
    /// Answers with the result of this function.
    Answers(fn(SlotRequest) -> SlotAnswer),
    /// Accepts calls but does not answer. Sends no greeting either.
    Stopped,
    /// Closes the connection after receiving a call.
    HangsUp,
    /// Closes every connection, as if no member were running.
    Gone,
    /// Returns this error.
    Fails(&'static FailureKind),
}

/// The frames of the protocol. The order of the variants is the wire format.
#[derive(Deserialize)]
enum RequestFrame {
    #[expect(dead_code, reason = "its content is not used")]
    Hello(Hello),
    Ping,
    Request(Request),
}

#[derive(Serialize)]
enum ResponseFrame {
    Welcome(Hello),
    #[expect(dead_code, reason = "keeps the order")]
    Refused(ApiError),
    Pong,
    Response(Response),
    Working,
}

/// A socket that behaves like a member.
pub struct SimulatedMember {
    pub path: PathBuf,
    behaviour: Arc<Mutex<Behaviour>>,
    /// For each call, how long its caller was still going to wait.
    pub calls: Arc<Mutex<Vec<Duration>>>,
    pub greetings: Arc<AtomicU32>,
}

impl SimulatedMember {
    pub fn new(behaviour: Behaviour) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("keyraft-member-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(name);
        let listener = UnixListener::bind(&path).expect("binds");
        let (calls, greetings) = <(Arc<Mutex<Vec<Duration>>>, Arc<AtomicU32>)>::default();
        let behaviour = Arc::new(Mutex::new(behaviour));
        let shared = (behaviour.clone(), calls.clone(), greetings.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (behaviour, calls, greetings) = shared.clone();
                std::thread::spawn(move || serve(stream, &behaviour, &calls, &greetings));
            }
        });
        Self { path, behaviour, calls, greetings }
    }

    pub fn set_behaviour(&self, behaviour: Behaviour) {
        *self.behaviour.lock() = behaviour;
    }

    pub fn calls(&self) -> u32 {
        self.calls.lock().len() as u32
    }
}

impl Drop for SimulatedMember {
    fn drop(&mut self) {
        // The socket may remain if this fails.
        let _ = std::fs::remove_file(&self.path);
    }
}

fn serve(
    mut stream: UnixStream,
    behaviour: &Mutex<Behaviour>,
    calls: &Mutex<Vec<Duration>>,
    greetings: &AtomicU32,
) -> Option<()> {
    loop {
        let mut header = [0; 4];
        stream.read_exact(&mut header).ok()?;
        let mut body = vec![0; u32::from_be_bytes(header) as usize];
        stream.read_exact(&mut body).ok()?;
        let (id, frame): (u64, RequestFrame) = codec::decode(&body, body.len()).expect("is a frame");
        while matches!(*behaviour.lock(), Behaviour::Stopped) {
            std::thread::sleep(Duration::from_millis(5));
        }
        let reply = match frame {
            RequestFrame::Hello(_) if matches!(*behaviour.lock(), Behaviour::Gone) => return None,
            RequestFrame::Hello(_) => {
                greetings.fetch_add(1, Ordering::Relaxed);
                ResponseFrame::Welcome(Hello::application())
            }
            RequestFrame::Ping => ResponseFrame::Pong,
            RequestFrame::Request(request) => {
                let Request::Client(call) = &request else { panic!("{request:?}") };
                calls.lock().push(call.time_left());
                let current = *behaviour.lock();
                ResponseFrame::Response(answer(current, id, request, &mut stream)?)
            }
        };
        send(&mut stream, id, &reply)?;
    }
}

fn answer(behaviour: Behaviour, id: u64, request: Request, stream: &mut UnixStream) -> Option<Response> {
    let response = |answer| {
        let reply = SlotReply::new(LogIndex(1), answer);
        Response::Client(Answer::Slot(Box::new(reply)))
    };
    match behaviour {
        Behaviour::Answers(function) => {
            let Request::Client(ClientRequest::Slot(call)) = request else { panic!("{request:?}") };
            Some(response(function(call.request)))
        }
        Behaviour::Works(time) => {
            let end = Clock.now() + time;
            while Clock.now() + limits::WORKING_INTERVAL < end {
                std::thread::sleep(limits::WORKING_INTERVAL);
                send(stream, id, &ResponseFrame::Working)?;
            }
            std::thread::sleep(end.saturating_duration_since(Clock.now()));
            Some(response(SlotAnswer::Done))
        }
        Behaviour::Fails(kind) => Some(Response::Failed(ApiError::new(kind.clone(), "simulated error"))),
        Behaviour::HangsUp | Behaviour::Gone | Behaviour::Stopped => None,
    }
}

fn send(stream: &mut UnixStream, id: u64, reply: &ResponseFrame) -> Option<()> {
    let body = codec::encode(&(id, reply)).expect("encodes");
    let mut frame = u32::try_from(body.len()).expect("is short").to_be_bytes().to_vec();
    frame.extend(body);
    stream.write_all(&frame).ok()
}
