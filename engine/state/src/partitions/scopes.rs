//! The scopes of grants, and the entries that have changed them.
//!
//! Labels are encrypted in the log, so the state machine cannot compare a change with a scope. The primary does, and
//! the state machine rejects the change if a narrowing precedes it in the log that the primary had not applied by then.
//!
//! Invariant: each row belongs to a grant that exists.

use crate::{Author, Rejection, State, malformed, shared};
use imbl::OrdMap;
use keyraft_core::codec::encoded_len;
use keyraft_core::domain::{
    ClientRole, GrantScope, LogIndex, PartitionId, Principal, ScopeKind, ScopeOperation,
};
use keyraft_core::limits::SCOPES_MAX_BYTES;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A grant that has or had a scope. The order of the fields is the format of checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopedGrant {
    /// None if the grant has the whole partition again.
    pub scope: Option<GrantScope>,
    /// The last entry that has changed the scope.
    pub changed: LogIndex,
    /// The last entry that has taken anything away. The client's earlier session objects and leases are no longer its own.
    pub narrowed: LogIndex,
    /// The last entry that has let the client read further values.
    pub(crate) reads_since: LogIndex,
    bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scopes(
    #[serde(deserialize_with = "shared::map")] OrdMap<Principal, BTreeMap<PartitionId, ScopedGrant>>,
);

impl Scopes {
    pub(crate) fn forget_client(&mut self, client: &Principal) {
        self.0.remove(client);
    }

    pub(crate) fn forget_grant(&mut self, client: &Principal, partition: PartitionId) {
        if self.0.get_mut(client).is_some_and(|rows| rows.remove(&partition).is_some() && rows.is_empty()) {
            self.forget_client(client);
        }
    }

    pub(crate) fn forget_partition(&mut self, partition: PartitionId) {
        let clients = self.0.iter().filter(|(_, rows)| rows.contains_key(&partition));
        for client in Vec::from_iter(clients.map(|(client, _)| client.clone())) {
            self.forget_grant(&client, partition);
        }
    }
}

impl State {
    /// None for a grant that never had a scope.
    pub fn scoped_grant(&self, who: &Principal, partition: PartitionId) -> Option<&ScopedGrant> {
        self.scopes.0.get(who)?.get(&partition)
    }

    /// None if a caller has the whole partition, or no role in it.
    pub fn scope_of(&self, who: &Principal, partition: PartitionId) -> Option<&GrantScope> {
        self.scoped_grant(who, partition)?.scope.as_ref()
    }

    /// True if any grant of a caller has a scope.
    pub fn has_scope(&self, who: &Principal) -> bool {
        self.scopes.0.get(who).is_some_and(|rows| rows.values().any(|row| row.scope.is_some()))
    }

    /// Gives a client exactly this role and this scope.
    pub(crate) fn grant_scope(
        &mut self,
        index: LogIndex,
        client: Principal,
        (partition, role): (PartitionId, ClientRole),
        scope: Option<GrantScope>,
    ) -> Result<(), Rejection> {
        scope.iter().try_for_each(GrantScope::check).map_err(|why| malformed(&why))?;
        let old = self.scoped_grant(&client, partition).cloned().unwrap_or_default();
        let bytes =
            scope.as_ref().map_or(0, |scope| encoded_len(&(&client, scope)).unwrap_or(SCOPES_MAX_BYTES));
        let narrows = GrantScope::widens(scope.as_ref(), old.scope.as_ref());
        let widens = GrantScope::widens(old.scope.as_ref(), scope.as_ref());
        let used = || self.scopes.0.values().flat_map(BTreeMap::values).map(|row| row.bytes).sum::<usize>();
        if bytes > old.bytes && used() + bytes - old.bytes > SCOPES_MAX_BYTES {
            return Err(malformed(
                "the grants of the group name too much: end some with 'keyraft client revoke'",
            ));
        }
        self.partitions.grants.set(index, client.clone(), partition, Some(role))?;
        if scope == old.scope {
            return Ok(());
        }
        let reads_more = widens
            && old.scope.as_ref().is_some_and(|old| {
                let is_new = |prefix| !old.allows(ScopeKind::Values, prefix, ScopeOperation::Read);
                scope.as_ref().map_or(is_new(""), |new| new.names_with(ScopeOperation::Read).any(is_new))
            });
        let row = ScopedGrant {
            scope,
            changed: index,
            narrowed: if narrows { index } else { old.narrowed },
            reads_since: if reads_more { index } else { old.reads_since },
            bytes,
        };
        self.scopes.0.entry(client).or_default().insert(partition, row);
        Ok(())
    }

    /// Rejects a change that the primary has permitted after the entry `decided`, if its author may do less by now.
    pub(crate) fn check_scope(&self, author: &Author, decided: LogIndex) -> Result<(), Rejection> {
        if self.scope_of(&author.who, author.partition).is_some() && self.is_narrowed_after(author, decided) {
            return Err(crate::PartitionRejection::ScopeNarrowed(author.who.clone()).into());
        }
        Ok(())
    }

    /// True if a caller's scope was narrowed after an entry.
    pub(crate) fn is_narrowed_after(&self, author: &Author, index: LogIndex) -> bool {
        self.scoped_grant(&author.who, author.partition).is_some_and(|row| row.narrowed > index)
    }
}
