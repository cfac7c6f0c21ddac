//! The exit codes of calls about values.

use crate::command::prelude::*;
use keyraft_client::objects::ValueError;

impl From<ValueError> for CommandError {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::ConditionFailed { .. } => {
                Self::new(Exit::ConditionFailed, error, "'keyraft value list' shows the present revisions")
            }
            ValueError::TooOld(_) | ValueError::ForeignRevision(_) => {
                Self::new(Exit::RevisionUnavailable, error, "'keyraft value list' prints that revision")
            }
            ValueError::Invalid(_) | ValueError::Failed(_) => ApiError::from(error).into(),
        }
    }
}

pub(super) fn not_found(name: &str) -> CommandError {
    let what = format!("there is no value '{}'", printable(name));
    CommandError::new(Exit::NotFound, what, "'keyraft value list' shows the values of a partition")
}
