//! Rotation of the group's CA. Each SMK generation has its own, because every member can decrypt the CA's key.

use crate::{Applied, Authority, Effects, Rejection, State, malformed};
use keyraft_core::domain::Generation;
use keyraft_core::limits::CERTIFICATE_MAX_BYTES;

impl State {
    /// The group's CA. None before Bootstrap.
    pub fn authority(&self) -> Option<&Authority> {
        self.group.as_ref().map(|group| &group.authority)
    }

    /// True if a removed member can decrypt the CA's key.
    pub fn is_authority_exposed(&self) -> bool {
        self.authority().map(|authority| authority.generation) <= self.rotation().exposed
    }

    /// The generation for which the primary has to create a CA now, if any.
    pub fn authority_rotation_due(&self) -> Option<Generation> {
        let generation = self.writable_generation()?;
        (self.authority()?.generation < generation && self.is_generation_distributed()).then_some(generation)
    }

    pub(crate) fn check_authority(&self, authority: &Authority) -> Result<(), Rejection> {
        let parts = [&authority.certificate, &authority.sealed_key.sealed];
        if parts.iter().any(|part| !(1..=CERTIFICATE_MAX_BYTES).contains(&part.len())) {
            return Err(malformed("the certificate or the key of the CA is empty or too long"));
        }
        self.check_writable(authority.generation)
    }

    pub(crate) fn replace_authority(&mut self, authority: Authority) -> Applied {
        self.check_authority(&authority)?;
        let group = self.group.as_mut().ok_or(Rejection::NotBootstrapped)?;
        // An earlier proposal was committed after its timeout, and its CA may have signed certificates.
        if group.authority.generation == authority.generation {
            return Ok(Effects::default());
        }
        let replaced = std::mem::replace(&mut group.authority, authority);
        self.keep_for_kmip(replaced);
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::tests::fixtures::{apply, bootstrap, envelope};
    use crate::{Command, CommandResult, Smk};

    /// Replaces the CA by one whose certificate has this length.
    pub(crate) fn replace(generation: u32, bytes: usize) -> Command {
        let generation = Generation(generation);
        Command::ReplaceAuthority(Authority {
            certificate: vec![7; bytes],
            generation,
            sealed_key: envelope(),
        })
    }

    fn is_accepted(state: &mut State, command: Command) -> bool {
        !matches!(apply(state, command), CommandResult::Rejected(_))
    }

    #[test]
    fn each_generation_gets_one_ca_and_an_exposed_generation_none() {
        let mut state = State::default();
        assert!(is_accepted(&mut state, bootstrap()) && !state.is_authority_exposed());
        let first = state.smks[&Generation(1)].clone();
        state.smks.insert(Generation(2), Smk { generation: Generation(2), ..first.clone() });
        state.rotation.exposed = Some(Generation(2));
        assert!(!is_accepted(&mut state, replace(2, 5)) && state.is_authority_exposed());

        state.smks.insert(Generation(3), Smk { generation: Generation(3), ..first });
        for invalid in [replace(2, 5), replace(4, 5), replace(3, 0), replace(3, CERTIFICATE_MAX_BYTES + 1)] {
            assert!(!is_accepted(&mut state, invalid));
        }
        assert!(state.uses_generation(Generation(1)) && state.is_authority_exposed());
        assert!(is_accepted(&mut state, replace(3, 5)) && is_accepted(&mut state, replace(3, 6)));
        assert_eq!(state.authority().map(|authority| authority.certificate.len()), Some(5));
        assert!(!state.is_authority_exposed());
    }
}
