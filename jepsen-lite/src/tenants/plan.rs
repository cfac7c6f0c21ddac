//! Selects the calls of the workers. Pure.

use super::call::{Action, Ending, TenantCall};
use crate::rng::Rng;
use keyraft_core::domain::ClientRole;

/// The tenants have the numbers from 1 to this. The client never has a grant for the last one.
pub const TENANTS: u32 = 3;
/// With few keys, the workers often compete for one.
const LIVE_MAX: usize = 5;
/// The deleted keys that calls still name, also after a restore or purge. Older ones stay as they are until the end.
const DELETED_MAX: usize = 2;

/// The keys that the workers know, each with its tenant.
#[derive(Debug, Default)]
pub struct TenantKeys {
    live: Vec<(i64, u32)>,
    deleted: Vec<(i64, u32)>,
}

impl TenantKeys {
    pub(super) fn next_call(&self, rng: &mut Rng) -> TenantCall {
        let any = 1 + rng.below(TENANTS.into()) as u32;
        let granted = 1 + rng.below(u64::from(TENANTS) - 1) as u32;
        let create =
            TenantCall { by_client: rng.below(2) == 0, ..TenantCall::new(Action::Create, granted, None) };
        let Some((key, home)) = rng.choose(&self.live).copied() else { return create };
        let (deleted, kept_in) = rng.choose(&self.deleted).copied().unwrap_or((key, home));
        let (home, kept_in) = if rng.below(6) == 0 { (any, any) } else { (home, kept_in) };
        let client =
            |action, tenant, key| TenantCall { by_client: true, ..TenantCall::new(action, tenant, key) };
        let grant = |role| TenantCall::new(Action::Grant(role), granted, None);
        match rng.below(32) {
            0..=2 if self.live.len() < LIVE_MAX => create,
            0..=4 => TenantCall::new(Action::Delete, home, Some(key)),
            5..=7 => client(Action::Delete, home, Some(key)),
            8..=11 => TenantCall::new(Action::Restore, kept_in, Some(deleted)),
            12 => TenantCall::new(Action::Purge, kept_in, Some(deleted)),
            13..=15 => TenantCall::new(Action::Move(any), home, Some(key)),
            16..=17 => TenantCall::new(Action::Protect(rng.below(3) == 0), home, Some(key)),
            18..=19 => grant(None),
            20 => grant(Some(ClientRole::User)),
            21..=23 => grant(Some(ClientRole::Officer)),
            24..=25 => client(Action::Find, any, None),
            26 => client(Action::UseWithOtherLogin, home, Some(key)),
            27 => TenantCall::new(Action::Use, 0, Some(key)),
            28 => client(Action::Read, home, Some(key)),
            29 => client(Action::Use, home, Some(key)),
            // Most neighbours of a handle are keys of `default`.
            _ => client(Action::Use, granted, Some(key + rng.below(4) as i64)),
        }
    }

    /// Notes how a call has ended, and returns the calls that test its effect at once.
    pub(super) fn follow_up(&mut self, call: TenantCall, ending: &Ending, members: usize) -> Vec<TenantCall> {
        let everywhere = |call| (0..members).map(|member| TenantCall { member, ..call }).collect();
        match (call.action, call.key, ending.keys()) {
            // Keys that are gone must not fill the list.
            (Action::Delete, Some(key), _) if matches!(ending, Ending::Unknown(_)) => {
                self.live.retain(|(other, _)| *other != key);
                Vec::new()
            }
            _ if !ending.is_ok() => Vec::new(),
            (Action::Create | Action::Restore, _, &[new]) => {
                self.live.push((new, call.tenant));
                [Action::Use, Action::Read].map(|action| TenantCall { action, key: Some(new), ..call }).into()
            }
            (Action::Delete | Action::Move(_), Some(key), _) => {
                self.live.retain(|(other, _)| *other != key);
                if let Action::Move(to) = call.action {
                    self.live.push((key, to));
                } else {
                    self.deleted.insert(0, (key, call.tenant));
                    self.deleted.truncate(DELETED_MAX);
                }
                everywhere(TenantCall { action: Action::Use, ..call })
            }
            (Action::Grant(None), ..) => {
                let key = self.live.iter().find(|(_, home)| *home == call.tenant).map(|(key, _)| *key);
                let action = if key.is_some() { Action::Use } else { Action::Find };
                everywhere(TenantCall { action, key, by_client: true, ..call })
            }
            (Action::Grant(Some(ClientRole::User)), ..) => {
                vec![TenantCall { action: Action::Create, by_client: true, ..call }]
            }
            (Action::Protect(true), ..) => vec![TenantCall { action: Action::Delete, ..call }],
            (Action::Purge, ..) => vec![TenantCall { action: Action::Restore, ..call }],
            _ => Vec::new(),
        }
    }
}
