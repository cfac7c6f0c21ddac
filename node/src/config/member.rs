//! The engine's settings for a configuration. They contain its secrets, which are read here.

use super::{Config, TOKEN_LABEL_MAX_BYTES};
use crate::addresses::LinuxHost;
use crate::config::inputs::Inputs;
use crate::exit::{CommandError, Exit, Result};
use crate::secret::SecretPurpose;
use keyraft_custody::admission::Domain;
use keyraft_engine::member::MemberConfig;
use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenConfig};
use std::sync::Arc;
use zeroize::Zeroizing;

impl Config {
    pub(crate) fn member_config(&self) -> Result<MemberConfig> {
        let mut inputs = Inputs::default();
        let member = self.read_member(&mut inputs);
        inputs.check()?;
        member.ok_or_else(|| CommandError::unexpected("the configuration cannot be read"))
    }

    /// The same for a command with further inputs. None if a secret cannot be read, which is recorded in `inputs`.
    pub(crate) fn read_member(&self, inputs: &mut Inputs) -> Option<MemberConfig> {
        let pin = inputs.take(self.read_token_pin());
        // A device that has just failed is not asked again.
        if pin.is_none() && self.domain_secret.is_sealed() {
            return None;
        }
        let domain = inputs.take(self.read_cloning_domain());
        Some(MemberConfig {
            dir: self.data.clone(),
            name: self.name.clone(),
            listen: self.listen,
            advertise: self.advertise.clone(),
            socket: self.socket.clone(),
            socket_users: self.socket_users.clone(),
            token: self.token_config(pin?),
            domain: domain?,
            timings: self.timings,
            kmip: self.kmip.clone(),
            monitored_interfaces: self.monitored_interfaces.clone(),
            address_host: Some(Arc::new(LinuxHost::default())),
        })
    }

    pub(crate) fn token_config(&self, pin: Option<Pin>) -> TokenConfig {
        let token = &self.token;
        let source = match &token.module {
            Some(path) => ModuleSource::Library { path: path.clone() },
            None => ModuleSource::Embedded { dir: self.data.join("token") },
        };
        let slot = match (&token.label, &token.serial) {
            (_, Some(serial)) => SlotChoice::Serial(serial.clone()),
            (Some(label), None) if token.module.is_some() => SlotChoice::Label(label.clone()),
            _ => token.slot.map_or(SlotChoice::Only, SlotChoice::Number),
        };
        TokenConfig {
            source,
            slot,
            pin,
            residency: token.residency,
            fips: token.fips,
            settings: token.settings.clone(),
        }
    }

    /// The label of a token that is created for this member.
    pub(crate) fn token_label(&self) -> String {
        self.token.label.clone().unwrap_or_else(|| self.name.chars().take(TOKEN_LABEL_MAX_BYTES).collect())
    }

    /// None if the token has a protected authentication path.
    pub(crate) fn read_token_pin(&self) -> Result<Option<Pin>> {
        let Some(source) = &self.token.pin else { return Ok(None) };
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
