//! The CA of the KMIP ports. KMIP clients never learn of a new CA, so a rotation only encrypts its key again.

use crate::released::Rule;
use crate::{Applied, Authority, Effects, State, malformed};
use keyraft_core::domain::Generation;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Empty in a group of an early release, until the members' CA is replaced after its upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KmipAuthorities {
    /// None while an upgraded group still uses the members' CA.
    current: Option<Arc<Authority>>,
    /// Clients get it before it is activated.
    pub(crate) next: Option<Arc<Authority>>,
}

/// A change of the KMIP CA. Repeating one changes nothing. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum KmipAuthorityChange {
    /// Adds the next CA, unless there is one: clients may have it already.
    #[display("Create")]
    Create(Authority),
    /// Replaces the current CA by the next one, which has this certificate.
    #[display("Activate")]
    Activate(Vec<u8>),
    /// Stores the key of the CA with the same certificate under the current generation.
    #[display("Reencrypt {}", _0.generation)]
    Reencrypt(Authority),
}

impl KmipAuthorities {
    pub(crate) fn stored(&self) -> impl Iterator<Item = &Authority> {
        self.current.iter().chain(&self.next).map(Arc::as_ref)
    }
}

impl State {
    /// The CA that signs the certificates of the KMIP ports. None before Bootstrap.
    pub fn kmip_authority(&self) -> Option<&Authority> {
        self.kmip_authorities.current.as_deref().or_else(|| self.authority())
    }

    /// The CA that waits to replace it.
    pub fn next_kmip_authority(&self) -> Option<&Authority> {
        self.kmip_authorities.next.as_deref()
    }

    /// A CA whose key the primary has to encrypt again now, with the generation for that.
    pub fn kmip_reencryption_due(&self) -> Option<(Authority, Generation)> {
        let generation = self.writable_generation()?;
        let outdated = self.kmip_authorities.stored().find(|authority| authority.generation < generation)?;
        self.is_generation_distributed().then(|| (outdated.clone(), generation))
    }

    /// Keeps the members' former CA for the KMIP clients of an upgraded group, which trust no other.
    pub(crate) fn keep_for_kmip(&mut self, replaced: Authority) {
        if self.follows(Rule::KmipAuthority) {
            self.kmip_authorities.current.get_or_insert_with(|| replaced.into());
        }
    }

    pub(crate) fn change_kmip_authority(&mut self, change: KmipAuthorityChange) -> Applied {
        if !self.follows(Rule::KmipAuthority) {
            return Err(malformed("the group's feature level has no KMIP CA"));
        }
        if let KmipAuthorityChange::Create(new) | KmipAuthorityChange::Reencrypt(new) = &change {
            self.check_authority(new)?;
        }
        let KmipAuthorities { current, next } = &mut self.kmip_authorities;
        match change {
            KmipAuthorityChange::Create(new) => _ = next.get_or_insert_with(|| new.into()),
            KmipAuthorityChange::Activate(certificate) => {
                if let Some(next) = next.take_if(|next| next.certificate == certificate) {
                    *current = Some(next);
                } else if current.as_ref().is_none_or(|current| current.certificate != certificate) {
                    return Err(malformed("the new KMIP CA was discarded: run 'keyraft kmip-ca create'"));
                }
            }
            KmipAuthorityChange::Reencrypt(new) => {
                if let Some(old) =
                    current.iter_mut().chain(next).find(|old| old.certificate == new.certificate)
                {
                    *old = new.into();
                }
            }
        }
        Ok(Effects::default())
    }
}
