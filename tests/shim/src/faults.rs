//! Simulates the faults that the rules describe, before or after the real call.

use crate::rules::{Effect, Rule, Rules, parse};
use cryptoki_sys::CKR_GENERAL_ERROR;
use parking_lot::{FairMutex, Mutex};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// Interval in which a hanging call checks whether its rule was removed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The rules in their file.
pub(crate) struct Control {
    path: Option<PathBuf>,
    inner: Mutex<Inner>,
    /// Locked by the call that the simulated device executes. Has the time until which the device is busy.
    device: FairMutex<Instant>,
}

#[derive(Default)]
struct Inner {
    stamp: Option<Stamp>,
    /// None if the file is invalid.
    rules: Option<Rules>,
    /// What all calls return while the connection is lost.
    disconnected: Option<u64>,
}

/// Identifies the content of the file: device, inode, length, time of change.
type Stamp = (u64, u64, u64, i64, i64);

fn stamp(path: &Path) -> Option<Stamp> {
    let meta = std::fs::metadata(path).ok()?;
    Some((meta.dev(), meta.ino(), meta.len(), meta.mtime(), meta.mtime_nsec()))
}

impl Control {
    pub(crate) fn new(path: Option<PathBuf>) -> Self {
        let inner = Inner { stamp: None, rules: Some(Rules::default()), disconnected: None };
        Self { path, inner: Mutex::new(inner), device: FairMutex::new(now()) }
    }

    /// The rules for this process, as configured in its environment.
    pub(crate) fn own() -> &'static Self {
        static OWN: OnceLock<Control> = OnceLock::new();
        OWN.get_or_init(|| Self::new(std::env::var_os("KEYRAFT_SHIM_RULES").map(PathBuf::from)))
    }

    /// Reads the file again if it has changed, then calls `work`.
    fn with_rules<T>(&self, work: impl FnOnce(&mut Option<Rules>) -> T) -> T {
        let mut inner = self.inner.lock();
        if let Some(path) = &self.path {
            let current = stamp(path);
            if current != inner.stamp {
                inner.stamp = current;
                inner.rules = match parse(&std::fs::read_to_string(path).unwrap_or_default()) {
                    Ok(rules) => Some(Rules::new(rules)),
                    Err(error) => {
                        eprintln!("keyraft-shim: {}: {error}", path.display());
                        None
                    }
                };
            }
        }
        work(&mut inner.rules)
    }

    fn has_rule(&self, rule: &Rule) -> bool {
        self.with_rules(|rules| rules.as_ref().is_some_and(|rules| rules.has(rule)))
    }

    /// Executes a function. `forward` calls the real module.
    pub(crate) fn around(&self, function: &str, forward: impl FnOnce() -> u64) -> u64 {
        let Ok(rule) = self.with_rules(|rules| rules.as_mut().map(|rules| rules.count(function)).ok_or(()))
        else {
            return CKR_GENERAL_ERROR;
        };
        let disconnected = {
            let mut inner = self.inner.lock();
            inner.disconnected.take_if(|_| function == "C_Initialize");
            inner.disconnected
        };
        if function == "C_Finalize" && disconnected.is_some() {
            return forward();
        }
        if let Some(code) = disconnected {
            return code;
        }
        let Some(rule) = rule else { return forward() };
        match rule.effect {
            Effect::Delay(duration) => {
                std::thread::sleep(duration);
                forward()
            }
            Effect::Serve(duration) => {
                // A device begins its next call at once, however late this machine wakes the last caller.
                let (arrival, mut busy_until) = (now(), self.device.lock());
                let result = forward();
                let end = now().max(arrival.max(*busy_until) + duration);
                *busy_until = end;
                drop(busy_until);
                std::thread::sleep(end.saturating_duration_since(now()));
                result
            }
            Effect::Overlap(duration) => {
                let (end, device) = (now() + duration, self.device.lock());
                let result = forward();
                drop(device);
                std::thread::sleep(end.saturating_duration_since(now()));
                result
            }
            Effect::Record => {
                let _device = self.device.lock();
                if let Some(path) = &self.path {
                    let file = File::options().create(true).append(true).open(path.with_extension("calls"));
                    // The reader reports missing calls.
                    let _ = file.and_then(|mut file| writeln!(file, "{function}"));
                }
                forward()
            }
            Effect::Fail(code) => code,
            Effect::Disconnect(code) => *self.inner.lock().disconnected.insert(code),
            Effect::Lie(code) => {
                forward();
                code
            }
            Effect::Reset => {
                crate::real::reset();
                forward()
            }
            Effect::Count => {
                if let (Some(path), Some(count)) = (&self.path, crate::real::count_unwrapping_session_keys())
                {
                    // The reader reports a missing file.
                    let _ = std::fs::write(path.with_extension("count"), count.to_string());
                }
                forward()
            }
            Effect::Hang => {
                while self.has_rule(&rule) {
                    std::thread::sleep(POLL_INTERVAL);
                }
                forward()
            }
            Effect::Abort => std::process::abort(),
            Effect::Exit(status) => std::process::exit(status.into()),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the shim simulates a device, which takes time")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn write(path: &Path, text: &str) {
        let new_file = path.with_extension("aside");
        std::fs::write(&new_file, text).expect("writes");
        std::fs::rename(&new_file, path).expect("renames");
    }

    #[test]
    fn faults_follow_the_rules_file() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("rules");
        let control = Control::new(Some(path.clone()));
        assert_eq!(control.around("C_Sign", || 0), 0, "no file, no rules");
        write(&path, "C_Sign fail 0x30");
        assert_eq!(control.around("C_Sign", || panic!("the module is not called")), 0x30);
        assert_eq!(control.around("C_Verify", || 0), 0);
        let mut was_called = false;
        write(&path, "C_Sign lie 0x30 times 1");
        let code = control.around("C_Sign", || {
            was_called = true;
            0
        });
        assert_eq!((code, was_called), (0x30, true));
        assert_eq!(control.around("C_Sign", || 0), 0, "once only");
        write(&path, "C_Sign nonsense");
        assert_eq!(control.around("C_Verify", || 0), CKR_GENERAL_ERROR);
        write(&path, "");
        assert_eq!(control.around("C_Verify", || 7), 7);
    }

    #[test]
    fn call_hangs_until_its_rule_is_removed() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("rules");
        write(&path, "C_Sign hang");
        let control = Arc::new(Control::new(Some(path.clone())));
        let caller = std::thread::spawn({
            let control = control.clone();
            move || control.around("C_Sign", || 0)
        });
        std::thread::sleep(POLL_INTERVAL * 10);
        assert!(!caller.is_finished());
        // Another rule for the function, or additional rules, do not release it. Removing its own rule does.
        write(&path, "C_Verify hang\nC_Sign hang");
        std::thread::sleep(POLL_INTERVAL * 10);
        assert!(!caller.is_finished());
        write(&path, "C_Verify hang");
        assert_eq!(caller.join().expect("ends"), 0);
    }

    #[test]
    fn a_device_serves_one_call_at_a_time() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("rules");
        write(&path, "* serve 10");
        let control = Control::new(Some(path));
        let start = now();
        std::thread::scope(|scope| {
            for function in ["C_Sign", "C_Verify", "C_Sign", "C_Decrypt"] {
                let control = &control;
                scope.spawn(move || assert_eq!(control.around(function, || 0), 0));
            }
        });
        assert!(now() - start >= Duration::from_millis(40));
    }
}
