//! A caller that is not a member, or not any more, with the data that it may have copied.

use super::Group;
use keyraft_core::domain::{Fingerprint, Generation, MemberId, Release};
use keyraft_core::limits::ATTEMPT;
use keyraft_custody::envelope::{EnvelopeKey, open_bytes};
use keyraft_engine::access::authority_context;
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::member::{Identity, data_dir};
use keyraft_engine::raft::read_surviving_log;
use keyraft_engine::transport::{Directory, LinkError, Links, Peers, pki};
use keyraft_engine::{member, transport};
use keyraft_protocol::{Channel, Hello, MemberRequest, Request, Response, Roster};
use keyraft_state::store::Store;
use keyraft_storage::Storage;
use keyraft_token::Token;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The addresses of the members in the copied file.
struct CopiedDirectory(Roster);

impl Directory for CopiedDirectory {
    fn address(&self, member: MemberId) -> Option<(String, Fingerprint)> {
        self.0.0.iter().find(|row| row.member == member).map(|row| (row.address.clone(), row.tls))
    }
}

/// A caller that connects to members with some identity.
pub struct Outsider(Links);

impl Outsider {
    /// Uses a member's identity file, with or without envelope keys.
    pub fn new(identity: &Identity, envelope_keys: Option<EnvelopeKeys>) -> Self {
        let hello = Hello {
            release: Release::current(),
            group: Some(identity.group),
            epoch: identity.epoch,
            member: Some(identity.member),
            channel: Channel::Calls,
        };
        let tls = transport::Identity {
            certificate: identity.certificate.clone(),
            key: identity.tls_key.clone(),
            renewed: transport::Renewed::default(),
            envelope_keys: envelope_keys.map(Arc::new),
        };
        Self(Links::new(tls, hello, Arc::new(CopiedDirectory(identity.roster.clone()))))
    }

    pub async fn call(&self, to: u64, request: MemberRequest) -> Result<Response, LinkError> {
        self.0.call(MemberId(to), Channel::Calls, Request::Member(request), ATTEMPT).await
    }
}

/// The identity file of a member, as in a copy of its disk.
pub fn copied_identity(group: &Group, id: u64) -> Identity {
    data_dir::load(&group.configs[&id].dir).expect("an identity")
}

/// Runs `keyraft recover` with a copy of a running member's identity, the domain's secret and another token.
pub async fn recover_elsewhere(group: &mut Group, id: u64) -> String {
    const OTHER: u64 = 99;
    group.add_config(OTHER);
    let [from, to] = [id, OTHER].map(|id| group.configs[&id].dir.clone());
    data_dir::prepare(&to).expect("a folder");
    data_dir::save(&to, &data_dir::load(&from).expect("an identity")).expect("a copy");
    let Storage { log, store, .. } = Storage::open(&to.join("store")).expect("an empty store");
    let store: Arc<dyn Store> = store;
    member::rejoin_with_new_token(&group.configs[&OTHER], log, store)
        .await
        .expect_err("is refused")
        .to_string()
}

/// The data of a member: its identity, the envelope key that its token decrypts, and with that the key of the
/// group's CA.
pub struct StoredData {
    pub identity: Identity,
    pub envelope_key: [u8; 32],
    authority: Vec<u8>,
    authority_key: Zeroizing<Vec<u8>>,
}

impl StoredData {
    /// Copies the data of a stopped member.
    pub async fn take(group: &Group, id: u64) -> Self {
        let config = &group.configs[&id];
        let identity = copied_identity(group, id);
        let token = Token::open(config.token.clone()).expect("its token");
        let locked = &identity.generations[0].locked_envelope_key;
        let clear = token.decrypt(locked).await.expect("its token decrypts it");
        let envelope_key = clear.as_slice().try_into().expect("32 bytes");
        token.close().await;
        let Storage { mut log, store, .. } = Storage::open(&config.dir.join("store")).expect("its store");
        let store: Arc<dyn Store> = store;
        let state = read_surviving_log(&mut log, &store).await.expect("reads").state;
        let authority = &state.group().expect("a group").authority;
        let context = authority_context(identity.group);
        let key = EnvelopeKey::from_bytes(envelope_key);
        let authority_key = open_bytes(&key, &context, &authority.sealed_key).expect("opens");
        Self { identity, envelope_key, authority: authority.certificate.clone(), authority_key }
    }

    pub fn envelope_keys(&self) -> EnvelopeKeys {
        let keys = EnvelopeKeys::default();
        keys.insert(Generation(1), EnvelopeKey::from_bytes(self.envelope_key));
        keys
    }

    /// Creates a certificate of the group's CA for any member id.
    pub fn forge(&self, member: u64) -> Identity {
        let tls_key = pki::new_tls_key().expect("a key");
        let request = pki::signing_request(&tls_key).expect("a request");
        let (authority, group) = (&self.authority, self.identity.group);
        let signed = pki::sign(authority, &self.authority_key, &request, MemberId(member), group);
        let certificate = signed.expect("the authority's key signs");
        Identity { member: MemberId(member), certificate, tls_key, ..self.identity.clone() }
    }
}
