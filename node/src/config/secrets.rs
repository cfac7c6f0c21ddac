//! Reads the secrets of a configuration, and names the files with secrets that may lie beside it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyraft_core::domain::Role;
use keyraft_custody::admission::Domain;
use keyraft_engine::formation::Formation;
use keyraft_engine::member::{MemberConfig, SecretFiles};
use keyraft_token::{Pin, TokenConfig};
use zeroize::Zeroizing;

use super::{Config, TOKEN_LABEL_MAX_BYTES};
use crate::addresses::LinuxHost;
use crate::exit::{CommandError, Exit, Result};
use crate::secret::SecretPurpose;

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
        Some(MemberConfig {
            address_host: Some(address_host),
            key_fetcher: Some(Arc::new(crate::serve::key_fetcher::HttpsFetcher)),
            ..self.member.clone().complete(pin?, domain?)
        })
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

// The files with secrets of the group that may lie beside a member's configuration. `setup` writes them, and the member
// reports them to the group.

pub(crate) const USER_PIN: &str = "user-pin";
pub(crate) const SO_PIN: &str = "so-pin";
/// The private recovery key, also in the folder of `recovery-key create`.
pub(crate) const PRIVATE: &str = "recovery.key";

pub(crate) fn files_beside(config: &Path) -> SecretFiles {
    let pins = [(Role::User, USER_PIN), (Role::SecurityOfficer, SO_PIN)];
    SecretFiles {
        recovery_key: recovery_key_beside(config),
        pins: pins.map(|(role, name)| (role, config.with_file_name(name))),
    }
}

/// Where the `setup` of earlier releases has left the private key.
pub(crate) fn recovery_key_beside(config: &Path) -> PathBuf {
    config.with_file_name(PRIVATE)
}

/// Collects the problems of all inputs of a command before anything is created, so that they are reported together.
#[derive(Debug, Default)]
pub struct Inputs {
    problems: Vec<CommandError>,
}

impl Inputs {
    /// Returns the value of an input. None if it is missing or invalid, which is recorded.
    pub fn take<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|problem| self.problems.push(problem)).ok()
    }

    /// The value that was made from these inputs, which is only missing if one of them has a problem.
    pub fn finish<T>(mut self, value: Option<T>) -> Result<T> {
        self.check()?;
        value.ok_or_else(|| CommandError::unexpected("an input was not read"))
    }

    /// Returns an error with all recorded problems. The first one determines the exit code.
    fn check(&mut self) -> Result<()> {
        let problems = std::mem::take(&mut self.problems);
        let Some(first) = problems.first() else { return Ok(()) };
        if problems.len() == 1 {
            return Err(first.clone());
        }
        let lines: Vec<String> = problems.iter().map(|problem| format!("\n- {problem}")).collect();
        let what = format!("{} inputs are missing or wrong{}", problems.len(), lines.concat());
        Err(CommandError::new(first.exit, what, ""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_input_problems_are_reported_together() {
        let mut inputs = Inputs::default();
        assert_eq!(inputs.take(Ok(1)), Some(1));
        assert_eq!(inputs.check(), Ok(()));
        let missing = CommandError::new(Exit::Config, "no file pin", "make it");
        assert_eq!(inputs.take::<()>(Err(missing.clone())), None);
        assert_eq!(inputs.check(), Err(missing.clone()));
        inputs.take::<()>(Err(missing));
        inputs.take::<()>(Err(CommandError::usage("no key", "openssl genrsa")));
        let both = inputs.check().expect_err("two are missing");
        assert_eq!(both.exit, Exit::Config);
        for text in ["2 inputs", "- no file pin\n  help: make it", "- no key\n  help: openssl genrsa"] {
            assert!(both.message.contains(text), "{both}");
        }
    }
}
