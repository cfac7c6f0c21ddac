//! The quotas of clients, and the objects that count against them. Quotas of objects and bytes are checked when
//! a command is applied, so parallel requests cannot exceed them.
//!
//! Invariant: a client's usage is the sum of the objects that it owns.

use crate::{NewObject, Rejection, malformed, shared};
use imbl::OrdMap;
use keyraft_core::domain::{ObjectId, Principal, QuotaUsage, Resource};
use keyraft_core::limits::TEXT_MAX_BYTES;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The quotas and the usage of all clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quotas {
    defaults: BTreeMap<Resource, u64>,
    #[serde(deserialize_with = "shared::map")]
    clients: OrdMap<Principal, BTreeMap<Resource, u64>>,
    /// The owner and the size of each object that has an owner.
    #[serde(deserialize_with = "shared::map")]
    owned: OrdMap<ObjectId, (Principal, u64)>,
    /// Clients without objects have no entry.
    #[serde(deserialize_with = "shared::map")]
    usage: OrdMap<Principal, QuotaUsage>,
}

/// A change would exceed a quota.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "{client} would exceed its quota of {quota} {resource}. Nothing was changed. Delete objects that it no \
     longer needs, or run 'keyraft client quota set {client} --{resource} N'"
)]
pub struct QuotaExceeded {
    pub client: Principal,
    /// Objects or bytes.
    pub resource: Resource,
    pub quota: u64,
}

impl Quotas {
    /// The quota that applies to a client.
    pub fn quota(&self, client: &Principal, resource: Resource) -> u64 {
        let own = self.clients.get(client).and_then(|quotas| quotas.get(&resource));
        own.copied().unwrap_or_else(|| self.default_quota(resource))
    }

    /// The quota of clients that have none of their own.
    pub fn default_quota(&self, resource: Resource) -> u64 {
        self.defaults.get(&resource).copied().unwrap_or_else(|| resource.initial_quota())
    }

    /// What a client owns.
    pub fn usage(&self, client: &Principal) -> QuotaUsage {
        self.usage.get(client).copied().unwrap_or_default()
    }

    /// The clients that have objects, or quotas of their own.
    pub fn clients(&self) -> BTreeSet<Principal> {
        self.clients.keys().chain(self.usage.keys()).cloned().collect()
    }

    /// Checks whether the new objects or versions of one request fit into the quotas of their owner.
    ///
    /// # Errors
    /// [`Rejection::Quota`], or they do not have the same valid owner.
    pub fn check_objects(&self, objects: &[NewObject]) -> Result<(), Rejection> {
        let Some(client) = objects.iter().find_map(|object| object.owner.as_ref()) else { return Ok(()) };
        if client.0.len() > TEXT_MAX_BYTES
            || objects.iter().any(|object| object.owner.as_ref() != Some(client))
        {
            return Err(malformed("the objects have different owners, or the owner's name is too long"));
        }
        let mut added = QuotaUsage::default();
        for object in objects {
            let old = self.owned.get(&object.content.object).filter(|(owner, _)| owner == client);
            added.objects += u64::from(old.is_none());
            added.bytes +=
                (object.envelope.sealed.len() as u64).saturating_sub(old.map_or(0, |(_, bytes)| *bytes));
        }
        self.check_growth(client, added)
    }

    /// Checks whether a client may own this much more.
    ///
    /// # Errors
    /// [`Rejection::Quota`].
    pub fn check_growth(&self, client: &Principal, added: QuotaUsage) -> Result<(), Rejection> {
        let used = self.usage(client);
        for (resource, used, added) in
            [(Resource::Objects, used.objects, added.objects), (Resource::Bytes, used.bytes, added.bytes)]
        {
            let quota = self.quota(client, resource);
            if added > quota.saturating_sub(used) {
                return Err(Rejection::Quota(QuotaExceeded { client: client.clone(), resource, quota }));
            }
        }
        Ok(())
    }

    pub(crate) fn owner_of(&self, id: ObjectId) -> Option<&Principal> {
        self.owned.get(&id).map(|(owner, _)| owner)
    }

    /// Counts a new object or version. A version without an owner keeps the previous one.
    pub(crate) fn count_object(&mut self, id: ObjectId, owner: Option<Principal>, bytes: usize) {
        let previous = self.release_object(id);
        let Some(owner) = owner.or(previous) else { return };
        let usage = self.usage.entry(owner.clone()).or_default();
        usage.objects += 1;
        usage.bytes += bytes as u64;
        self.owned.insert(id, (owner, bytes as u64));
    }

    /// Stops counting an object. Returns its owner.
    pub(crate) fn release_object(&mut self, id: ObjectId) -> Option<Principal> {
        // Even a removal that finds nothing copies the shared nodes on its way.
        self.owned.get(&id)?;
        let (owner, bytes) = self.owned.remove(&id)?;
        if let Some(used) = self.usage.remove(&owner).filter(|used| used.objects > 1) {
            let rest = QuotaUsage { objects: used.objects - 1, bytes: used.bytes.saturating_sub(bytes) };
            self.usage.insert(owner.clone(), rest);
        }
        Some(owner)
    }

    pub(crate) fn set(
        &mut self,
        client: Option<Principal>,
        quotas: BTreeMap<Resource, u64>,
        clients_max: usize,
    ) -> Result<(), Rejection> {
        if quotas.iter().any(|(resource, quota)| !resource.valid_quotas().contains(quota)) {
            return Err(malformed("a quota is out of range: see 'keyraft client quota set --help'"));
        }
        let Some(client) = client else {
            self.defaults.extend(quotas);
            return Ok(());
        };
        if Principal::parse_client(&client.0).as_ref() != Some(&client) {
            return Err(malformed("a client is named uid:N or client:NAME"));
        }
        if self.clients.len() >= clients_max && !self.clients.contains_key(&client) {
            return Err(malformed(
                "too many clients have quotas: remove some with 'keyraft client quota reset'",
            ));
        }
        self.clients.entry(client).or_default().extend(quotas);
        Ok(())
    }

    pub(crate) fn reset(&mut self, client: Option<&Principal>) {
        match client {
            Some(client) => drop(self.clients.remove(client)),
            None => self.defaults.clear(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::object;
    use keyraft_core::domain::{ContentKey, Envelope, Generation, ObjectClass, Version};

    fn user(uid: u32) -> Principal {
        Principal(format!("uid:{uid}"))
    }

    fn put(quotas: &mut Quotas, id: u64, owner: Option<u32>, bytes: usize) -> Result<(), Resource> {
        let content = ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
        let envelope = Envelope { nonce: [0; 12], sealed: vec![0; bytes] };
        let object = NewObject { envelope, owner: owner.map(user), ..object(content, ObjectClass::Data) };
        match quotas.check_objects(&[object]) {
            Err(Rejection::Quota(exceeded)) => return Err(exceeded.resource),
            other => other.expect("is well-formed"),
        }
        quotas.count_object(ObjectId(id), owner.map(user), bytes);
        Ok(())
    }

    #[test]
    fn usage_follows_creations_changes_and_deletions() {
        let mut quotas = Quotas::default();
        quotas.set(None, [(Resource::Objects, 2), (Resource::Bytes, 100)].into(), 9).expect("is valid");
        let empty = quotas.clone();
        assert_eq!(put(&mut quotas, 1, Some(1), 60), Ok(()));
        assert_eq!(put(&mut quotas, 2, Some(1), 41), Err(Resource::Bytes));
        assert_eq!(put(&mut quotas, 2, Some(1), 10), Ok(()));
        assert_eq!(put(&mut quotas, 3, Some(1), 1), Err(Resource::Objects));
        assert_eq!(put(&mut quotas, 2, Some(1), 40), Ok(()), "only the growth is added");
        assert_eq!(put(&mut quotas, 2, None, 500), Ok(()), "operators have no quota");
        assert_eq!(put(&mut quotas, 1, Some(2), 101), Err(Resource::Bytes));
        assert_eq!(put(&mut quotas, 1, Some(2), 70), Ok(()));
        assert_eq!(quotas.usage(&user(1)), QuotaUsage { objects: 1, bytes: 500 });
        assert_eq!(quotas.usage(&user(2)), QuotaUsage { objects: 1, bytes: 70 });
        for id in 1..=3 {
            quotas.release_object(ObjectId(id));
        }
        assert_eq!(quotas, empty);
    }

    #[test]
    fn own_quotas_override_the_defaults_until_they_are_reset() {
        let mut quotas = Quotas::default();
        quotas.set(Some(user(1)), [(Resource::Calls, 9)].into(), 9).expect("is valid");
        quotas.set(None, [(Resource::Calls, 5), (Resource::Objects, 0)].into(), 9).expect("is valid");
        assert_eq!([Resource::Calls, Resource::Objects].map(|of| quotas.quota(&user(1), of)), [9, 0]);
        quotas.reset(Some(&user(1)));
        assert_eq!(quotas.quota(&user(1), Resource::Calls), 5);
        quotas.reset(None);
        assert!(quotas.set(None, [(Resource::Objects, 1), (Resource::Calls, 0)].into(), 9).is_err());
        assert!(quotas.set(Some(Principal::operator()), [(Resource::Calls, 1)].into(), 9).is_err());
        assert_eq!(quotas, Quotas::default());
    }
}
