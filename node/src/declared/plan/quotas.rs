//! Reads quotas, and sets those of clients.

use super::{Planned, Planner, Verb};
use crate::cli::values::parse_quota;
use crate::declared::file::{KeyPath, Scalars};
use keyraft_core::domain::{ManagementChange, Principal, Resource, UNLIMITED};
use std::collections::BTreeMap;

pub(super) type Quotas = BTreeMap<Resource, u64>;

pub(super) fn parse(at: &KeyPath, table: &Scalars, resources: &[Resource]) -> Planned<Quotas> {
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

pub(super) fn describe(quotas: &Quotas, old: impl Fn(Resource) -> u64) -> String {
    let text = |quota| if quota == UNLIMITED { "unlimited".into() } else { format!("{quota}") };
    let parts =
        quotas.iter().map(|(resource, new)| format!("{resource} {} -> {}", text(old(*resource)), text(*new)));
    Vec::from_iter(parts).join(", ")
}

impl Planner<'_> {
    fn declared_defaults(&self) -> Planned<Quotas> {
        parse(&KeyPath::of("default_quotas"), &self.file.default_quotas, &Resource::ALL)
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
            let change = Verb::Remove.of("quotas", who, describe(&others, old));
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
            let detail = describe(&quotas, |resource| self.group.quota(who, resource));
            let change = verb.of("quotas", who.map_or("default", |who| &who.0), detail);
            self.manage(change, ManagementChange::SetQuotas { client: who.cloned(), quotas });
        }
    }
}
