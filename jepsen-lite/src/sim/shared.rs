//! What all parts of the simulation use.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// The index of a machine. The members have the first ones. Clients and observers use [`OUTSIDE`].
pub type MachineIndex = usize;
/// The machine of clients and observers.
pub const OUTSIDE: MachineIndex = usize::MAX;

/// Locks a mutex, even after a panic, which is reported elsewhere.
pub fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}
