//! The requests to the programs with their results, and the conditions that these must satisfy.

use keyraft_core::clock::Clock;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, RwLock, RwLockWriteGuard};
use std::time::{Duration, Instant};

/// A completed request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The program.
    pub program: &'static str,
    /// When it was sent.
    pub begun: Instant,
    /// When its result was known.
    pub ended: Instant,
    /// The error, if it failed.
    pub outcome: Result<(), String>,
}

/// A completed fault.
#[derive(Clone, Debug)]
pub struct CompletedFault {
    /// Its name in reports.
    pub name: String,
    /// Requests that began from then on count for this fault.
    pub begun: Instant,
    /// The time in which no member was running, if the fault includes that.
    pub all_down: Option<(Instant, Instant)>,
    /// When all members were in sync again.
    pub repaired: Instant,
    /// Requests that began until then count for this fault.
    pub ended: Instant,
    /// The number of requests that each program must answer after the repair.
    pub answers_required: usize,
}

/// All requests of a run.
#[derive(Default)]
pub struct Requests {
    finished: Mutex<Vec<Request>>,
    /// Clients hold the read lock during a request.
    running: RwLock<()>,
    stopped: AtomicBool,
}

impl Requests {
    /// A client that sends requests to a program until [`Requests::stop`], with a pause after each.
    pub fn repeat(&self, program: &'static str, pause: Duration, request: impl Fn() -> Result<(), String>) {
        while !self.stopped.load(Ordering::Relaxed) {
            {
                // A panic during a fault has ended the test.
                let Ok(_running) = self.running.read() else { return };
                let begun = Clock.now();
                let outcome = request();
                let finished_request = Request { program, begun, ended: Clock.now(), outcome };
                self.finished.lock().expect("no client panics").push(finished_request);
            }
            std::thread::sleep(pause);
        }
    }

    /// Waits until no request is in progress, and prevents new ones as long as the result exists.
    pub fn hold(&self) -> RwLockWriteGuard<'_, ()> {
        self.running.write().expect("no fault has panicked")
    }

    /// Ends the clients.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Ends the clients when the result is dropped. Their threads are joined even if a fault panics.
    pub fn stop_on_drop(&self) -> StopClients<'_> {
        StopClients(self)
    }

    /// The requests that have ended so far.
    pub fn so_far(&self) -> Vec<Request> {
        self.finished.lock().expect("no client panics").clone()
    }
}

/// See [`Requests::stop_on_drop`].
pub struct StopClients<'a>(&'a Requests);

impl Drop for StopClients<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// The number of completed requests to a program that started after this time.
pub fn ended_since(requests: &[Request], program: &str, since: Instant) -> usize {
    requests.iter().filter(|request| request.program == program && request.begun >= since).count()
}

/// The result of a program for one fault.
#[derive(Debug, PartialEq, Eq)]
pub struct Evaluation {
    /// The number of requests that had to succeed.
    pub requests: usize,
    /// How many of them failed.
    pub failed: usize,
    /// The duration of the longest of them.
    pub longest: Duration,
    /// A line for the report.
    pub row: String,
    /// The problem, if there is one.
    pub problem: Option<String>,
}

/// Checks the requests to a program for one fault. Requests that were in progress while no member was running
/// may fail. All others must succeed, and there must be enough of them after the repair.
pub fn evaluate(requests: &[Request], program: &str, fault: &CompletedFault) -> Evaluation {
    let during = |request: &&Request| (fault.begun..=fault.ended).contains(&request.begun);
    let overlaps_downtime = |request: &&Request| {
        fault
            .all_down
            .is_some_and(|(down_since, up_since)| request.begun < up_since && request.ended > down_since)
    };
    let requests_in_fault = requests.iter().filter(|request| request.program == program).filter(during);
    let (ignored, counted): (Vec<_>, Vec<_>) = requests_in_fault.partition(overlaps_downtime);
    let failed: Vec<_> = counted.iter().filter(|request| request.outcome.is_err()).collect();
    let after = ended_since(requests, program, fault.repaired);
    let longest = counted.iter().map(|request| request.ended.duration_since(request.begun)).max();
    let (longest, required) = (longest.unwrap_or_default(), fault.answers_required);

    let mut row = format!("{program}, {}: {} of {} requests failed", fault.name, failed.len(), counted.len());
    let _ = write!(row, ", the longest took {:.1} s", longest.as_secs_f64());
    if fault.all_down.is_some() {
        let failed = ignored.iter().filter(|request| request.outcome.is_err()).count();
        let _ = write!(row, "; while no member was running, {failed} of {}", ignored.len());
    }
    let problem = match failed.first().map(|request| (request, &request.outcome)) {
        Some((first, Err(error))) => {
            let seconds = first.begun.saturating_duration_since(fault.begun).as_secs_f64();
            Some(format!("{row}. The first failed began {seconds:.1} s after the fault: {error}"))
        }
        _ if after < required => {
            Some(format!("{row}. Only {after} of {required} requests finished after the repair"))
        }
        _ => None,
    };
    Evaluation { requests: counted.len(), failed: failed.len(), longest, row, problem }
}

/// A fault of ten seconds. No member is running from the second to the fifth, and all are back at the eighth.
/// `late` of the later requests fail.
#[test]
fn requests_may_fail_only_while_no_member_is_running() {
    let start = Clock.now();
    let at = |seconds: u64| start + Duration::from_secs(seconds);
    let fault = CompletedFault {
        name: "all members down".into(),
        begun: at(0),
        all_down: Some((at(2), at(5))),
        repaired: at(8),
        ended: at(10),
        answers_required: 12,
    };
    let request = |start, end, good: bool| {
        let outcome = if good { Ok(()) } else { Err("refused".to_string()) };
        Request { program: "nginx", begun: at(start), ended: at(end), outcome }
    };
    let problem_with = |more: &[Request]| {
        let good = std::iter::repeat_n(request(9, 9, true), fault.answers_required - 1);
        let all: Vec<Request> = good.chain(more.iter().cloned()).collect();
        evaluate(&all, "nginx", &fault).problem
    };
    assert_eq!(problem_with(&[request(1, 3, false), request(4, 7, false), request(9, 9, true)]), None);
    assert!(problem_with(&[request(9, 9, true), request(0, 1, false)]).is_some(), "a member was running");
    assert!(
        problem_with(&[request(9, 9, true), request(5, 6, false)]).is_some(),
        "a member was running again"
    );
    assert!(problem_with(&[request(6, 7, true)]).is_some(), "too few after all were back");
}
