//! Keeps the members' entries in the member list up to date.

use super::Admission;
use super::machine_secrets::{SecretFiles, wait_for_change};
use crate::context::{calls, rejection_failure};
use keyraft_core::domain::{MemberId, MemberInfo};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::{Command, Rejection, State};
use std::sync::Arc;
use tracing::warn;

impl Admission {
    /// Reports this member's current data to the primary: its address or its token's capabilities may have changed
    /// since its last start, and its cloning domains and the group's level can change at any time. So can its `files`.
    pub async fn announce_loop(self: Arc<Self>, mut info: MemberInfo, files: Option<SecretFiles>) {
        let mut domains = self.domains.subscribe();
        let (advertised, mut reached) = (info.address.clone(), self.discovery.reached.subscribe());
        let mut warned_of = None;
        loop {
            reached.mark_unchanged();
            let listed = self
                .discovery
                .directory
                .listed(self.cx.me)
                .map_or(advertised.clone(), |(address, _)| address);
            info.address = self.discovery.own.read().address_to_announce(&listed).into();
            if info.address != advertised
                && info.address != listed
                && warned_of.as_ref() != Some(&info.address)
            {
                warned_of = Some(info.address.clone());
                warn!(
                    code = Event::AdvertisedAddressUnused.code(), %advertised, address = %info.address,
                    "the others reach this member only at another address: correct member.advertise"
                );
            }
            info.domains = domains.borrow_and_update().ids();
            let level = self.cx.level_to_announce(&info.profile);
            // The identity may say that the PIN is sealed, which the token does not know.
            let identity = std::mem::take(&mut info.profile.identity);
            info.profile = self.token.profile().clone();
            let found = files.as_ref().map(SecretFiles::existing).unwrap_or_default();
            info.profile.machine_secrets = self.cx.machine_secrets(&found);
            info.profile = info.profile.at_level(level);
            info.profile.identity = identity;
            // A state that no quorum has confirmed may lack the entry of a `recover`, which has replaced the data.
            let is_confirmed = self.quorum.is_confirmed();
            let is_announced =
                self.read_transport_key(&mut info).await && self.announce_self(&info).await && is_confirmed;
            tokio::select! {
                () = tokio::time::sleep(limits::MEMBER_HEARTBEAT), if !is_announced => {}
                Ok(()) = domains.changed() => {}
                Ok(()) = reached.changed() => {}
                () = wait_for_change(files.as_ref(), &found) => {}
                _ = self.cx.level_above(level) => {}
            }
        }
    }

    /// Locking a group replaces the key. False while that is in progress, or if the token fails.
    async fn read_transport_key(&self, info: &mut MemberInfo) -> bool {
        match self.cx.state.read(|state| (state.is_locked(), state.lock().replacing.contains(&self.cx.me))) {
            (false, _) => true,
            // The task that replaces it starts only after the upgrade, which waits for this announcement.
            (true, true) if self.cx.awaits_upgrade() => {
                let listed = |state: &State| Some(state.member(self.cx.me)?.info.transport_key.clone());
                self.cx.state.read(listed).map(|key| info.transport_key = key).is_some()
            }
            (true, true) => false,
            (true, false) => {
                let Ok(keys) = self.token.get_or_create_member_keys().await else { return false };
                info.transport_key = keys.transport_key;
                true
            }
        }
    }

    /// Updates this member's data in the member list. Returns true if they are up to date.
    async fn announce_self(&self, info: &MemberInfo) -> bool {
        let known = self.cx.state.read(|state| state.member(self.cx.me).map(|row| row.info == *info));
        match known {
            Some(true) => return true,
            Some(false) => {}
            None => return false,
        }
        let leader = self.cx.consensus.current_leadership().leader;
        let result = match leader {
            Some(leader) if leader == self.cx.me => self.announce(self.cx.me, info.clone()).await,
            Some(leader) => self.cx.call_member(leader, calls::announce(info.clone()), limits::ATTEMPT).await,
            None => return false,
        };
        if let Err(failure) = result {
            tracing::debug!(%failure, "the primary did not record this member's new details; trying again");
        }
        false
    }

    /// Stores a member's reported data if they differ from the member list.
    pub async fn announce(&self, member: MemberId, info: MemberInfo) -> ApiResult<()> {
        let known = self.cx.state.read(|state| state.member(member).map(|row| row.info.clone()));
        match known {
            None => Err(rejection_failure(&Rejection::NoSuchMember(member))),
            Some(known) if known.tls != info.tls => Err(ApiError::new(
                FailureKind::Forbidden,
                "a member's TLS key cannot change: let it join as a new one",
            )),
            Some(known) if known == info => Ok(()),
            Some(known) => {
                let is_taken = known.address != info.address
                    && self
                        .cx
                        .state
                        .read(|state| state.members().any(|(_, row)| row.info.address == info.address));
                if is_taken
                    && !matches!(
                        self.processes.identify(member, &info.address).await,
                        crate::discovery::Found::Process(_)
                    )
                {
                    return Err(rejection_failure(&Rejection::MemberExists(info.address)));
                }
                let command = Command::Announce { member, info: Box::new(info) };
                self.cx.propose_simple(command).await.map(|_| self.cx.log_domain_warnings())
            }
        }
    }
}
