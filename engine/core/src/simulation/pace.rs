//! The duration of a simulated operation, and whether it hangs.

use std::time::Duration;
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Default)]
struct Now {
    time: Duration,
    hung: bool,
}

/// The duration of a model's operations. It can be changed at any time.
#[derive(Debug, Default)]
pub struct Pace(watch::Sender<Now>);

impl Pace {
    /// Sets the duration of operations that start from now on, in virtual time. The initial value is zero.
    pub fn set_time(&self, time: Duration) {
        self.0.send_modify(|now| now.time = time);
    }

    /// While this is true, no operation ends. Afterwards, the started ones do.
    pub fn set_hung(&self, hung: bool) {
        self.0.send_modify(|now| now.hung = hung);
    }

    /// True if operations hang.
    pub fn is_hung(&self) -> bool {
        self.0.borrow().hung
    }

    /// True if operations take time or hang.
    pub fn is_slow(&self) -> bool {
        self.is_hung() || !self.0.borrow().time.is_zero()
    }

    /// Waits for the duration of an operation.
    pub async fn pass(&self) {
        let mut changes = self.0.subscribe();
        loop {
            let Ok(now) = changes.wait_for(|now| !now.hung).await.map(|now| *now) else { return };
            if !now.time.is_zero() {
                tokio::time::sleep(now.time).await;
            }
            if !self.is_hung() {
                return;
            }
        }
    }
}
