//! The steps of a change, for measurements: `dev/create-steps.py` computes their durations from the log.

/// Logs that a step has ended, if the log filter contains `keyraft::steps=trace`.
pub fn step_ended(step: &'static str) {
    tracing::trace!(target: "keyraft::steps", step);
}
