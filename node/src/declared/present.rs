//! Reads what a group has.

use super::file::{Declared, PartitionTable};
use crate::command::diagnose::audit::recorded_uses;
use crate::command::key::creation::traits::parse_id;
use crate::command::key::show::fetch_fingerprints;
use crate::command::prelude::*;
use crate::member_client::REQUESTS_AT_ONCE_MAX;
use futures::{StreamExt, TryStreamExt};
use keyraft::operations::Records;
use keyraft_core::domain::{
    ApprovalRules, AttributeType as A, AttributeValue as V, ClientRole, Feature, GrantScope, KeyFingerprint,
    ObjectClass, OperatorRole, Principal, Resource, Retired, RingName, RingPart, RuleScope, machine_client,
};
use keyraft_protocol::{ClientRow, GroupSettings, PartitionRow, QuotaRow, RecordedUses};
use std::collections::BTreeSet;

pub struct Present {
    pub(super) status: GroupStatus,
    pub(super) settings: GroupSettings,
    pub(super) partitions: BTreeMap<Name, Partition>,
    pub(super) clients: BTreeMap<Name, ClientRow>,
    pub(super) records: Records,
    /// By role.
    pub(super) jwt_bindings: BTreeMap<Name, keyraft_core::domain::BoundRole>,
    /// The roles of each client, its oldest grant first.
    pub(super) grants: BTreeMap<Principal, Vec<(Name, ClientRole)>>,
    /// By client, and under None the defaults.
    pub(super) quotas: BTreeMap<Option<Principal>, QuotaRow>,
    pub(super) is_locked: bool,
    /// This and the following are read only for a file.
    pub(super) retired: Retired,
    pub(super) operators: BTreeMap<Name, OperatorRole>,
    pub(super) rules: ApprovalRules,
}

pub(super) struct Partition {
    pub row: PartitionRow,
    pub contents: Contents,
}

/// As much of a partition's objects as the command needs.
#[derive(Default)]
pub(super) struct Contents {
    /// The objects by their labels and by their ids.
    named: BTreeMap<(A, Vec<u8>), Vec<ObjectRow>>,
    /// For an export: all secret and private keys.
    pub keys: Vec<ObjectRow>,
    /// Those of `keys`, or of the keys for which the file names one.
    pub fingerprints: BTreeMap<ObjectId, KeyFingerprint>,
    pub protected: BTreeSet<ObjectId>,
    pub deleted: Vec<ObjectRow>,
    pub refuses_unlocked: bool,
    pub recorded: RecordedUses,
}

impl Present {
    /// A group that has only these partitions, which are empty.
    pub fn new(status: GroupStatus, settings: GroupSettings, rows: Vec<PartitionRow>) -> Self {
        let empty = |row: PartitionRow| (row.name.clone(), Partition { row, contents: Contents::default() });
        let mut grants = BTreeMap::<_, Vec<_>>::new();
        for row in &rows {
            let oldest = BTreeSet::from_iter(&row.oldest_grant_of);
            for (who, role) in &row.grants {
                let roles = grants.entry(who.clone()).or_default();
                roles.insert(if oldest.contains(who) { 0 } else { roles.len() }, (row.name.clone(), *role));
            }
        }
        let partitions = rows.into_iter().map(empty).collect();
        let (clients, records, quotas, retired, operators, rules) = Default::default();
        Self {
            status,
            settings,
            partitions,
            clients,
            records,
            grants,
            quotas,
            is_locked: false,
            jwt_bindings: BTreeMap::new(),
            retired,
            operators,
            rules,
        }
    }

    /// With a file, it reads only the objects that the file names.
    pub(super) async fn read(client: Requests<'_>, file: Option<&Declared>) -> Result<Self> {
        // This waits for a quorum, so a member that is cut off does not answer from its old state.
        let quotas = client.request(typed::quotas()).await?;
        let (status, group) = (client.status().await?, client.objects()?);
        let clients = client.request(typed::clients()).await?;
        let mut present = Self {
            clients: clients.into_iter().map(|row| (row.name.clone(), row)).collect(),
            records: client.client_records(&status).await?,
            quotas: by_client(quotas),
            jwt_bindings: match status.supports(Feature::AccessTokens) {
                true => client.jwt_bindings().await?,
                false => BTreeMap::new(),
            },
            is_locked: group.locks(&[]).await?.is_some(),
            ..Self::new(status, group.settings().await?, client.request(typed::partitions()).await?)
        };
        for (name, Partition { row, contents }) in &mut present.partitions {
            let objects = Requests { partition: row.id, ..client }.objects()?;
            match file.map(|file| file.partitions.get(name)) {
                Some(None) => continue,
                Some(Some(table)) => contents.read_named(&objects, table).await?,
                None => contents.read_keys(&objects).await?,
            }
            contents.recorded = recorded_uses(Requests { partition: row.id, ..client }).await?;
            contents.protected.extend(objects.protected().await?);
            contents.refuses_unlocked =
                present.is_locked && objects.locks(&[]).await?.is_some_and(|locks| locks.refuses_unlocked);
        }
        // This comes last, so that it has every key and client that has left before it was looked for.
        if file.is_some() {
            present.operators = client
                .request_if_allowed(&present.status, typed::operator_roles())
                .await?
                .unwrap_or_default();
            present.rules = client
                .request_if_allowed(&present.status, typed::approval_rules())
                .await?
                .unwrap_or_default();
            present.retired =
                client.request_if_allowed(&present.status, typed::retired()).await?.unwrap_or_default();
        }
        Ok(present)
    }

    /// The applications, and the users of sockets that have grants, quotas or objects.
    pub(super) fn principals(&self) -> BTreeSet<Principal> {
        let known = self.grants.keys().chain(self.quotas.keys().flatten());
        let users = known.filter(|who| who.0.starts_with("uid:")).cloned();
        users.chain(self.clients.keys().map(Principal::of_application)).collect()
    }

    /// A client's roles, its oldest grant first.
    pub(super) fn grants_of(&self, who: &Principal) -> Vec<(Name, ClientRole)> {
        self.grants.get(who).cloned().unwrap_or_default()
    }

    /// None if a client has the whole partition, or no role in it.
    pub(super) fn scope_of(&self, who: &Principal, partition: &Name) -> Option<&GrantScope> {
        self.partitions.get(partition)?.row.scopes.get(who)
    }

    /// True if an approval rule holds for a partition.
    pub(super) fn is_guarded(&self, partition: &Name) -> bool {
        [RuleScope::Group, RuleScope::Partition(partition.clone())]
            .iter()
            .any(|it| self.rules.active.contains_key(it))
    }

    pub(super) fn owns_objects(&self, who: &Principal) -> bool {
        let own = self.quotas.get(&Some(who.clone())).and_then(|row| row.client.as_ref());
        own.is_some_and(|(_, usage)| usage.objects > 0)
    }

    /// The quota that applies to a client, or the default.
    pub(super) fn quota(&self, who: Option<&Principal>, resource: Resource) -> u64 {
        let quota = self
            .quotas
            .get(&who.cloned())
            .or_else(|| self.quotas.get(&None))
            .and_then(|row| row.quotas.get(&resource));
        quota.copied().unwrap_or(resource.initial_quota())
    }

    /// The quotas in which a client differs from the defaults, or those from their initial values.
    pub(super) fn own_quotas(&self, who: Option<&Principal>) -> BTreeMap<Resource, u64> {
        let inherited =
            |resource: Resource| who.map_or(resource.initial_quota(), |_| self.quota(None, resource));
        let all = Resource::ALL.into_iter().map(|resource| (resource, self.quota(who, resource)));
        all.filter(|(resource, quota)| *quota != inherited(*resource)).collect()
    }

    /// True for a client of a member's machine. A group without such records gets them from the names when it is upgraded.
    pub(super) fn is_machine_client(&self, name: &Name) -> bool {
        match self.status.supports(Feature::ClientOrigins) {
            true => self.records.get(name).is_some_and(|record| record.origin.machine.is_some()),
            false => self
                .settings
                .members
                .iter()
                .any(|(id, it)| machine_client::owner(name, &it.name) == Some(*id)),
        }
    }
}

pub(super) fn by_client(rows: Vec<QuotaRow>) -> BTreeMap<Option<Principal>, QuotaRow> {
    rows.into_iter().map(|row| (row.client.as_ref().map(|(who, _)| who.clone()), row)).collect()
}

impl Contents {
    pub fn is_recorded(&self, key: &ObjectRow) -> bool {
        self.recorded.keys.binary_search(&key.object).is_ok()
    }

    pub fn with(&self, attribute: A, value: &[u8]) -> &[ObjectRow] {
        self.named.get(&(attribute, value.to_vec())).map_or(&[], Vec::as_slice)
    }

    async fn read_named(&mut self, objects: &Objects<'_>, table: &PartitionTable) -> Result<()> {
        let labels =
            table.keys.keys().filter_map(|label| Some((A::LABEL, values::label(label).ok()?.into_bytes())));
        let ids = table.keys.values().filter_map(|key| Some((A::ID, parse_id(key.id.as_ref()?).ok()?.0)));
        let rings = table.key_rings.keys().map(|name| (A::ID, name.id().into_bytes()));
        // Ids come first, or a key that another run creates in between would seem to have taken its own id.
        for names in [Vec::from_iter(ids.chain(rings)), Vec::from_iter(labels)] {
            let searches = names.into_iter().map(|(attribute, value)| async move {
                let rows = objects.list_with(attribute, &value).await?;
                Ok::<_, ApiError>(((attribute, value), rows))
            });
            let found: Vec<_> =
                futures::stream::iter(searches).buffered(REQUESTS_AT_ONCE_MAX).try_collect().await?;
            self.named.extend(found);
        }
        if self.named.values().any(|rows| !rows.iter().any(|row| row.class.is_resident())) {
            self.deleted = objects.deleted().await?.iter().map(output::deleted_row).collect();
        }
        let pinned = table.keys.iter().filter(|(_, key)| key.fingerprint.is_some());
        let rows = pinned.flat_map(|(label, _)| self.with(A::LABEL, label.as_bytes()));
        let ids = rows.filter(|row| row.class.is_resident()).map(|row| row.object).collect();
        self.read_fingerprints(objects, ids).await
    }

    async fn read_fingerprints(&mut self, objects: &Objects<'_>, ids: Vec<ObjectId>) -> Result<()> {
        let found = fetch_fingerprints(objects, &ids).await?;
        self.fingerprints = ids.into_iter().zip(found).collect();
        Ok(())
    }

    async fn read_keys(&mut self, objects: &Objects<'_>) -> Result<()> {
        for class in [ObjectClass::SecretKey, ObjectClass::PrivateKey] {
            self.keys
                .extend(objects.list(&[(A::CLASS, V::Number(class.number()))].into(), usize::MAX).await?.0);
        }
        let ids = self.keys.iter().filter(|key| ring_of(key).is_none()).map(|key| key.object).collect();
        self.read_fingerprints(objects, ids).await
    }
}

/// The ring to which a key belongs.
pub(super) fn ring_of(row: &ObjectRow) -> Option<RingName> {
    RingPart::of(row.class, row.algorithm, &row.attributes).map(|(version, _)| version.ring)
}
