//! The released formats of the log and of checkpoints, and the feature level that selects among them.

pub(crate) mod encoding; // the formats of checkpoints
pub(crate) mod feature_level; // which commands the members may use
