//! The clients and operators that the group lists, but refuses for the time being.
//!
//! The state of a restored group lacks the revocations that came after the backup, so no credential of that time counts
//! until an operator has looked at it. A restore suspends TLS keys, and not names: a key that an operator lists after it
//! works at once.
//!
//! `operator suspend` suspends a name, because a thief could otherwise escape by replacing the stolen key. The operator
//! stays in the approval rules, so a thief that suspends the other approvers needs as many approvals as before.

use crate::{Rejection, State};
use keyraft_core::domain::{ApplicationName, Fingerprint, Name, OperatorRole, Principal};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Empty unless the group was restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Suspension {
    /// The TLS keys that each application had at the restore, until it is resumed.
    applications: BTreeMap<ApplicationName, BTreeSet<Fingerprint>>,
    /// The group has no list of the users of sockets, so these are the resumed ones. None if all are.
    resumed_users: Option<BTreeSet<Principal>>,
    /// The TLS key that each operator had at the restore. It is never resumed: the operator's folder trusts only the
    /// lost members, and so has to be replaced anyway.
    operators: BTreeMap<Name, Fingerprint>,
}

impl State {
    pub(crate) fn suspend_clients(&mut self) {
        self.suspend_http_logins();
        let keys = |name, newest| self.clients.old_keys_of(name).iter().copied().chain([newest]).collect();
        self.suspension = Arc::new(Suspension {
            applications: self
                .applications
                .all()
                .map(|(name, tls)| (name.clone(), keys(name, tls)))
                .collect(),
            resumed_users: Some(BTreeSet::new()),
            operators: self.access.operators().map(|(name, tls)| (name.clone(), tls)).collect(),
        });
    }

    /// The applications with a listed TLS key or a JWT binding that is suspended, by name.
    pub fn suspended_applications(&self) -> impl Iterator<Item = &ApplicationName> {
        let all = self.suspension.applications.iter();
        let bound = BTreeSet::from_iter(
            self.jwt_bindings().filter(|(_, it)| it.is_suspended).map(|(_, it)| &it.client),
        );
        all.filter(move |(name, keys)| {
            bound.contains(name) || keys.iter().any(|tls| self.lists_client_key(name, *tls))
        })
        .map(|(name, _)| name)
    }

    /// True if an application may use this TLS key again once it is resumed.
    pub fn is_suspended_key(&self, name: &ApplicationName, tls: Fingerprint) -> bool {
        self.suspension.applications.get(name).is_some_and(|keys| keys.contains(&tls))
            && self.lists_client_key(name, tls)
    }

    /// True if a user of the members' sockets has to be resumed, unless it is an operator there.
    pub fn is_suspended_user(&self, uid: u32) -> bool {
        self.suspension
            .resumed_users
            .as_ref()
            .is_some_and(|resumed| !resumed.contains(&Principal::of_user(uid)))
    }

    /// True if an operator may connect and approve with this TLS key.
    pub fn accepts_operator(&self, name: &Name, tls: Fingerprint) -> bool {
        self.access.has_operator(name, tls)
            && !self.is_key_from_before_restore(name, tls)
            && !self.is_suspended_operator(name)
    }

    pub(super) fn is_key_from_before_restore(&self, operator: &Name, tls: Fingerprint) -> bool {
        self.suspension.operators.get(operator) == Some(&tls)
    }

    /// True until an operator of a restored group has a new folder.
    pub(crate) fn has_key_from_before_restore(&self, operator: &Name) -> bool {
        self.suspension.operators.get(operator).is_some_and(|tls| self.access.has_operator(operator, *tls))
    }

    /// True between `operator suspend` and `operator resume`.
    pub fn is_suspended_operator(&self, name: &Name) -> bool {
        self.suspended_operators.contains(name)
    }

    /// All such operators, by name.
    pub fn suspended_operators(&self) -> impl Iterator<Item = &Name> {
        self.suspended_operators.iter()
    }

    /// Nobody knows which of the operator's requests and approvals were a thief's, so none returns with the operator.
    /// Repeating this changes nothing, and so cannot end a request to resume it.
    pub(crate) fn suspend_operator(&mut self, name: Name) -> Result<(), Rejection> {
        let role = self.operator_role(&name)?;
        if Arc::make_mut(&mut self.suspended_operators).insert(name.clone()) {
            self.drop_approvals_of_suspended(&name);
            self.revoke_tokens_issued_by(&Principal::of_operator(&name));
            if role == OperatorRole::of_group(false) {
                self.invites.clear();
            }
        }
        Ok(())
    }

    pub(crate) fn resume_operator(&mut self, name: &Name) -> Result<(), Rejection> {
        self.operator_role(name)?;
        Arc::make_mut(&mut self.suspended_operators).remove(name);
        Ok(())
    }

    /// True if [`State::resume_clients`] would end a suspension.
    pub(crate) fn has_suspended(&self, client: Option<&Principal>) -> bool {
        let Suspension { applications, resumed_users, .. } = &*self.suspension;
        match client.map(|client| (client, client.application())) {
            None => !applications.is_empty() || resumed_users.is_some(),
            Some((_, Some(name))) => applications.contains_key(&name),
            Some((user, None)) => resumed_users.as_ref().is_some_and(|resumed| !resumed.contains(user)),
        }
    }

    /// Resumes one client, or with None all. Repeating that changes nothing.
    pub(crate) fn resume_clients(&mut self, client: Option<Principal>) -> Result<(), Rejection> {
        if client.as_ref().is_some_and(|client| Principal::parse_client(&client.0).as_ref() != Some(client)) {
            return Err(crate::malformed("a client is named uid:N or client:NAME"));
        }
        self.check_client(client.as_ref())?;
        self.resume_bindings(client.as_ref());
        let Suspension { applications, resumed_users, .. } = Arc::make_mut(&mut self.suspension);
        match (client.as_ref().and_then(Principal::application), client, resumed_users.as_mut()) {
            (Some(name), ..) => _ = applications.remove(&name),
            (_, None, _) => (*applications, *resumed_users) = Default::default(),
            (_, Some(_), None) => {}
            (_, Some(_), Some(resumed)) if resumed.len() >= keyraft_core::limits::GRANTED_USERS_MAX => {
                return Err(crate::malformed("too many users were resumed singly: resume all clients"));
            }
            (_, Some(user), Some(resumed)) => _ = resumed.insert(user),
        }
        Ok(())
    }

    /// Whoever is added under this name later was admitted after the restore.
    pub(crate) fn forget_suspended_client(&mut self, name: &ApplicationName) {
        Arc::make_mut(&mut self.suspension).applications.remove(name);
    }

    /// Neither kind of suspension passes to a later operator with this name.
    pub(crate) fn forget_suspended_operator(&mut self, name: &Name) {
        Arc::make_mut(&mut self.suspension).operators.remove(name);
        Arc::make_mut(&mut self.suspended_operators).remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::tests::fixtures::{apply, group_of_three};
    use keyraft_core::clock::UnixMillis;
    use keyraft_core::codec;

    fn name(text: &str) -> Name {
        text.parse().expect("is a name")
    }

    fn key(number: u8) -> Fingerprint {
        Fingerprint([number; 32])
    }

    /// `web` has the keys 1 and 2, `db` has 3, and the operator `ann` has 4.
    fn restored() -> State {
        let mut state = group_of_three();
        for (client, number) in [("web", 1), ("db", 3)] {
            apply(&mut state, Command::AddClient { name: name(client), tls: key(number), host_config: None });
        }
        state.replace_client_key(name("web"), key(2), true).expect("is listed");
        apply(&mut state, Command::AddOperator { name: name("ann"), tls: key(4), is_read_only: false });
        state.suspend_clients();
        state
    }

    fn accepted(state: &State) -> Vec<u8> {
        let accepts =
            |tls| ["web", "db"].iter().any(|it| state.accepts_client(&name(it), tls, UnixMillis(0)));
        (1..9)
            .filter(|number| accepts(key(*number)) || state.accepts_operator(&name("ann"), key(*number)))
            .collect()
    }

    #[test]
    fn old_keys_work_only_after_their_client_is_resumed() {
        let mut state = restored();
        assert_eq!(codec::decode(&codec::encode(&state).expect("encodes"), 9999).as_ref(), Ok(&state));
        assert_eq!((accepted(&state), state.suspended_applications().count()), (vec![], 2));
        assert!(state.resume_clients(Some(Principal::of_application(&name("wbe")))).is_err());
        assert!(state.resume_clients(Some(Principal::operator())).is_err());
        state.resume_clients(Some(Principal::of_application(&name("web")))).expect("is listed");
        state.resume_clients(Some(Principal::of_user(33))).expect("is a user");
        assert_eq!(accepted(&state), [1, 2]);
        assert_eq!([33, 34].map(|uid| state.is_suspended_user(uid)), [false, true]);
        state.resume_clients(None).expect("names nobody");
        assert_eq!(accepted(&state), [1, 2, 3]);
        assert!(!state.is_suspended_user(34) && !state.has_suspended(None));
    }

    #[test]
    fn new_keys_work_at_once_and_resume_no_old_one() {
        let mut state = restored();
        state.replace_client_key(name("web"), key(5), true).expect("is listed");
        state.replace_client_key(name("db"), key(6), false).expect("is listed");
        state.replace_operator_key(name("ann"), key(7)).expect("is listed");
        assert_eq!(accepted(&state), [5, 6, 7]);
        assert_eq!(Vec::from_iter(state.suspended_applications()), [&name("web")]);
        apply(&mut state, Command::RemoveClient { name: name("web") });
        apply(&mut state, Command::AddClient { name: name("web"), tls: key(1), host_config: None });
        assert_eq!(accepted(&state), [1, 6, 7]);
    }
}
