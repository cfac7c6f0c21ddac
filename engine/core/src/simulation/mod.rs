//! Whether this process is a simulation: one thread, virtual time, no sockets. A process runs one simulation
//! only, so that nothing of an earlier one remains. A release build never simulates.

#[cfg(feature = "test-hooks")]
pub mod pace; // duration of simulated operations

#[cfg(feature = "test-hooks")]
mod on {
    use crate::domain::Release;
    use std::cell::Cell;
    use std::sync::OnceLock;
    use std::time::Duration;

    static ELAPSED: OnceLock<fn() -> Duration> = OnceLock::new();

    thread_local! {
        /// The release that the simulated process claims to be, while this thread executes it.
        pub static RELEASE: Cell<Option<Release>> = const { Cell::new(None) };
    }

    /// Turns this process into a simulation for the rest of its life. The monotonic clock is tokio's, which
    /// must be paused. The boot clock and the wall clock follow `elapsed`, the time since the simulation
    /// started, which is the same for all members. Blocking work runs immediately on the calling thread.
    pub fn begin(elapsed: fn() -> Duration) {
        // A process has only one simulation, so the first call wins.
        let _ = ELAPSED.set(elapsed);
    }

    /// True once [`begin`] was called.
    pub fn is_on() -> bool {
        ELAPSED.get().is_some()
    }

    /// The time since the simulation started. Zero if this is no simulation.
    pub fn elapsed() -> Duration {
        ELAPSED.get().map_or(Duration::ZERO, |elapsed| elapsed())
    }
}

#[cfg(feature = "test-hooks")]
pub use on::{RELEASE, begin, elapsed, is_on};

/// Always false: this build cannot simulate.
#[cfg(not(feature = "test-hooks"))]
pub const fn is_on() -> bool {
    false
}
