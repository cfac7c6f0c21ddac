//! Waits for a time or a signal. This uses only wakers, so it works in any async runtime, and on a parked thread.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use keyraft_client::clock::{BootTime, Clock};
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::Error;

/// Parks this thread until the future is complete.
pub(crate) fn wait<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Some(output) = wait_timeout(Duration::MAX, future.as_mut()) {
            return output;
        }
    }
}

/// The same, with None if that takes longer.
pub(crate) fn wait_timeout<T>(timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
    let (began, waker) = (Clock.now(), Waker::from(Arc::new(Unpark(std::thread::current()))));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        match timeout.saturating_sub(Clock.now().saturating_duration_since(began)) {
            Duration::ZERO => return None,
            left => std::thread::park_timeout(left),
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

// Signals.

/// The futures that wait until some state changes.
#[derive(Default)]
pub(crate) struct Signal(Mutex<Listeners>);

#[derive(Default)]
struct Listeners {
    wakers: BTreeMap<u64, Waker>,
    arrivals: u64,
}

/// Removes the waker of a dropped future, because a signal may never come.
struct Listener<'a>(&'a Signal, u64);

impl Signal {
    /// Calls `check` now and after each signal, until it has a result.
    pub async fn until<T>(&self, mut check: impl FnMut(&Waker) -> Option<T>) -> T {
        let listener = {
            let mut listeners = self.0.lock();
            listeners.arrivals += 1;
            Listener(self, listeners.arrivals)
        };
        poll_fn(|context| {
            let replaced = self.0.lock().wakers.insert(listener.1, context.waker().clone());
            drop(replaced);
            check(context.waker()).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    pub fn notify(&self) {
        let wakers = std::mem::take(&mut self.0.lock().wakers);
        wakers.into_values().for_each(Waker::wake);
    }
}

impl Drop for Listener<'_> {
    fn drop(&mut self) {
        let waker = self.0.0.lock().wakers.remove(&self.1);
        drop(waker);
    }
}

// Alarms. Their thread asks no group, so nothing makes it late.

/// The thread's own sleep stands still while the machine is suspended, so it reads the boot clock this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The alarms of one group. Those of a whole process would reach a forked child without their thread.
#[derive(Default)]
pub(crate) struct Alarms {
    schedule: Mutex<Schedule>,
    has_earlier_alarm: Condvar,
}

#[derive(Default)]
struct Schedule {
    wakers: BTreeMap<(BootTime, u64), Waker>,
    arrivals: u64,
    /// None while there is no thread.
    next_check: Option<BootTime>,
}

pub(crate) struct Alarm(Arc<Alarms>, (BootTime, u64));

impl Drop for Alarm {
    fn drop(&mut self) {
        // A waker's destructor may drop further alarms.
        let waker = self.0.schedule.lock().wakers.remove(&self.1);
        drop(waker);
    }
}

impl Alarms {
    /// Wakes a waker when a time has passed on the boot clock, unless the alarm is dropped before.
    pub fn after(self: &Arc<Self>, time: Duration, waker: Waker) -> Result<Alarm, Error> {
        let (at, mut schedule) = (BootTime(Clock.boot().0 + time), self.schedule.lock());
        match schedule.next_check {
            Some(next_check) if next_check <= at => {}
            Some(_) => _ = self.has_earlier_alarm.notify_one(),
            None => {
                let own = self.clone();
                start_thread("keyraft-alarm", move || own.wake_when_due())?;
                schedule.next_check = Some(at);
            }
        }
        schedule.arrivals += 1;
        let key = (at, schedule.arrivals);
        schedule.wakers.insert(key, waker);
        Ok(Alarm(self.clone(), key))
    }

    /// Waits without a thread of its own.
    pub async fn sleep(self: &Arc<Self>, time: Duration) -> Result<(), Error> {
        let (end, mut alarm) = (Clock.boot().0 + time, None);
        poll_fn(|context| match end.saturating_sub(Clock.boot().0) {
            Duration::ZERO => Poll::Ready(Ok(())),
            left => {
                alarm.replace(self.after(left, context.waker().clone())?);
                Poll::Pending
            }
        })
        .await
    }

    /// Ends when no alarm is left, and none was set during its last sleep.
    fn wake_when_due(&self) {
        let (mut schedule, mut known) = (self.schedule.lock(), 0);
        loop {
            let now = Clock.boot().0;
            match schedule.wakers.first_key_value().map(|((at, _), _)| at.0.saturating_sub(now)) {
                Some(Duration::ZERO) => {
                    let due = schedule.wakers.pop_first();
                    let wake = AssertUnwindSafe(|| due.map(|(_, waker)| waker.wake()));
                    MutexGuard::unlocked(&mut schedule, || drop(catch_unwind(wake)));
                }
                None if known == schedule.arrivals => {
                    schedule.next_check = None;
                    return;
                }
                left => {
                    let time = left.unwrap_or(Duration::MAX).min(CHECK_INTERVAL);
                    known = schedule.arrivals;
                    schedule.next_check = Some(BootTime(now + time));
                    self.has_earlier_alarm.wait_for(&mut schedule, time);
                }
            }
        }
    }
}

pub(crate) fn start_thread(name: &str, task: impl FnOnce() + Send + 'static) -> Result<Thread, Error> {
    match std::thread::Builder::new().name(name.into()).spawn(task) {
        Ok(started) => Ok(started.thread().clone()),
        Err(error) => Err(Error::Unavailable(format!("the thread {name} cannot be started: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_futures_leave_no_waker() {
        let signal = Signal::default();
        assert_eq!(wait_timeout(Duration::ZERO, signal.until(|_| None::<()>)), None);
        assert!(signal.0.lock().wakers.is_empty());

        let owner = Arc::new(Unpark(std::thread::current()));
        let alarms = Arc::<Alarms>::default();
        let late = alarms.after(Duration::from_secs(3600), owner.clone().into()).expect("is set");
        wait(alarms.sleep(Duration::from_millis(5))).expect("does not wait for the later alarm");
        assert_eq!(Arc::strong_count(&owner), 2);
        drop(late);
        assert_eq!(Arc::strong_count(&owner), 1);
    }
}
