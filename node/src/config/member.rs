//! Reads the secrets of a configuration, which complete its settings.

use super::{Config, TOKEN_LABEL_MAX_BYTES};
use crate::addresses::LinuxHost;
use crate::config::inputs::Inputs;
use crate::exit::{CommandError, Exit, Result};
use crate::secret::SecretPurpose;
use keyraft_custody::admission::Domain;
use keyraft_engine::formation::Formation;
use keyraft_engine::member::MemberConfig;
use keyraft_token::{Pin, TokenConfig};
use std::sync::Arc;
use zeroize::Zeroizing;

impl Config {
    pub(crate) fn member_config(&self) -> Result<MemberConfig> {
        let mut inputs = Inputs::default();
        let member = self.read_member(&mut inputs);
        inputs.finish(member)
    }

    /// The same for a command with further inputs. None if a secret cannot be read, which is recorded in `inputs`.
    pub(crate) fn read_member(&self, inputs: &mut Inputs) -> Option<MemberConfig> {
        let pin = inputs.take(self.read_token_pin());
        // A device that has just failed is not asked again.
        if pin.is_none() && self.domain_secret.is_sealed() {
            return None;
        }
        let domain = inputs.take(self.read_cloning_domain());
        let address_host = Arc::new(LinuxHost::default());
        Some(MemberConfig { address_host: Some(address_host), ..self.member.clone().complete(pin?, domain?) })
    }

    pub(crate) fn token_config(&self, pin: Option<Pin>) -> TokenConfig {
        TokenConfig { pin, ..self.member.token.clone() }
    }

    /// The peers with their secret.
    pub(crate) fn read_formation(&self) -> Result<Option<Formation>> {
        let Some(formation) = self.formation.clone() else { return Ok(None) };
        let (_, secret) = formation.secret.read_join_secret()?;
        Ok(Some(formation.with_secret(secret)))
    }

    /// The label of a token that is created for this member.
    pub(crate) fn new_token_label(&self) -> String {
        self.token_label
            .clone()
            .unwrap_or_else(|| self.member.name.chars().take(TOKEN_LABEL_MAX_BYTES).collect())
    }

    /// None if the token has a protected authentication path.
    pub(crate) fn read_token_pin(&self) -> Result<Option<Pin>> {
        let Some(source) = &self.token_pin else { return Ok(None) };
        let pin = source.read(SecretPurpose::TokenPin)?.to_string();
        Ok(Some(if source.is_sealed() { Pin::from_device(pin) } else { Pin::new(pin) }))
    }

    pub(crate) fn read_cloning_domain(&self) -> Result<Domain> {
        let secret = self.domain_secret.read(SecretPurpose::DomainSecret)?;
        let secret = Zeroizing::new(secret.as_bytes().to_vec());
        Domain::new(self.domain.clone(), secret)
            .map_err(|e| CommandError::new(Exit::Config, format!("{}: {e}", self.path.display()), ""))
    }
}
