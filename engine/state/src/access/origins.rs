//! Who has added each client and listed its TLS keys, and to which member's machine it belongs.
//!
//! Invariant: a record names only a listed client, its listed TLS keys, and a present member.

use crate::{Command, Rejection, State, shared};
use imbl::OrdMap;
use keyraft_core::domain::{
    ApplicationName, ClientOrigin, ClientRecord, Feature, Fingerprint, KeyIssuer, ManagementChange, MemberId,
};
use serde::{Deserialize, Serialize};
use std::ops::Bound;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origins(#[serde(deserialize_with = "shared::map")] OrdMap<ApplicationName, ClientOrigin>);

impl Origins {
    pub(crate) fn of_mut(&mut self, client: ApplicationName) -> &mut ClientOrigin {
        self.0.entry(client).or_default()
    }

    pub(crate) fn forget(&mut self, client: &ApplicationName) {
        self.0.remove(client);
    }
}

/// The client for which a command may list a TLS key, with the newest key that it had before.
pub(crate) struct KeyBefore(ApplicationName, Option<Fingerprint>);

impl State {
    /// The records of the clients, by name, from this name on.
    pub fn client_records(
        &self,
        from: Option<&ApplicationName>,
    ) -> impl Iterator<Item = (ApplicationName, ClientRecord)> {
        let names = self.applications.names_from(from.cloned().map_or(Bound::Unbounded, Bound::Included));
        names.map(|name| {
            let record = ClientRecord {
                details: self.clients.details.get(name).cloned().unwrap_or_default(),
                origin: self.origins.0.get(name).cloned().unwrap_or_default(),
                old_keys: self.clients.old_keys_of(name).to_vec(),
                limited_login_issuer: self.limited_login_issuer(name),
            };
            (name.clone(), record)
        })
    }

    /// The clients that end with a member.
    pub(crate) fn clients_of_machine(&self, member: MemberId) -> Vec<ApplicationName> {
        let machine_of = |client| match self.supports(Feature::ClientOrigins) {
            true => self.origins.0.get(client)?.machine,
            false => self.presumed_machine(client),
        };
        let clients = self.applications.all().map(|(client, _)| client);
        clients.filter(|client| machine_of(*client) == Some(member)).cloned().collect()
    }

    pub(crate) fn set_machine(
        &mut self,
        client: ApplicationName,
        member: Option<MemberId>,
    ) -> Result<(), Rejection> {
        if !self.applications.contains(&client) {
            return Err(Rejection::NoSuchClient(client));
        }
        if let Some(unknown) = member.filter(|member| self.member(*member).is_none()) {
            return Err(Rejection::NoSuchMember(unknown));
        }
        self.origins.of_mut(client).machine = member;
        Ok(())
    }

    pub(crate) fn key_before(&self, command: &Command) -> Option<KeyBefore> {
        let client = match command {
            Command::AddClient { name, .. } => name,
            Command::Manage { change, .. } => match &**change {
                ManagementChange::Certify(name, ..) | ManagementChange::Client(name, _) => name,
                ManagementChange::HttpLogin(name, _) => name,
                _ => return None,
            },
            _ => return None,
        };
        Some(KeyBefore(client.clone(), self.applications.key_of(client)))
    }

    /// A command that was rejected or repeated has listed no key, so its sender takes nobody's place.
    pub(crate) fn record_issuer(&mut self, KeyBefore(client, before): KeyBefore, issuer: KeyIssuer) {
        self.record_binder(&issuer);
        let Some(tls) = self.applications.key_of(&client).filter(|tls| Some(*tls) != before) else { return };
        let origin = self.origins.of_mut(client);
        if before.is_none() {
            origin.added_by = Some(issuer.who.clone());
        }
        origin.issuers.insert(tls, issuer);
    }

    pub(crate) fn forget_issuers_of_unlisted_keys(&mut self, client: &ApplicationName) {
        let Some(mut origin) = self.origins.0.get(client).cloned() else { return };
        origin.issuers.retain(|tls, _| self.lists_client_key(client, *tls));
        self.origins.0.insert(client.clone(), origin);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CommandResult;
    use crate::access::management::tests::command;
    use crate::tests::fixtures::{apply, group_at, group_of_three, upgrade};
    use keyraft_core::codec::{decode, encode, encoded_len};
    use keyraft_core::domain::{
        CertificateUse, Certification, ClientCertificate, ClientDetails, ClientRole, KeyAlgorithm,
        KeyDefaults, LogIndex, ManagementChange as M, OperatorRole, OperatorScope, PartitionChange,
        PartitionSettings, Principal, Resource,
    };
    use keyraft_core::{clock::UnixMillis, limits};

    fn name(text: &str) -> ApplicationName {
        text.parse().expect("is a name")
    }

    fn key(text: &str) -> Fingerprint {
        Fingerprint::of(text.as_bytes())
    }

    fn issuer(who: &str) -> KeyIssuer {
        KeyIssuer { who: Principal::of_operator(&who), was_limited: who == "team" }
    }

    fn add(client: &str) -> Command {
        Command::AddClient { name: name(client), tls: key(client), host_config: None }
    }

    fn manage(state: &mut State, change: M) {
        let command = command(state.applied().0, change);
        apply(state, command);
    }

    fn origin(state: &State, client: &str) -> ClientOrigin {
        state.client_records(Some(&name(client))).next().expect("is listed").1.origin
    }

    #[test]
    fn each_listed_key_has_its_issuer_until_it_ends() {
        let state = &mut group_of_three();
        apply(state, add("web").issued_by(Some(issuer("team")), None));
        apply(state, add("web").issued_by(Some(issuer("ann")), None));
        let replace = M::Certify(name("web"), key("new"), Certification::ReplaceClient { keep_old: true });
        let replace = command(state.applied().0, replace).issued_by(Some(issuer("ann")), None);
        apply(state, replace);
        let issuers = [(key("web"), issuer("team")), (key("new"), issuer("ann"))];
        let added_by = Some(issuer("team").who);
        assert_eq!(origin(state, "web"), ClientOrigin { added_by, machine: None, issuers: issuers.into() });
        assert_eq!(decode(&encode(&*state).expect("encodes"), 99_999).as_ref(), Ok(&*state));

        manage(state, M::RevokeOldKeys(name("web")));
        assert_eq!(origin(state, "web").issuers, [(key("new"), issuer("ann"))].into());
        apply(state, Command::RemoveClient { name: name("web") });
        apply(state, add("web"));
        assert_eq!(origin(state, "web"), ClientOrigin::default());
    }

    #[test]
    fn names_count_only_at_the_upgrade_and_only_if_setup_can_have_given_them() {
        let state = &mut group_at(Feature::Base.level());
        manage(state, M::Partition(name("shop"), PartitionChange::Create(PartitionSettings::default())));
        let role = OperatorRole::Full(OperatorScope::Partitions([name("shop")].into()));
        manage(state, M::Certify(name("team"), key("team"), Certification::AddOperator(role)));
        let of_shop =
            Certification::AddClient { partition: name("shop"), role: ClientRole::User, host_config: None };
        manage(state, M::Certify(name("n0-m2"), key("n0-m2"), of_shop));
        for client in ["n1-m3", "n1-m2", "n1-m99", "gone-m2"] {
            apply(state, add(client));
        }
        assert_eq!(state.origins, Origins::default());
        upgrade(state);
        apply(state, add("one-m1"));
        let clients = [1, 2, 3].map(|member| state.clients_of_machine(MemberId(member)));
        assert_eq!(clients, [vec![], vec![], vec![name("n1-m2"), name("n1-m3")]]);
    }

    #[test]
    fn limits_rise_only_when_no_member_of_an_earlier_release_is_left() {
        let state = &mut group_at(Feature::Base.level());
        let mut count = 0;
        let mut fill = |state: &mut State| {
            while apply(state, add(&format!("c{count}"))) == CommandResult::Applied {
                count += 1;
            }
            for client in
                (0..count).map(|it| format!("client:c{it}")).chain((0..4096).map(|it| format!("uid:{it}")))
            {
                let quotas = [(Resource::Calls, 5)].into();
                let _ = state.quotas.set(Some(Principal(client)), quotas, state.quota_clients_max());
            }
            (count, state.quotas.clients().len())
        };
        assert_eq!(fill(state), (1024, 4096));
        upgrade(state);
        assert_eq!(fill(state), (10_000, 14_096));
    }

    #[test]
    fn page_of_the_longest_records_fits_into_a_frame() {
        let (long, end) = ("x".repeat(limits::APPLICATION_NAME_MAX_BYTES), UnixMillis(u64::MAX));
        let keys = Vec::from_iter((0..=limits::OLD_CLIENT_KEYS_MAX).map(|it| key(&it.to_string())));
        let certificate = ClientCertificate {
            tls: keys[0],
            key_type: KeyAlgorithm::Rsa { bits: 8192 },
            subject: vec![0; limits::CLIENT_SUBJECT_MAX_BYTES],
            expires: end,
            used_by: CertificateUse::Kmip,
        };
        let details = ClientDetails {
            keys: Some(KeyDefaults::Readable),
            certificate: Some(certificate),
            overlaps: keys.iter().map(|tls| (*tls, end)).collect(),
            connected_with: Some(keys[0]),
            key_changed: LogIndex(u64::MAX),
        };
        let origin = ClientOrigin {
            added_by: Some(issuer(&long).who),
            machine: Some(MemberId(u64::MAX)),
            issuers: keys.iter().map(|tls| (*tls, issuer(&long))).collect(),
        };
        let record =
            ClientRecord { details, origin, old_keys: keys, limited_login_issuer: Some(issuer(&long).who) };
        let bytes = encoded_len(&(name(&long), record));
        let page_bytes = bytes.expect("encodes") * usize::from(limits::CLIENT_RECORDS_PAGE_MAX);
        assert!(page_bytes < limits::FRAME_MAX_BYTES * 9 / 10, "{page_bytes}");
    }

    #[test]
    fn bytes_are_those_of_level_9() {
        let issuers = [(Fingerprint([5; 32]), KeyIssuer { who: Principal("b".into()), was_limited: true })];
        let origin = ClientOrigin {
            added_by: Some(Principal("a".into())),
            machine: Some(MemberId(3)),
            issuers: issuers.into(),
        };
        let bytes = [&[1, 1, 1, b'c', 1, 1, b'a', 1, 3, 1][..], &[5; 32], &[1, b'b', 1]].concat();
        assert_eq!(encode(&Origins(OrdMap::unit(name("c"), origin))), Ok(bytes));
    }
}
