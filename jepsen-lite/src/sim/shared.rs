//! What all parts of the simulation use.

pub use crate::history::lock;

/// The index of a machine. The members have the first ones. Clients and observers use [`OUTSIDE`].
pub type MachineIndex = usize;
/// The machine of clients and observers.
pub const OUTSIDE: MachineIndex = usize::MAX;
