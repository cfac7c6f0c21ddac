//! Tests the curves that many tokens lack. A missing one is no finding.

use super::Probe;
use super::steps::{P256, Step};
use crate::device::dialect::Adaptation;
use crate::device::session::Role;
use crate::{Finding, Result};
use cryptoki_sys::{CKM_EC_EDWARDS_KEY_PAIR_GEN, CKM_EC_MONTGOMERY_KEY_PAIR_GEN};
use keyraft_core::domain::{KeyAlgorithm, MechanismInfo};

impl Probe<'_> {
    pub(super) fn test_optional_curves(&mut self) {
        self.find_montgomery_generator();
        let passed = KeyAlgorithm::optional_curves().filter(|key| self.test_curve(*key));
        let names: Vec<_> = passed.map(|key| key.to_string()).collect();
        if !names.is_empty() {
            self.findings.push(Finding::ok("further curves", names.join(", ")));
        }
    }

    fn find_montgomery_generator(&mut self) {
        let mut dialect = self.device.dialect.write();
        if self.profile.generates(KeyAlgorithm::X25519) {
            return;
        } else if self.profile.is_softhsm() {
            dialect.learn(None, Adaptation::MontgomeryAsEdwards);
        }
        let edwards = self.profile.mechanism(CKM_EC_EDWARDS_KEY_PAIR_GEN);
        if let Some(info) = edwards.filter(|_| dialect.has(Adaptation::MontgomeryAsEdwards)) {
            self.profile.mechanisms.push(MechanismInfo { number: CKM_EC_MONTGOMERY_KEY_PAIR_GEN, ..info });
            self.profile.mechanisms.sort_unstable();
        }
    }

    /// Adds a curve to the profile if the token has it.
    fn test_curve(&mut self, key: KeyAlgorithm) -> bool {
        let generates = self.profile.generates(key);
        // The usual curve of the type has taught the dialect, so a refusal starts no search for another form.
        let (is_possible, role) = match key {
            KeyAlgorithm::X25519 => (generates, Role::Probe),
            KeyAlgorithm::X448 => (self.profile.supports(KeyAlgorithm::X25519, true).is_ok(), Role::Worker),
            KeyAlgorithm::Ed448 => (self.profile.supports(KeyAlgorithm::Ed25519, true).is_ok(), Role::Worker),
            _ => (self.profile.supports(P256, false).is_ok(), Role::Worker),
        };
        if !is_possible || self.profile.check_approved(key).is_err() {
            return false;
        }
        let wraps = |step: &mut Step<'_>| -> Result<()> {
            step.reads(key)?;
            if generates {
                step.creates(key)?;
                step.writes(key)?;
            }
            Ok(())
        };
        if self.test_as(role, wraps).is_ok() {
            if role == Role::Probe {
                // Only the dialect needs this call.
                let _ = self.test_as(role, |step| step.imports_value(key));
            }
            return self.profile.supported_key_types.insert(key);
        }
        key.is_rfc8410()
            && self.test_as(role, |step| step.transfers_by_value(key)).is_ok()
            && self.profile.supported_in_memory.insert(key)
    }
}
