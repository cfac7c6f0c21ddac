//! When this member's certificates and the CAs are renewed.

use super::Access;
use crate::telemetry::LogThrottle;
use crate::timer::next_tick;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::FailureKind;
use std::sync::Arc;
use tracing::{debug, warn};

impl Access {
    /// The number of the current renewal period.
    pub(super) fn renewal_period(&self) -> u32 {
        let period = u128::from(self.cx.clock.unix().0) / limits::CERTIFICATE_RENEWAL_PERIOD.as_millis();
        u32::try_from(period).unwrap_or(u32::MAX)
    }

    /// Keeps this member's certificate up to date, and as primary also the CA.
    pub async fn certificate_loop(self: Arc<Self>) {
        let (mut renewed_for, failures) = (None, LogThrottle::default());
        loop {
            let results = [
                self.rotate_authority().await,
                self.reencrypt_kmip_authority().await,
                self.renew_own_certificate(&mut renewed_for),
            ];
            for failure in results.into_iter().filter_map(Result::err) {
                // The other kinds end by themselves: an election, or a generation that is still being imported.
                if failure.kind == FailureKind::Internal && failures.should_log((), self.cx.clock.now()) {
                    warn!(code = Event::RenewalFailed.code(), %failure, "a certificate could not be replaced");
                } else {
                    debug!(%failure, "a certificate could not be replaced yet");
                }
            }
            next_tick(limits::MEMBER_HEARTBEAT).await;
        }
    }
}
