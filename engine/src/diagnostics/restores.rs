//! What waits for an operator after a restore: suspended clients, and former members that still run.
//!
//! The former members and the restored group both accept changes, and neither can stop the other, because they no longer
//! share a key that both trust. So each side names the conflict.

use super::Diagnostics;
use crate::context::ticks;
use crate::transport::pki::MemberSubject;
use crate::transport::{Identity, call_former_member};
use futures::future::join_all;
use keyraft_core::domain::Principal;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, Hello, OtherEpoch};
use keyraft_state::State;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// How long the status names a member of another epoch after it was last seen.
const OTHER_EPOCH_LIFETIME: Duration = Duration::from_secs(20);

impl Diagnostics {
    /// The suspended applications, and the suspended users of this member's socket.
    pub fn suspended_clients(&self, state: &State) -> Vec<Principal> {
        let is_operator = |uid: u32| uid == 0 || uid == rustix::process::geteuid().as_raw();
        let users = self
            .socket_users
            .iter()
            .copied()
            .filter(|uid| state.is_suspended_user(*uid) && !is_operator(*uid));
        state
            .suspended_applications()
            .map(Principal::of_application)
            .chain(users.map(Principal::of_user))
            .collect()
    }

    /// The members of other epochs that were seen lately.
    pub fn other_epochs(&self) -> Vec<OtherEpoch> {
        let (mut seen, now) = (self.other_epochs.lock(), self.cx.clock.now());
        seen.retain(|_, at| now < *at + OTHER_EPOCH_LIFETIME);
        seen.keys().cloned().collect()
    }

    /// A restore states that the former members are off. One that answers refutes that, and lacks every revocation.
    pub fn check_no_former_member_runs(&self) -> ApiResult<()> {
        let former = Vec::from_iter(self.other_epochs().into_iter().filter_map(|other| match other {
            OtherEpoch::Former(address) => Some(address),
            OtherEpoch::Later(_) => None,
        }));
        if former.is_empty() {
            return Ok(());
        }
        let text = format!(
            "the change was made, but it is not final: a member from before the restore still runs at {}, and serves \
             without it. Stop that member for good",
            former.join(" and ")
        );
        let lacking = former.into_iter().map(|address| (None, address)).collect();
        Err(ApiError { lacking, ..ApiError::new(FailureKind::Refused, text) })
    }

    pub fn note_other_epoch(&self, other: OtherEpoch) {
        let known = self.other_epochs();
        if !known.contains(&other) {
            // Strangers can claim a later epoch, and must not displace a former member.
            if matches!(other, OtherEpoch::Later(_)) && known.len() >= limits::MEMBERS_MAX {
                return;
            }
            warn!(code = Event::OtherEpochRuns.code(), "{other}");
        }
        self.other_epochs.lock().insert(other, self.cx.clock.now());
    }

    /// Calls the addresses that the members had before the restore, and those of this member's peers.
    pub async fn look_for_former_members(self: Arc<Self>, identity: Identity, hello: Hello) {
        let mut tick = ticks(limits::FORMER_MEMBERS_INTERVAL);
        loop {
            tick.tick().await;
            let state = self.cx.state.read(State::clone);
            let Some(former) = state.addresses_before_restore(self.cx.clock.unix()) else { continue };
            let peers = self.cx.formation.iter().flat_map(|formation| &formation.peers);
            let mut addresses: BTreeSet<&String> = former.iter().chain(peers).collect();
            addresses.retain(|address| state.members().all(|(_, row)| row.info.address != **address));
            let is_former = |found: &MemberSubject| {
                found.group == self.cx.group && state.is_from_before_restore(found.member, found.tls)
            };
            let calls =
                addresses.iter().map(|address| call_former_member(address, &identity, &hello, is_former));
            for (address, found) in addresses.iter().zip(join_all(calls).await) {
                if found.is_some() {
                    self.note_other_epoch(OtherEpoch::Former(address.to_string()));
                }
            }
        }
    }
}
