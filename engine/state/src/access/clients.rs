//! The records of clients: the defaults of their keys, and their certificates.
//!
//! Invariant: a record's certificate and overlaps name only TLS keys that are listed for its client.

use std::ops::Bound;

use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ApplicationName, CertificateUse, ClientCertificate, ClientChange, ClientDetails, Fingerprint,
    KeyDefaults, LogIndex, NewClient, PartitionChange, PartitionSettings, Principal,
};
use keyraft_core::limits::CLIENT_SUBJECT_MAX_BYTES;
use serde::{Deserialize, Serialize};

use crate::released::Rule;
use crate::{Applied, Effects, ManagementRejection, Rejection, State, malformed, shared};

/// What the group knows about its clients beside their newest TLS keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clients {
    pub(crate) details: OrdMap<ApplicationName, ClientDetails>,
    pub(crate) old_keys: OrdMap<ApplicationName, OldKeys>,
}

/// A time at which a certificate of a client ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientExpiry {
    pub client: ApplicationName,
    pub at: UnixMillis,
    pub kind: ClientExpiryKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientExpiryKind {
    /// Its newest certificate.
    Certificate,
    /// An old one, which it is not known to need.
    Overlap,
    /// An old one with which it has connected, while the new one is still unused. The time can be in the past.
    OverlapUnused,
}

impl Clients {
    /// The protection of the keys that a client creates by KMIP. None if an early release has added it, and
    /// this was never set.
    pub fn key_defaults(&self, client: &ApplicationName) -> Option<KeyDefaults> {
        self.details.get(client)?.keys
    }

    /// The clients that have a record, by name.
    pub fn details(&self) -> impl Iterator<Item = (&ApplicationName, &ClientDetails)> {
        self.details.iter()
    }

    /// The ends of the certificates that nothing renews by itself, and of overlaps.
    pub fn expiries(&self, now: UnixMillis) -> Vec<ClientExpiry> {
        let rows = self.details().flat_map(|(client, details)| {
            let row = |kind| move |at| ClientExpiry { client: client.clone(), at, kind };
            let overlap = details
                .end_of_key_in_use()
                .map(row(ClientExpiryKind::OverlapUnused))
                .or_else(|| details.overlap_end(now).map(row(ClientExpiryKind::Overlap)));
            [details.expires().map(row(ClientExpiryKind::Certificate)), overlap]
        });
        rows.flatten().collect()
    }

    /// The TLS keys that are listed for a client beside its newest one.
    pub fn old_keys_of(&self, name: &ApplicationName) -> &[Fingerprint] {
        self.old_keys.get(name).map_or(&[], |old| &old.valid)
    }

    fn details_mut(&mut self, name: &ApplicationName) -> &mut ClientDetails {
        self.details.entry(name.clone()).or_default()
    }
}

impl State {
    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// True if the client may connect with this TLS key now.
    pub fn accepts_client(&self, name: &ApplicationName, tls: Fingerprint, now: UnixMillis) -> bool {
        let end = self.clients.details.get(name).and_then(|details| details.overlaps.get(&tls));
        self.lists_client_key(name, tls)
            && end.is_none_or(|end| now < *end)
            && !self.is_suspended_key(name, tls)
    }

    /// The client that has this TLS key, or was added with it. The key may have ended.
    pub fn client_with_key(&self, tls: Fingerprint) -> Option<&ApplicationName> {
        let current = self.applications.all().find(|(_, listed)| *listed == tls).map(|(name, _)| name);
        let mut old = self.clients.old_keys.iter();
        current.or_else(|| {
            old.find(|(_, old)| old.first == tls || old.valid.contains(&tls)).map(|(name, _)| name)
        })
    }

    /// True if a connection to a KMIP port with this key has to be recorded. That happens once for a key, also while
    /// some of a client's machines have the old one and some the new one.
    pub fn is_first_connection(&self, name: &ApplicationName, tls: Fingerprint) -> bool {
        self.follows(Rule::ClientRecords)
            && match self.clients.details.get(name).and_then(|details| details.connected_with) {
                Some(known) => known != tls && self.applications.has(name, tls),
                None => self.lists_client_key(name, tls),
            }
    }

    /// Adds a client to the list. Repeating that changes nothing.
    pub(crate) fn list_client(&mut self, name: ApplicationName, tls: Fingerprint) -> Applied {
        let is_new = !self.applications.contains(&name);
        let effects = self.applications.add(name.clone(), tls, self.clients_max())?;
        if is_new {
            self.record_admission(Principal::of_application(&name));
        }
        if is_new && self.follows(Rule::ClientRecords) {
            self.clients.details_mut(&name).keys = Some(KeyDefaults::Protected);
        }
        Ok(effects)
    }

    /// Restores the invariant after a client's TLS keys have changed.
    pub(crate) fn forget_unlisted_keys(&mut self, name: &ApplicationName) {
        self.forget_issuers_of_unlisted_keys(name);
        self.forget_ended_tokens(name);
        let Some(mut details) = self.clients.details.get(name).cloned() else { return };
        details
            .overlaps
            .retain(|tls, _| self.lists_client_key(name, *tls) && !self.applications.has(name, *tls));
        details.certificate.take_if(|certificate| !self.lists_client_key(name, certificate.tls));
        self.clients.details.insert(name.clone(), details);
    }

    pub(crate) fn change_client(
        &mut self,
        index: LogIndex,
        name: ApplicationName,
        change: ClientChange,
    ) -> Result<(), Rejection> {
        if let ClientChange::Add(new, _) | ClientChange::Renew(new, _) | ClientChange::Connected(new) =
            &change
        {
            self.check_certificate(&name, new)?;
        }
        let key_before = self.applications.key_of(&name);
        match change {
            ClientChange::Add(certificate, new) => {
                // A copy, because a rejected client must leave no partition behind.
                let mut next = self.clone();
                next.add_new_client(index, &name, certificate.tls, new)?;
                next.clients.details_mut(&name).certificate = Some(certificate);
                *self = next;
            }
            _ if !self.applications.contains(&name) => return Err(Rejection::NoSuchClient(name)),
            ClientChange::Renew(certificate, end) => self.renew_client(&name, certificate, end)?,
            ClientChange::SetKeys(keys) => self.clients.details_mut(&name).keys = Some(keys),
            ClientChange::Connected(certificate) => self.record_connection(&name, certificate),
        }
        if self.applications.key_of(&name) != key_before {
            self.clients.details_mut(&name).key_changed = index;
        }
        Ok(())
    }

    /// The KMIP port tells clients apart by their TLS keys, and the owners of keys by their first ones.
    fn check_certificate(&self, name: &ApplicationName, new: &ClientCertificate) -> Result<(), Rejection> {
        if new.subject.len() > CLIENT_SUBJECT_MAX_BYTES {
            return Err(malformed("the subject of the certificate is too long"));
        }
        let holder = if let Some(other) = self.client_with_key(new.tls).filter(|other| *other != name) {
            format!("the client '{other}'")
        } else if let Some((operator, _)) = self.access.operators().find(|(_, tls)| *tls == new.tls) {
            format!("the operator '{operator}'")
        } else if let Some((member, _)) = self.members().find(|(_, row)| row.info.tls == new.tls) {
            format!("the member {member}")
        } else {
            return Ok(());
        };
        Err(ManagementRejection::KeyInUse(holder).into())
    }

    pub(crate) fn add_new_client(
        &mut self,
        index: LogIndex,
        name: &ApplicationName,
        tls: Fingerprint,
        new: NewClient,
    ) -> Result<(), Rejection> {
        let (partition, client) = (new.partition.as_ref().unwrap_or(name), Principal::of_application(name));
        if self.applications.contains(name) {
            // A repeated command succeeds, but must not undo a later `client set`.
            if self.clients.key_defaults(name) != Some(new.keys)
                || self.access.login_method(&client) != new.login
                || !self
                    .partitions
                    .named(partition)
                    .is_ok_and(|(id, _)| self.scope_of(&client, id) == new.scope.as_ref())
            {
                return Err(Rejection::ClientExists(name.clone()));
            }
        } else if new.partition.is_none() {
            if self.partitions.named(name).is_ok() {
                return Err(ManagementRejection::PartitionInUse(name.clone()).into());
            }
            self.change_partition(
                index,
                name.clone(),
                PartitionChange::Create(PartitionSettings::default()),
            )?;
        }
        let (partition, _) = self.partitions.named(partition)?;
        self.add_granted_client(index, name.clone(), tls, (partition, new.role), new.host_config)?;
        self.grant_scope(index, client, (partition, new.role), new.scope)?;
        self.clients.details_mut(name).keys = Some(new.keys);
        self.set_login_method(name.clone(), new.login)
    }

    fn renew_client(
        &mut self,
        name: &ApplicationName,
        certificate: ClientCertificate,
        end: Option<UnixMillis>,
    ) -> Result<(), Rejection> {
        // A full list loses its first key. Renewals that were never installed must not push out the one in use.
        let in_use = self.clients.details.get(name).and_then(|details| details.connected_with);
        if let Some(old) = self.clients.old_keys.get_mut(name) {
            old.valid.sort_by_key(|tls| Some(*tls) == in_use);
        }
        self.replace_client_key(name.clone(), certificate.tls, true)?;
        let details = self.clients.details.entry(name.clone()).or_default();
        let newest = details.certificate.insert(certificate).tls;
        let Some(end) = end else {
            self.end_tokens_of(name);
            return self.revoke_old_keys(name.clone());
        };
        if let Some(old) = self.clients.old_keys.get_mut(name) {
            old.valid.retain(|tls| *tls != newest);
            for tls in &old.valid {
                // A key that has ended must not come back with the next renewal.
                details.overlaps.entry(*tls).and_modify(|known| *known = end.min(*known)).or_insert(end);
            }
        }
        Ok(())
    }

    fn record_connection(&mut self, name: &ApplicationName, presented: ClientCertificate) {
        if !self.is_first_connection(name, presented.tls) {
            return;
        }
        let is_newest = self.applications.has(name, presented.tls);
        let details = self.clients.details_mut(name);
        details.connected_with = Some(presented.tls);
        details.certificate.take_if(|known| is_newest && known.tls != presented.tls);
        let certificate = details.certificate.get_or_insert(presented);
        certificate.used_by = certificate.used_by.max(CertificateUse::Both);
    }
}

// Applications that may authenticate with a certificate, each with the key of its certificate. An
// application that is not listed is refused, whatever certificate it has.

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
