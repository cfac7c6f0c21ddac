//! The scopes of grants. A grant without `allow` keeps the scope that it has, so that an older file widens nothing.

use super::clients::short_name;
use super::{Grants, Planned, Planner, Verb};
use crate::command::prelude::*;
use crate::declared::file::{GrantTable, KeyPath};
use keyraft_core::domain::{ClientRole, GrantScope, PartitionChange, Principal};

fn describe(role: ClientRole, partition: &Name, scope: Option<&GrantScope>) -> String {
    format!("{role} of {partition}, {}", scope.map_or("for all of it".into(), |it| format!("only for {it}")))
}

impl Planner<'_> {
    /// Reads the scopes of the client that is planned next.
    pub(super) fn parse_scopes(
        &mut self,
        at: &KeyPath,
        who: &Principal,
        tables: &[GrantTable],
        grants: &Grants,
    ) -> Planned {
        self.allowed.clear();
        for (index, (table, (partition, role))) in tables.iter().zip(grants).enumerate() {
            let name = short_name(who);
            let Some(entries) = &table.allow else {
                self.plan.warnings.extend(self.group.scope_of(who, partition).map(|scope| {
                    format!("{name} keeps its scope {scope} in {partition}: add it as allow, or add allow = [\"all\"]")
                }));
                continue;
            };
            let at = at.join("grants").join(index).join("allow");
            let scope = GrantScope::parse(entries).map_err(|why| at.invalid(why))?;
            // An export has such a scope after the role was lowered.
            let unusable = scope.as_ref().and_then(|scope| scope.check_role(*role).err());
            self.plan
                .warnings
                .extend(unusable.map(|why| format!("{name} is a user of {partition}, but {why}")));
            self.allowed.insert(partition.clone(), scope);
        }
        Ok(())
    }

    /// Plans a grant if it is new with a scope, or if its scope gains anything. False if it is neither.
    pub(super) fn widen_scope(
        &mut self,
        who: &Principal,
        (partition, role): (&Name, ClientRole),
        is_held: bool,
    ) -> bool {
        let Some(scope) = self.allowed.get(partition).cloned() else { return false };
        let verb = match is_held {
            true if GrantScope::widens(self.group.scope_of(who, partition), scope.as_ref()) => Verb::Change,
            false if scope.is_some() => Verb::Create,
            _ => return false,
        };
        let more = if is_held { "wider: " } else { "" };
        let detail = format!("{more}{}", describe(role, partition, scope.as_ref()));
        let change = verb.of("grant", short_name(who), detail);
        self.change_partition(change, partition, PartitionChange::GrantScope(who.clone(), role, scope));
        true
    }

    /// Plans a grant if its scope only loses something. False if it does not.
    pub(super) fn narrow_scope(&mut self, who: &Principal, (partition, role): (&Name, ClientRole)) -> bool {
        let (old, Some(new)) = (self.group.scope_of(who, partition), self.allowed.get(partition).cloned())
        else {
            return false;
        };
        if GrantScope::widens(old, new.as_ref()) || !GrantScope::widens(new.as_ref(), old) {
            return false;
        }
        let detail = format!("narrower: {}", describe(role, partition, new.as_ref()));
        let change = Verb::Change.of("grant", short_name(who), detail);
        self.change_partition(change, partition, PartitionChange::GrantScope(who.clone(), role, new));
        self.plan.steps.last_mut().into_iter().for_each(|step| step.narrows_scope = true);
        true
    }
}
