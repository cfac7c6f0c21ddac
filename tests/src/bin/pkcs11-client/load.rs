//! Threads that use and change keys continuously, and the longest pause of any of them.

use crate::raw::{CallError, CallResult, Module};
use cryptoki_sys::{CK_OBJECT_HANDLE, CK_SLOT_ID};
use keyraft_core::clock::Clock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Errors that are printed. Further ones are only counted.
const PRINTED_ERRORS_MAX: usize = 5;

/// The pause before each signature of [`LoadKind::PacedSigning`].
const PACE: Duration = Duration::from_millis(40);

/// What the threads do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoadKind {
    /// They sign as fast as possible, and one more thread changes keys.
    SigningAndChanges,
    /// They only sign, which needs no quorum, and leave processor time for a large group.
    PacedSigning,
    /// They only sign, as fast as possible.
    UnpacedSigning,
}

/// The results of one thread.
#[derive(Debug)]
struct ThreadStats {
    /// The time of its last success.
    last_success: Instant,
    /// The longest time between two successes since the last query.
    longest_pause: Duration,
    succeeded: u64,
    failed: u64,
    errors: Vec<String>,
}

impl ThreadStats {
    fn record(&mut self, result: CallResult<()>) {
        match result {
            Ok(()) => {
                let now = Clock.now();
                self.longest_pause = self.longest_pause.max(now.saturating_duration_since(self.last_success));
                self.last_success = now;
                self.succeeded += 1;
            }
            Err(CallError { code, by }) => {
                self.failed += 1;
                if self.errors.len() < PRINTED_ERRORS_MAX {
                    self.errors.push(format!("{code:#x} {by}"));
                }
            }
        }
    }
}

/// Threads that sign, and one that creates keys, uses each, and deletes every second one.
pub struct Load {
    stop: Arc<AtomicBool>,
    signers: Vec<(Arc<Mutex<ThreadStats>>, JoinHandle<()>)>,
    key_writer: Option<(Arc<Mutex<ThreadStats>>, JoinHandle<()>)>,
}

impl Load {
    /// Starts the threads that sign with a key, and the one that changes keys.
    pub fn start(
        module: &Arc<Module>,
        slot: CK_SLOT_ID,
        kind: LoadKind,
        threads: u64,
        key: CK_OBJECT_HANDLE,
    ) -> CallResult<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let start_thread = |mut work: Box<dyn FnMut(u64) -> CallResult<()> + Send>| {
            let stats = ThreadStats {
                last_success: Clock.now(),
                longest_pause: Duration::ZERO,
                succeeded: 0,
                failed: 0,
                errors: Vec::new(),
            };
            let stats = Arc::new(Mutex::new(stats));
            let (stop, thread_stats) = (stop.clone(), stats.clone());
            let thread = std::thread::spawn(move || {
                for round in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let result = work(round);
                    thread_stats.lock().unwrap_or_else(PoisonError::into_inner).record(result);
                }
            });
            (stats, thread)
        };
        let mut signers = Vec::new();
        for _ in 0..threads {
            let (module, session) = (module.clone(), module.open(slot, false)?);
            signers.push(start_thread(Box::new(move |_| {
                if kind == LoadKind::PacedSigning {
                    std::thread::sleep(PACE);
                }
                module.sign(session, key).map(|_| ())
            })));
        }
        if kind != LoadKind::SigningAndChanges {
            return Ok(Self { stop, signers, key_writer: None });
        }
        let (module, session) = (module.clone(), module.open(slot, true)?);
        let key_writer = start_thread(Box::new(move |round| {
            let key = module.aes(session, true, &format!("load-{round}"))?;
            module.encrypt_zeros(session, key)?;
            if round % 2 == 0 { Ok(()) } else { module.destroy(session, key) }
        }));
        Ok(Self { stop, signers, key_writer: Some(key_writer) })
    }

    /// The number of signatures of each thread, separated by spaces.
    pub fn signatures(&self) -> String {
        let count =
            |stats: &Mutex<ThreadStats>| stats.lock().unwrap_or_else(PoisonError::into_inner).succeeded;
        self.signers.iter().map(|(stats, _)| count(stats).to_string()).collect::<Vec<_>>().join(" ")
    }

    /// The longest pauses since the last query, milliseconds: of operations, and of changes.
    pub fn pauses(&self) -> (u128, u128) {
        let longest = |stats: &Mutex<ThreadStats>| {
            let mut stats = stats.lock().unwrap_or_else(PoisonError::into_inner);
            let current = Clock.now().saturating_duration_since(stats.last_success);
            std::mem::take(&mut stats.longest_pause).max(current).as_millis()
        };
        let operations = self.signers.iter().map(|(stats, _)| longest(stats)).max().unwrap_or_default();
        (operations, self.key_writer.as_ref().map_or(0, |(stats, _)| longest(stats)))
    }

    /// Ends the threads. Returns the numbers of successful operations and changes, the number of failures,
    /// and some of their errors.
    pub fn end(self) -> String {
        self.stop.store(true, Ordering::Relaxed);
        let (mut counts, mut failed, mut errors) = ([0, 0], 0, Vec::new());
        let all = self
            .signers
            .into_iter()
            .map(|thread| (0, thread))
            .chain(self.key_writer.map(|thread| (1, thread)));
        for (kind, (stats, thread)) in all {
            if thread.join().is_err() {
                errors.push("a thread panicked".into());
                failed += 1;
            }
            let mut stats = stats.lock().unwrap_or_else(PoisonError::into_inner);
            counts[kind] += stats.succeeded;
            failed += stats.failed;
            errors.append(&mut stats.errors);
        }
        format!("{} {} {failed} {}", counts[0], counts[1], errors.join(", "))
    }
}
