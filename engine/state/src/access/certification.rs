//! Adds a client to one partition, and gives existing clients and operators new TLS keys.
//!
//! A command that timed out is run again with the same key and another request id. That changes nothing.

use crate::access::clients::OldKeys;
use crate::{Rejection, State};
use keyraft_core::domain::{
    ApplicationName, Certification, ClientRole, Feature, Fingerprint, LogIndex, Name, PartitionId, Principal,
};
use keyraft_core::limits::OLD_CLIENT_KEYS_MAX;

impl State {
    /// True if this TLS key is listed for the client. Its overlap may have ended.
    pub(crate) fn lists_client_key(&self, name: &ApplicationName, tls: Fingerprint) -> bool {
        self.applications.has(name, tls) || self.clients.old_keys_of(name).contains(&tls)
    }

    /// The TLS key with which a client was added. It tells the client from earlier and later ones of its name.
    pub fn first_key_of(&self, name: &ApplicationName) -> Option<Fingerprint> {
        let old = self.clients.old_keys.get(name);
        old.map(|old| old.first).or_else(|| self.applications.key_of(name))
    }

    pub(crate) fn certify(
        &mut self,
        index: LogIndex,
        name: Name,
        tls: Fingerprint,
        purpose: Certification,
    ) -> Result<(), Rejection> {
        match purpose {
            Certification::AddClient { partition, role, host_config } => {
                let (partition, _) = self.partitions.named(&partition)?;
                self.add_granted_client(index, name, tls, (partition, role), host_config)
            }
            Certification::ReplaceClient { keep_old } => self.replace_client_key(name, tls, keep_old),
            Certification::ReplaceOperator => self.replace_operator_key(name, tls),
            Certification::AddOperator(role) => self.add_operator(name, tls, &role).map(drop),
        }
    }

    pub(crate) fn revoke_old_keys(&mut self, name: ApplicationName) -> Result<(), Rejection> {
        if !self.applications.contains(&name) {
            return Err(Rejection::NoSuchClient(name));
        }
        if let Some(old) = self.clients.old_keys.get_mut(&name) {
            let revoked = std::mem::take(&mut old.valid);
            self.retire_unlisted_keys(&name, revoked);
        }
        self.forget_unlisted_keys(&name);
        Ok(())
    }

    pub(crate) fn add_granted_client(
        &mut self,
        index: LogIndex,
        name: ApplicationName,
        tls: Fingerprint,
        (partition, role): (PartitionId, ClientRole),
        host_config: Option<Name>,
    ) -> Result<(), Rejection> {
        let client = Principal::of_application(&name);
        if self.applications.contains(&name) {
            let is_repeated = self.applications.has(&name, tls)
                && self.partitions.grants().of(&client) == [(partition, role)]
                && self.access.binding(&name) == host_config.as_ref();
            return if is_repeated { Ok(()) } else { Err(Rejection::ClientExists(name)) };
        }
        // A copy, because a rejected change must leave no part behind.
        let mut grants = self.partitions.grants().clone();
        grants.set(index, client.clone(), PartitionId::DEFAULT, None)?;
        grants.set(index, client, partition, Some(role))?;
        self.add_client(name, tls, host_config)?;
        self.partitions.grants = grants;
        Ok(())
    }

    pub(crate) fn replace_client_key(
        &mut self,
        name: ApplicationName,
        tls: Fingerprint,
        keep_old: bool,
    ) -> Result<(), Rejection> {
        let previous =
            self.applications.key_of(&name).ok_or_else(|| Rejection::NoSuchClient(name.clone()))?;
        if previous == tls {
            return Ok(());
        }
        let mut applications = self.applications.clone();
        applications.remove(name.clone())?;
        applications.add(name.clone(), tls, self.clients_max())?;
        self.applications = applications;
        if !keep_old {
            self.end_tokens_of(&name);
        }
        if previous.is_placeholder() && self.supports(Feature::AccessTokens) {
            self.forget_unlisted_keys(&name);
            return Ok(());
        }
        let old = self
            .clients
            .old_keys
            .entry(name.clone())
            .or_insert(OldKeys { first: previous, valid: Vec::new() });
        old.valid.push(previous);
        let kept = if keep_old { OLD_CLIENT_KEYS_MAX } else { 0 };
        let revoked = old.valid.drain(..old.valid.len().saturating_sub(kept)).collect();
        self.retire_unlisted_keys(&name, revoked);
        self.forget_unlisted_keys(&name);
        Ok(())
    }

    /// An old key can also be the client's newest one.
    fn retire_unlisted_keys(&mut self, name: &ApplicationName, mut keys: Vec<Fingerprint>) {
        keys.retain(|tls| !self.lists_client_key(name, *tls));
        self.retire_tls_keys(keys);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::management::tests::command;
    use crate::tests::fixtures::{apply, bootstrap, invite};
    use crate::{Command, CommandResult, RequestState};
    use keyraft_core::domain::{InviteId, LoginMethod, ManagementChange, PartitionChange, PartitionSettings};

    fn name(text: &str) -> Name {
        text.parse().expect("a name")
    }

    fn key(number: u8) -> Fingerprint {
        Fingerprint([number; 32])
    }

    fn manage(state: &mut State, change: ManagementChange) -> bool {
        let command = command(state.applied().0, change);
        apply(state, command) == CommandResult::Request(RequestState::Applied)
    }

    fn certify(number: u8, purpose: Certification) -> ManagementChange {
        ManagementChange::Certify(name("web"), key(number), purpose)
    }

    fn add(partition: &str, host_config: Option<&str>) -> ManagementChange {
        let (partition, host_config) = (name(partition), host_config.map(name));
        certify(1, Certification::AddClient { partition, role: ClientRole::User, host_config })
    }

    fn group() -> (State, Principal) {
        let mut state = State::default();
        apply(&mut state, bootstrap());
        let create = PartitionChange::Create(PartitionSettings::default());
        assert!(manage(&mut state, ManagementChange::Partition(name("ca"), create)));
        (state, Principal::of_application(&name("web")))
    }

    #[test]
    fn client_is_added_with_its_only_grant_and_no_duplicate_undoes_a_revocation() {
        let (state, web) = &mut group();
        assert!(!manage(state, add("none", None)) && !manage(state, add("ca", Some("none"))));
        assert_eq!((state.applications().all().count(), state.partitions.grants().clients().count()), (0, 0));
        let first = command(state.applied().0, add("ca", None));
        apply(state, first.clone());
        assert_eq!(state.partitions.grants().of(web), [(PartitionId(1), ClientRole::User)]);
        assert!(manage(state, add("ca", None)) && !manage(state, add("default", None)));

        assert!(manage(state, ManagementChange::Partition(name("ca"), PartitionChange::Revoke(web.clone()))));
        apply(state, first.clone());
        assert!(!manage(state, add("ca", None)) && state.partitions.grants().of(web).is_empty());
        apply(state, Command::RemoveClient { name: name("web") });
        apply(state, first);
        assert!(!state.lists_client_key(&name("web"), key(1)));
    }

    #[test]
    fn client_with_a_new_key_is_the_same_client_until_it_is_removed() {
        let (state, web) = &mut group();
        let replace = |number, keep_old| certify(number, Certification::ReplaceClient { keep_old });
        let accepted = |state: &State| -> Vec<u8> {
            (0..99).filter(|n| state.lists_client_key(&name("web"), key(*n))).collect()
        };
        assert!(!manage(state, replace(2, false)) && manage(state, add("ca", None)));
        let method = LoginMethod::Certificate;
        assert!(manage(state, ManagementChange::SetLogin { client: name("web"), method }));
        for (change, keys) in [
            (replace(2, true), &[1, 2][..]),
            (replace(3, true), &[1, 2, 3]),
            (replace(4, false), &[4]),
            (replace(5, true), &[4, 5]),
            (ManagementChange::RevokeOldKeys(name("web")), &[5]),
        ] {
            assert!(manage(state, change.clone()) && manage(state, change));
            assert_eq!(accepted(state), keys);
            assert_eq!(state.first_key_of(&name("web")), Some(key(1)));
        }
        assert!((6..20).all(|number| manage(state, replace(number, true))));
        assert_eq!(accepted(state).len(), 1 + OLD_CLIENT_KEYS_MAX);
        assert_eq!(state.partitions.grants().of(web), [(PartitionId(1), ClientRole::User)]);
        assert_eq!(state.access().login_method(web), method);

        apply(state, Command::RemoveClient { name: name("web") });
        apply(state, Command::AddClient { name: name("web"), tls: key(50), host_config: None });
        assert_eq!((accepted(state), state.first_key_of(&name("web"))), (vec![50], Some(key(50))));
    }

    #[test]
    fn new_key_of_an_operator_ends_the_old_one_and_the_invitations_that_it_may_have_made() {
        for is_read_only in [false, true] {
            let (state, _) = &mut group();
            assert!(!manage(state, certify(2, Certification::ReplaceOperator)));
            apply(state, Command::AddOperator { name: name("web"), tls: key(1), is_read_only });
            apply(state, invite(InviteId([1; 8])));
            assert_eq!(state.invites.len(), 1);
            assert!(manage(state, certify(2, Certification::ReplaceOperator)));
            assert_eq!(state.invites.len(), usize::from(is_read_only));
            assert_eq!([1, 2].map(|n| state.access().has_operator(&name("web"), key(n))), [false, true]);
            assert_eq!(state.is_read_only_operator(&name("web")), is_read_only);
        }
    }
}
