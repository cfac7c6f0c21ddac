//! The released formats of the log and of checkpoints, and the feature level that selects among them.

pub(crate) mod checkpoint; // the formats of checkpoints
pub(crate) mod level; // which commands the members may use
