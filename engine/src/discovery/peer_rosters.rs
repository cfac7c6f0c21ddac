//! Recognizes members that joined while this one was away. If one of them is the primary, only that member
//! can bring this one up to date, so its connection must be accepted before this member's list contains it.
//!
//! Its certificate is not sufficient, because former members have had access to the CA's key. So this member
//! asks the members in its own member list, whose TLS keys it knows, for their member lists.

use super::Processes;
use crate::context::calls;
use crate::transport::pki::MemberSubject;
use futures::future::join_all;
use keyraft_core::domain::{Fingerprint, MemberId};
use keyraft_core::limits;
use keyraft_protocol::Roster;
use keyraft_state::State;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// The member lists received from other members, and the request for new ones.
#[derive(Default)]
pub struct PeerRosters {
    rosters: Mutex<BTreeMap<MemberId, BTreeSet<(MemberId, Fingerprint)>>>,
    requested: Notify,
}

/// What this member itself knows about a TLS key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TlsKeyStatus {
    /// It belongs to the member.
    Known,
    /// It does not, or the member was removed.
    Refused,
    /// Unknown: the member may have joined since.
    Unknown,
}

/// True if the state contains this member. Before that, the member list received at the admission is newer
/// than the state, which may still be that of the group's beginning.
fn is_admitted(state: &State, me: MemberId) -> bool {
    state.member(me).is_some()
}

/// Checks a TLS key against the replicated state, or against the member list received at the admission as
/// long as the state does not contain `me`.
fn check_tls_key(state: &State, me: MemberId, admitted_with: &Roster, named: &MemberSubject) -> TlsKeyStatus {
    let key = if is_admitted(state, me) {
        state.member(named.member).map(|row| row.info.tls)
    } else {
        admitted_with.0.iter().find(|row| row.member == named.member).map(|row| row.tls)
    };
    match key {
        Some(key) if key == named.tls => TlsKeyStatus::Known,
        Some(_) => TlsKeyStatus::Refused,
        None if state.is_future_member(named.member) => TlsKeyStatus::Unknown,
        None => TlsKeyStatus::Refused,
    }
}

impl Processes {
    /// True if the TLS key belongs to this member, according to the member list of this member or of another
    /// member in it.
    pub fn is_member(&self, named: &MemberSubject) -> bool {
        match self.cx.state.read(|state| check_tls_key(state, self.cx.me, &self.admitted_with, named)) {
            TlsKeyStatus::Known => true,
            TlsKeyStatus::Refused => false,
            TlsKeyStatus::Unknown => {
                let row = (named.member, named.tls);
                let is_listed = self.peer_rosters.rosters.lock().values().any(|roster| roster.contains(&row));
                if !is_listed {
                    self.peer_rosters.requested.notify_one();
                }
                is_listed
            }
        }
    }

    /// Asks every known member for its member list.
    async fn request_rosters(&self) {
        let is_admitted = self.cx.state.read(|state| is_admitted(state, self.cx.me));
        let known = if is_admitted { self.cx.roster() } else { self.admitted_with.clone() };
        let known: BTreeSet<MemberId> = known.0.iter().map(|row| row.member).collect();
        // The answer of a member that was removed since is ignored.
        self.peer_rosters.rosters.lock().retain(|member, _| known.contains(member));
        join_all(known.into_iter().filter(|member| *member != self.cx.me).map(async |member| {
            if let Ok(roster) = self.cx.call_member(member, calls::roster(), limits::ATTEMPT).await {
                let rows = roster.0.into_iter().take(limits::MEMBERS_MAX).map(|row| (row.member, row.tls));
                self.peer_rosters.rosters.lock().insert(member, rows.collect());
            }
        }))
        .await;
    }

    /// Asks for member lists whenever an unknown member calls.
    pub async fn update_peer_rosters(self: Arc<Self>) {
        loop {
            self.peer_rosters.requested.notified().await;
            self.request_rosters().await;
            tokio::time::sleep(limits::MEMBER_HEARTBEAT).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::GroupId;
    use keyraft_protocol::RosterRow;

    #[test]
    fn admission_member_list_applies_until_a_state_exists() {
        let key = |byte| Fingerprint([byte; 32]);
        let row = |member, tls| RosterRow { member: MemberId(member), address: "a:1".into(), tls };
        let roster = Roster(vec![row(1, key(1)), row(3, key(3))]);
        let check_tls_key = |member, tls| {
            let named = MemberSubject { group: GroupId([7; 8]), member: MemberId(member), tls };
            check_tls_key(&State::default(), MemberId(4), &roster, &named)
        };
        assert_eq!(check_tls_key(1, key(1)), TlsKeyStatus::Known);
        assert_eq!(check_tls_key(1, key(3)), TlsKeyStatus::Refused, "another key");
        assert_eq!(
            check_tls_key(1000, key(9)),
            TlsKeyStatus::Unknown,
            "the authority's signature alone proves nothing"
        );
    }
}
