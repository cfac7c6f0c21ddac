//! The operators with a certificate, and their roles.

use crate::released::Rule;
use crate::{Applied, Effects, ManagementRejection, Rejection, State, malformed};
use keyraft_core::domain::{Feature, Fingerprint, Name, OperatorRole, OperatorScope, PartitionId, Principal};
use keyraft_core::limits::REMOTE_OPERATORS_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Partitions that one operator is limited to.
const OPERATOR_PARTITIONS_MAX: usize = 64;

/// What keeps an operator from a part of the group. The order of the variants is the stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorLimit {
    /// By number, so that it gets no later partition with the name of a deleted one.
    Partitions(BTreeSet<PartitionId>),
    /// It only creates backups.
    Backups,
}

pub(crate) type OperatorLimits = Arc<BTreeMap<Name, OperatorLimit>>;

impl State {
    /// True for an operator that was added with `--read-only`.
    pub fn is_read_only_operator(&self, name: &Name) -> bool {
        self.access.read_only_operators.contains(name)
    }

    /// None for an operator of the whole group.
    pub fn operator_limit(&self, name: &Name) -> Option<&OperatorLimit> {
        self.operator_limits.get(name)
    }

    /// An operator's role.
    ///
    /// # Errors
    /// There is no such operator.
    pub fn operator_role(&self, name: &Name) -> Result<OperatorRole, ManagementRejection> {
        self.access.operators.get(name).ok_or_else(|| ManagementRejection::NoSuchOperator(name.clone()))?;
        let scope = match self.operator_limit(name) {
            None => OperatorScope::Group,
            Some(OperatorLimit::Backups) => return Ok(OperatorRole::BackupOnly),
            Some(OperatorLimit::Partitions(ids)) => OperatorScope::Partitions(
                ids.iter().filter_map(|id| Some(self.partitions.get(*id)?.name.clone())).collect(),
            ),
        };
        Ok(if self.is_read_only_operator(name) {
            OperatorRole::ReadOnly(scope)
        } else {
            OperatorRole::Full(scope)
        })
    }

    pub(crate) fn add_operator(&mut self, name: Name, tls: Fingerprint, role: &OperatorRole) -> Applied {
        self.check_operator_key(&name, tls)?;
        match self.operator_role(&name) {
            Ok(present) if present == *role && self.access.has_operator(&name, tls) => {
                return Ok(Effects::default());
            }
            Ok(_) => return Err(ManagementRejection::OperatorExists(name).into()),
            Err(_) if self.access.operators.len() >= REMOTE_OPERATORS_MAX => {
                return Err(ManagementRejection::TooManyOperators.into());
            }
            Err(_) => {}
        }
        let limit = match role {
            OperatorRole::Full(scope) | OperatorRole::ReadOnly(scope) => self.limit_of(scope)?,
            OperatorRole::BackupOnly => Some(OperatorLimit::Backups),
        };
        if matches!(role, OperatorRole::ReadOnly(_)) {
            self.access.read_only_operators.insert(name.clone());
        }
        self.set_limit(name.clone(), limit);
        self.record_admission(Principal::of_operator(&name));
        self.access.operators.insert(name, tls);
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }

    pub(crate) fn set_operator_scope(&mut self, name: Name, scope: &OperatorScope) -> Result<(), Rejection> {
        if self.operator_role(&name)? == OperatorRole::BackupOnly {
            return Err(malformed("an operator for backups has no partitions: add another operator"));
        }
        let limit = self.limit_of(scope)?;
        if limit.is_some() && self.operator_limit(&name).is_none() {
            self.revoke_what_was_prepared_by(&name);
        }
        if let Some(OperatorLimit::Partitions(before)) = self.operator_limit(&name)
            && !matches!(&limit, Some(OperatorLimit::Partitions(after)) if after.is_subset(before))
        {
            self.record_admission(Principal::of_operator(&name));
        }
        self.set_limit(name, limit);
        Ok(())
    }

    pub(crate) fn replace_operator_key(&mut self, name: Name, tls: Fingerprint) -> Result<(), Rejection> {
        // The others replace their own keys too, which must not end the invitations of the group.
        let may_invite = self.operator_role(&name)? == OperatorRole::of_group(false)
            || !self.follows(Rule::LimitedOperators);
        self.check_operator_key(&name, tls)?;
        let previous = self.access.operators.insert(name.clone(), tls);
        if previous != Some(tls) {
            self.retire_tls_keys(previous);
            match may_invite {
                true => self.revoke_what_was_prepared_by(&name),
                false => self.approvals_mut().drop_requests_of(&Principal::of_operator(&name)),
            }
        }
        Ok(())
    }

    /// A certificate request can be used again. Its key must neither come back after a revocation, nor approve under a
    /// second name while the first one is suspended.
    fn check_operator_key(&self, name: &Name, tls: Fingerprint) -> Result<(), ManagementRejection> {
        if !self.supports(Feature::SuspendedOperators) {
            return Ok(());
        }
        let holder = if self.is_key_from_before_restore(name, tls) {
            format!("the operator '{name}' before the restore")
        } else if self.access.has_operator(name, tls) {
            return Ok(());
        } else if let Some((other, _)) = self.access.operators().find(|(_, key)| *key == tls) {
            format!("the operator '{other}'")
        } else if self.is_retired_tls_key(tls) {
            "an operator or client that has lost it by a revocation".into()
        } else {
            return Ok(());
        };
        Err(ManagementRejection::KeyInUse(holder))
    }

    pub(crate) fn remove_operator(&mut self, name: Name) -> Result<(), Rejection> {
        self.operator_role(&name)?;
        self.approvals_mut().remove_approver(&name)?;
        self.access.read_only_operators.remove(&name);
        let revoked = self.access.operators.remove(&name);
        self.retire_tls_keys(revoked);
        self.forget_suspended_operator(&name);
        self.forget_admission(&Principal::of_operator(&name));
        self.revoke_what_was_prepared_by(&name);
        self.set_limit(name, None);
        Ok(())
    }

    /// The operator, or a thief of its key, may have created an invitation, and could use it to return as a member.
    fn revoke_what_was_prepared_by(&mut self, name: &Name) {
        self.invites.clear();
        self.approvals_mut().drop_requests_of(&Principal::of_operator(name));
    }

    fn limit_of(&self, scope: &OperatorScope) -> Result<Option<OperatorLimit>, Rejection> {
        let OperatorScope::Partitions(names) = scope else { return Ok(None) };
        if !(1..=OPERATOR_PARTITIONS_MAX).contains(&names.len()) {
            return Err(malformed(&format!(
                "an operator is limited to 1 to {OPERATOR_PARTITIONS_MAX} partitions"
            )));
        }
        let ids = names.iter().map(|name| self.partitions.named(name).map(|(id, _)| id));
        Ok(Some(OperatorLimit::Partitions(ids.collect::<Result<_, _>>()?)))
    }

    fn set_limit(&mut self, name: Name, limit: Option<OperatorLimit>) {
        let limits = Arc::make_mut(&mut self.operator_limits);
        limits.remove(&name);
        limits.extend(limit.map(|limit| (name, limit)));
    }
}
