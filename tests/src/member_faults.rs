//! Faults of a group of three that leave a member running, so that no request of a program may fail.

use crate::Group;
use std::time::Duration;

/// The time between the loss of two members. A request that loses two members fails, as intended.
const BETWEEN_LOSSES: Duration = Duration::from_secs(2);

/// A fault.
#[derive(Clone, Copy, Debug)]
pub enum MemberFault {
    /// The primary is killed with SIGKILL, and restarted.
    PrimaryKilled,
    /// The primary is stopped with SIGSTOP, and its connections stay open.
    PrimaryStopped,
    /// Two members are killed, including the primary.
    OneSurvivor,
    /// One member after another is shut down with SIGTERM, and started again.
    RollingRestart,
}

impl MemberFault {
    /// Causes the fault, repairs it when `lasts` returns, and waits until all members are in sync. A rolling
    /// restart calls `lasts` once for each member.
    pub async fn cause(self, group: &mut Group, mut lasts: impl AsyncFnMut()) {
        let primary = group.primary(0).await;
        match self {
            Self::PrimaryKilled => {
                group.kill(primary);
                lasts().await;
                group.start(primary).await;
            }
            Self::PrimaryStopped => {
                group.pause(primary);
                lasts().await;
                group.resume(primary);
            }
            Self::OneSurvivor => {
                let second = (primary + 1) % group.members.len();
                group.kill(primary);
                tokio::time::sleep(BETWEEN_LOSSES).await;
                group.kill(second);
                lasts().await;
                group.start(primary).await;
                group.start(second).await;
            }
            Self::RollingRestart => {
                for index in 0..group.members.len() {
                    group.stop(index).await;
                    lasts().await;
                    group.start(index).await;
                    group.wait_in_sync().await;
                }
            }
        }
        group.wait_in_sync().await;
    }
}
