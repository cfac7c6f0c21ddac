//! The forms in which earlier releases send requests and answers. Other code sees only the current types.
//!
//! A value is encoded in its released form whenever that can express it, and every form can be decoded without knowing
//! who has sent it. So only one step depends on the peer: [`Codec`] takes out of a message what the peer lacks, and
//! reads the texts in which an older peer sends what has a field today.

mod answer_levels; // the feature level of each answer
mod answers; // what an older peer gets and sends as an answer
mod growable; // released structs that can gain a field
mod requests; // what an older peer gets and sends as a request
#[cfg(test)]
mod tests;
mod texts; // fields that released structs carry in a text
mod twins; // variants that were released in two forms
mod variants; // enums that need nothing beyond what contains them

pub(crate) use answers::read_dependencies;
pub(crate) use requests::read_client_request;
pub use texts::SEALED_PIN_MARK;

use crate::{ApiError, ApiResult, FailureKind, GroupStatus};
use keyraft_core::domain::{Feature, FeatureLevel, MissingFeature, Release};

/// Converts messages for the other side of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Codec {
    level: FeatureLevel,
}

impl Codec {
    /// For a peer that supports feature levels up to this one.
    pub fn new(level: FeatureLevel) -> Self {
        Self { level }
    }

    /// True if the peer has the feature.
    pub fn supports(self, feature: Feature) -> bool {
        self.level.supports(feature)
    }

    /// True if the peer can decode everything, so that no message has to be examined.
    fn is_current(self) -> bool {
        self.level >= Release::BUILT.newest_level
    }

    /// Refuses a request that the peer could not decode. It would close the connection, with all other requests on it.
    fn check(self, feature: Feature) -> ApiResult<()> {
        if self.supports(feature) {
            return Ok(());
        }
        let needed = feature.level();
        let text = format!(
            "the member runs a release without this request (feature level {needed}): upgrade and restart it"
        );
        Err(ApiError::new(FailureKind::Unsupported, text))
    }
}

impl GroupStatus {
    /// True if the group uses a feature.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level.supports(feature)
    }

    /// Refuses a feature that the group does not use yet.
    pub fn require(&self, feature: Feature) -> Result<(), MissingFeature> {
        self.feature_level.require(feature)
    }
}
