//! Partitions with their settings and their first PINs, and the quotas of partitions and clients.

use super::keys::Target;
use super::{Change, Planned, Planner, Request, Subject, Verb};
use crate::cli::global::default_partition;
use crate::cli::values::parse_quota;
use crate::command::partition::{format_keep_deleted, parse_keep_deleted};
use crate::declared::file::{KeyPath, PartitionTable, Scalars};
use crate::declared::present::{Contents, Partition};
use keyraft_core::domain::{
    ManagementChange, Name, PartitionChange, PartitionSettings, Principal, Resource, Role, UNLIMITED,
};
use keyraft_core::limits::{PARTITION_NAME_MAX_BYTES, PARTITIONS_MAX};
use keyraft_protocol::PartitionRow;
use std::collections::BTreeMap;

impl Planner<'_> {
    pub(super) fn put_partitions(&mut self) -> Planned {
        let (declared, existing) = (&self.file.partitions, &self.group.partitions);
        let has_room = self.has_room("partitions", declared.keys().chain(existing.keys()), PARTITIONS_MAX);
        for (name, table) in declared {
            let exists = existing.contains_key(name);
            let is_planned =
                (exists || has_room) && self.attempt(|planner| planner.put_partition(name, table))?;
            self.plan.missing.extend((!exists && !is_planned).then(|| Subject::Partition(name.clone())));
        }
        Ok(())
    }

    fn put_partition(&mut self, name: &Name, table: &PartitionTable) -> Planned {
        let (at, empty) = (KeyPath::of("partitions").join(name), Contents::default());
        let existing = self.group.partitions.get(name);
        let (row, contents) = (existing.map(|it| &it.row), existing.map_or(&empty, |it| &it.contents));
        let resources = [Resource::Objects, Resource::Bytes, Resource::Calls];
        let quotas = parse_quotas(&at.join("quotas"), &table.quotas, &resources)?;
        let kept_quota =
            row.filter(|_| !self.context.prune).and_then(|row| row.quotas.get(&Resource::Objects));
        let objects_max = quotas.get(&Resource::Objects).or(kept_quota).copied().unwrap_or(UNLIMITED);
        match row {
            Some(row) => {
                self.set_retention(row)?;
                self.set_partition_quotas(row, quotas);
            }
            None => self.create_partition(&at, name, quotas)?,
        }
        for (key, file, role, kind, is_set) in [
            ("initial_pin_file", &table.initial_pin_file, Role::User, "pin", row.map(|row| row.user_pin)),
            (
                "initial_so_pin_file",
                &table.initial_so_pin_file,
                Role::SecurityOfficer,
                "so-pin",
                row.map(|row| row.so_pin),
            ),
        ] {
            if let Some(file) = file.clone().filter(|_| is_set != Some(true)) {
                let request = Request::SetPin { at: at.join(key), partition: name.clone(), role, file };
                self.add(Verb::Create.of(kind, name, ""), request);
            }
        }
        let rule = at.parse("unlocked_keys", &table.unlocked_keys, |rule| match rule {
            "allow" | "refuse" => Ok(rule == "refuse"),
            _ => Err("expected allow or refuse"),
        })?;
        let refuses_unlocked = rule.unwrap_or(contents.refuses_unlocked);
        if refuses_unlocked && !self.group.is_locked {
            let why = "the group is not locked, so all keys would be refused";
            return Err(at.join("unlocked_keys").refused(why, "see 'keyraft lock --help'"));
        }
        if refuses_unlocked != contents.refuses_unlocked {
            let rule = PartitionChange::RefuseUnlocked(refuses_unlocked);
            self.change_partition(Verb::Change.of("partition", name, rule.detail()), name, rule);
        }
        self.record_uses((name, None), table.audit_uses, contents.recorded.partition);
        let room = objects_max.saturating_sub(row.map_or(0, |row| row.usage.objects));
        self.put_keys(&at, table, Target::new(name, contents, refuses_unlocked, room))
    }

    /// How long a partition keeps deleted keys after the plan. No `--prune` shortens that.
    fn retention(&self, name: &Name) -> Planned<Option<u64>> {
        let declared = self.file.partitions.get(name).map_or(&None, |table| &table.keep_deleted);
        let declared =
            KeyPath::of("partitions").join(name).parse("keep_deleted", declared, parse_keep_deleted)?;
        Ok(declared.or(self.group.partitions.get(name).map(|it| it.row.keep_deleted_seconds)))
    }

    fn create_partition(&mut self, at: &KeyPath, name: &Name, quotas: Quotas) -> Planned {
        if name.to_string().len() > PARTITION_NAME_MAX_BYTES {
            return Err(
                at.invalid(format!("a partition's name has at most {PARTITION_NAME_MAX_BYTES} characters"))
            );
        }
        if name.to_string() == self.group.status.label {
            return Err(
                at.refused("this is the token's label of the partition 'default'", "use another name")
            );
        }
        let seconds = self.retention(name)?.or(self.retention(&default_partition())?).unwrap_or_default();
        let parts = [
            format!("keep_deleted {}", format_keep_deleted(seconds)),
            describe_quotas(&quotas, |_| UNLIMITED),
        ];
        let change = Verb::Create.of("partition", name, parts.join(", ").trim_end_matches(", "));
        let settings = PartitionSettings { keep_deleted_seconds: Some(seconds), quotas };
        self.change_partition(change, name, PartitionChange::Create(settings));
        Ok(())
    }

    fn set_retention(&mut self, row: &PartitionRow) -> Planned {
        if let Some(seconds) =
            self.retention(&row.name)?.filter(|seconds| *seconds != row.keep_deleted_seconds)
        {
            let [old, new] = [row.keep_deleted_seconds, seconds].map(format_keep_deleted);
            let change = Verb::Change.of("partition", &row.name, format!("keep_deleted {old} -> {new}"));
            let settings = PartitionSettings { keep_deleted_seconds: Some(seconds), quotas: Quotas::new() };
            self.change_partition(change, &row.name, PartitionChange::Set(settings));
        }
        Ok(())
    }

    fn set_partition_quotas(&mut self, row: &PartitionRow, mut declared: Quotas) {
        let old = |resource| row.quotas.get(&resource).copied().unwrap_or(UNLIMITED);
        let others = row.quotas.keys().filter(|resource| !declared.contains_key(resource));
        let others: Quotas = others.map(|resource| (*resource, UNLIMITED)).collect();
        declared.retain(|resource, quota| *quota != old(*resource));
        for (verb, quotas) in [(Verb::Change, declared), (Verb::Remove, others)] {
            if !quotas.is_empty() {
                let change =
                    verb.of("quotas", format!("partition:{}", row.name), describe_quotas(&quotas, old));
                let settings = PartitionSettings { keep_deleted_seconds: None, quotas };
                self.change_partition(change, &row.name, PartitionChange::Set(settings));
            }
        }
    }

    pub(super) fn prune_partitions(&mut self) {
        for (name, Partition { row, .. }) in &self.group.partitions {
            if self.file.partitions.contains_key(name) {
                continue;
            }
            if row.id.is_default() {
                self.set_partition_quotas(row, Quotas::new());
            } else if row.usage.objects > 0 || row.deleted > 0 {
                self.keep(format!("the partition {name}"), "it has objects, or keeps deleted ones");
            } else {
                self.change_partition(Verb::Remove.of("partition", name, ""), name, PartitionChange::Delete);
            }
        }
    }

    pub(super) fn change_partition(&mut self, change: Change, name: &Name, request: PartitionChange) {
        self.manage(change, ManagementChange::Partition(name.clone(), request));
    }
}

// Reads quotas, and sets those of clients.

pub(super) type Quotas = BTreeMap<Resource, u64>;

pub(super) fn parse_quotas(at: &KeyPath, table: &Scalars, resources: &[Resource]) -> Planned<Quotas> {
    let quotas = table.iter().map(|(name, value)| {
        let Some(resource) = resources.iter().find(|resource| resource.to_string() == *name) else {
            return Err(at
                .join(name)
                .invalid(format!("the quotas are {}", crate::output::names(resources).join(", "))));
        };
        Ok((*resource, parse_quota(*resource, &value.to_string()).map_err(|why| at.join(name).invalid(why))?))
    });
    quotas.collect()
}

fn describe_quotas(quotas: &Quotas, old: impl Fn(Resource) -> u64) -> String {
    let text = |quota| if quota == UNLIMITED { "unlimited".into() } else { format!("{quota}") };
    let parts =
        quotas.iter().map(|(resource, new)| format!("{resource} {} -> {}", text(old(*resource)), text(*new)));
    Vec::from_iter(parts).join(", ")
}

impl Planner<'_> {
    fn declared_defaults(&self) -> Planned<Quotas> {
        parse_quotas(&KeyPath::of("default_quotas"), &self.file.default_quotas, &Resource::ALL)
    }

    pub(super) fn set_default_quotas(&mut self) -> Planned {
        let (group, mut declared) = (self.group, self.declared_defaults()?);
        let others = group.own_quotas(None).into_keys().filter(|resource| !declared.contains_key(resource));
        let initial = others.map(|resource| (resource, resource.initial_quota())).collect();
        declared.retain(|resource, quota| *quota != group.quota(None, *resource));
        self.set_quotas(Verb::Change, None, declared);
        self.set_quotas(Verb::Remove, None, initial);
        Ok(())
    }

    /// The group does not tell a client's own quota from an equal default, so a declared one is also set whenever that
    /// default changes.
    pub(super) fn set_client_quotas(&mut self, who: &Principal, mut declared: Quotas) -> Planned {
        let (group, defaults, prune) = (self.group, self.declared_defaults()?, self.context.prune);
        let (own, old) = (group.own_quotas(Some(who)), |resource| group.quota(Some(who), resource));
        let next_default = |resource: Resource| {
            let undeclared = if prune { resource.initial_quota() } else { group.quota(None, resource) };
            defaults.get(&resource).copied().unwrap_or(undeclared)
        };
        let others = own.keys().filter(|resource| !declared.contains_key(resource));
        let others: Quotas = others.map(|resource| (*resource, next_default(*resource))).collect();
        if !others.is_empty() {
            let change = Verb::Remove.of("quotas", who, describe_quotas(&others, old));
            self.manage(change, ManagementChange::ResetQuotas(Some(who.clone())));
        }
        // A reset also removes the declared ones.
        if others.is_empty() || !prune {
            declared.retain(|resource, quota| {
                *quota != old(*resource) || !own.contains_key(resource) && *quota != next_default(*resource)
            });
        }
        self.set_quotas(Verb::Change, Some(who), declared);
        Ok(())
    }

    fn set_quotas(&mut self, verb: Verb, who: Option<&Principal>, quotas: Quotas) {
        if !quotas.is_empty() {
            let detail = describe_quotas(&quotas, |resource| self.group.quota(who, resource));
            let change = verb.of("quotas", who.map_or("default", |who| &who.0), detail);
            self.manage(change, ManagementChange::SetQuotas { client: who.cloned(), quotas });
        }
    }
}
