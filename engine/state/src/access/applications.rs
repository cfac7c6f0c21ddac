//! Applications that may authenticate with a certificate, each with the key of its certificate. An
//! application that is not listed is refused, whatever certificate it has.

use crate::apply::Applied;
use crate::{Effects, Rejection, shared};
use imbl::OrdMap;
use keyraft_core::domain::{ApplicationName, Fingerprint};
use serde::{Deserialize, Serialize};
use std::ops::Bound;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applications(#[serde(deserialize_with = "shared::map")] OrdMap<ApplicationName, Fingerprint>);

/// The earlier TLS keys of an application that has got a new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OldKeys {
    /// The one with which it was added.
    pub first: Fingerprint,
    /// Those that are still accepted, the oldest first.
    pub valid: Vec<Fingerprint>,
}

impl Applications {
    /// True if the application is listed with this TLS key.
    pub fn has(&self, name: &ApplicationName, tls: Fingerprint) -> bool {
        self.0.get(name) == Some(&tls)
    }

    pub fn key_of(&self, name: &ApplicationName) -> Option<Fingerprint> {
        self.0.get(name).copied()
    }

    /// True if an application has this name.
    pub(crate) fn contains(&self, name: &ApplicationName) -> bool {
        self.0.contains_key(name)
    }

    /// All applications with their TLS keys, by name.
    pub fn all(&self) -> impl Iterator<Item = (&ApplicationName, Fingerprint)> {
        self.0.iter().map(|(name, tls)| (name, *tls))
    }

    pub(crate) fn names_from(&self, from: Bound<ApplicationName>) -> impl Iterator<Item = &ApplicationName> {
        self.0.range((from, Bound::Unbounded)).map(|(name, _)| name)
    }

    /// Adds an application. Repeating the same entry is not an error, because its answer may have been lost.
    pub(crate) fn add(&mut self, name: ApplicationName, tls: Fingerprint, max: usize) -> Applied {
        if self.has(&name, tls) {
            return Ok(Effects::default());
        }
        if self.0.contains_key(&name) {
            return Err(Rejection::ClientExists(name));
        }
        if let Some((other, _)) = self.all().find(|(_, listed)| *listed == tls) {
            return Err(Rejection::ClientExists(other.clone()));
        }
        if self.0.len() >= max {
            return Err(Rejection::TooManyClients);
        }
        self.0.insert(name, tls);
        Ok(Effects::default())
    }

    pub(crate) fn remove(&mut self, name: ApplicationName) -> Applied {
        match self.0.remove(&name) {
            Some(_) => Ok(Effects::default()),
            None => Err(Rejection::NoSuchClient(name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 5;

    fn name(text: &str) -> ApplicationName {
        text.parse().expect("a name")
    }

    #[test]
    fn each_application_name_has_exactly_one_key() {
        let (first, second) = (Fingerprint([1; 32]), Fingerprint([2; 32]));
        let mut applications = Applications::default();
        for _ in 0..2 {
            assert_eq!(applications.add(name("web"), first, MAX), Ok(Effects::default()));
        }
        assert!(applications.has(&name("web"), first));
        assert!(!applications.has(&name("web"), second) && !applications.has(&name("db"), first));
        assert_eq!(applications.add(name("web"), second, MAX), Err(Rejection::ClientExists(name("web"))));
        assert_eq!(applications.add(name("db"), first, MAX), Err(Rejection::ClientExists(name("web"))));
        assert_eq!(applications.remove(name("web")), Ok(Effects::default()));
        assert!(!applications.has(&name("web"), first));
        assert_eq!(applications.remove(name("web")), Err(Rejection::NoSuchClient(name("web"))));
        assert_eq!(applications.add(name("web"), second, MAX), Ok(Effects::default()));
    }

    #[test]
    fn number_of_applications_is_limited() {
        let mut listed = Applications::default();
        let key = |number: usize| {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&number.to_be_bytes());
            Fingerprint(bytes)
        };
        for number in 0..MAX {
            listed.add(name(&format!("a{number}")), key(number), MAX).expect("has space");
        }
        assert_eq!(listed.add(name("more"), key(MAX), MAX), Err(Rejection::TooManyClients));
        assert_eq!(listed.add(name("a0"), key(0), MAX), Ok(Effects::default()), "known already");
    }
}
