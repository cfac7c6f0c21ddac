//! Asks for the fingerprints of objects.

use super::{ObjectClient, SendRequest};
use keyraft_core::domain::{KeyFingerprint, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, KeyManagement, SlotAnswer, SlotRequest};

impl<R: SendRequest> ObjectClient<R> {
    /// The fingerprint of each of these existing or kept objects, in the same order.
    ///
    /// # Errors
    /// This client is no operator, or the group does not answer in time.
    pub async fn fingerprints(&self, objects: &[ObjectId]) -> Result<Vec<KeyFingerprint>, ApiError> {
        let mut all = Vec::new();
        while all.len() < objects.len() {
            let rest = objects[all.len()..].iter().copied();
            let asked = Vec::from_iter(rest.take(limits::FINGERPRINTS_PER_REQUEST_MAX));
            let count = asked.len();
            match self.call(SlotRequest::Manage(KeyManagement::ListFingerprints(asked))).await?.body.answer {
                SlotAnswer::Fingerprints(page) if (1..=count).contains(&page.len()) => all.extend(page),
                _ => return Err(ApiError::unexpected_answer()),
            }
        }
        Ok(all)
    }
}
