//! Creates, uses and deletes keys over a member's socket.

use crate::{Group, STEP_LIMIT, eventually};
use keyraft_client::objects::{NamedMechanism, NewObject, ObjectClient, Purpose, SendRequest};
use keyraft_client::objects::{create_request, created_rows};
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, KeyAlgorithm, MemberId, ObjectClass, ObjectId, UseKind,
};
use keyraft_node::demo::signature_check;
use keyraft_node::engine::SocketClient;
use keyraft_node::mechanism;
use keyraft_node::member_client::{self, MemberClient, Objects, delete_all, request};
use keyraft_protocol::{
    Answer, ApiError, ClientRequest, CoverageRow, CoverageState, FailureKind, ObjectRow, SecretBytes,
};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use zeroize::Zeroizing;

/// The data for operations.
pub const DATA: &[u8] = b"what the tests sign";

/// A created key: a secret key, or a private and a public key.
#[derive(Clone, Debug)]
pub struct CreatedKey {
    /// CKA_LABEL.
    pub label: String,
    /// Its type.
    pub algorithm: KeyAlgorithm,
    /// Its objects as returned by the creation.
    pub rows: Vec<ObjectRow>,
}

impl CreatedKey {
    /// The ids of all its objects.
    pub fn ids(&self) -> Vec<ObjectId> {
        self.rows.iter().map(|row| row.object).collect()
    }

    /// The object that is in the tokens.
    pub fn token_object(&self) -> ObjectId {
        let inner = self.rows.iter().find(|row| row.class.is_resident());
        inner.expect("every key has an object in the tokens").object
    }

    /// The id of the public key.
    pub fn public(&self) -> Option<ObjectId> {
        self.rows.iter().find(|row| row.class == ObjectClass::PublicKey).map(|row| row.object)
    }
}

/// Several members, beginning with `first`. After an error, the next attempt uses the next one.
pub fn any_member(paths: Vec<PathBuf>, first: usize) -> MemberClient {
    let sockets: Vec<_> = paths.into_iter().map(SocketClient::new).collect();
    let next = std::sync::Arc::new(AtomicUsize::new(first));
    MemberClient::new(move |request, limit| {
        let (turn, next) = (next.load(Ordering::Relaxed), next.clone());
        let socket = sockets[turn % sockets.len()].clone();
        async move { socket.call(request, limit).await.inspect_err(|_| next.store(turn + 1, Ordering::Relaxed)) }
    })
}

/// Creates a key. Repeats the request with the same id until it is answered.
pub async fn create(
    objects: &Objects<'_>,
    label: &str,
    algorithm: KeyAlgorithm,
) -> Result<CreatedKey, ApiError> {
    let attributes = [(AttributeType::LABEL, AttributeValue::Bytes(label.as_bytes().to_vec()))].into();
    let rows = objects.create(&NewObject::Generated(algorithm), &attributes).await?;
    Ok(CreatedKey { label: label.into(), algorithm, rows })
}

/// The same with any label, as an application could choose it.
pub async fn create_with_any_label(
    objects: &Objects<'_>,
    label: &str,
    algorithm: KeyAlgorithm,
) -> CreatedKey {
    let attributes = [(AttributeType::LABEL, AttributeValue::Bytes(label.as_bytes().to_vec()))].into();
    let reply =
        objects.change(|change| create_request(change, &NewObject::Generated(algorithm), &attributes)).await;
    let rows =
        created_rows(reply.expect("creates").body.answer, &NewObject::Generated(algorithm), &attributes);
    CreatedKey { label: label.into(), algorithm, rows: rows.expect("has rows") }
}

/// Creates a key with a new client id.
pub async fn create_at(
    client: &MemberClient,
    label: &str,
    algorithm: KeyAlgorithm,
) -> Result<CreatedKey, ApiError> {
    create(&objects(client, STEP_LIMIT), label, algorithm).await
}

/// Deletes a key. Repeats the requests with the same ids until they are answered.
pub async fn delete(objects: &Objects<'_>, key: &CreatedKey) -> Result<(), ApiError> {
    delete_all(objects, &key.ids()).await
}

/// The objects of the group, with requests to a member that are repeated until `limit`.
pub fn objects(client: &MemberClient, limit: Duration) -> Objects<'_> {
    member_client::objects(client, limit).expect("there are random bytes")
}

/// Uses an object. Returns the output, and the member that executed the operation.
pub async fn use_key(
    client: &MemberClient,
    object: ObjectId,
    kind: UseKind,
    named: NamedMechanism,
    data: &[u8],
    at: Option<MemberId>,
) -> Result<(Vec<u8>, MemberId), ApiError> {
    // Tests may use a constant nonce, because their keys are temporary.
    let mechanism = named.mechanism(&vec![7; named.prefix_bytes()], b"");
    let data = SecretBytes(Zeroizing::new(data.to_vec()));
    let (output, executed_by) =
        objects(client, STEP_LIMIT).at(at).use_key(object, kind, mechanism, data).await?;
    Ok((output.0.to_vec(), executed_by.expect("operators learn the member")))
}

/// A member to which each request is sent once.
struct Once<'a>(&'a MemberClient, Duration);

impl SendRequest for Once<'_> {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        self.0.call(request, self.1).await
    }
}

/// Signs with a single attempt within `limit`. Returns the member that executed it, or the error.
pub async fn sign_once(
    client: &MemberClient,
    key: &CreatedKey,
    at: Option<MemberId>,
    limit: Duration,
) -> Result<MemberId, FailureKind> {
    let named = mechanism::default_for(Some(key.algorithm), Purpose::Sign).expect("signs");
    let data = SecretBytes(Zeroizing::new(named.token_input(DATA.to_vec())));
    let objects = ObjectClient::new(Once(client, limit), 0).at(at);
    let signed = objects.use_key(key.token_object(), UseKind::Sign, named.mechanism(&[], b""), data).await;
    signed.map(|(_, by)| by.expect("operators learn the member")).map_err(|failure| failure.kind)
}

/// Uses a key at one member as its type permits, and verifies the result: signatures outside of the tokens,
/// everything else at the members in `others`.
pub async fn check_usable(client: &MemberClient, key: &CreatedKey, at: MemberId, others: &[MemberId]) {
    let description = format!("'{}' ({}) at {at}", key.label, key.algorithm);
    if let Ok(named) = mechanism::default_for(Some(key.algorithm), Purpose::Sign) {
        let data = named.token_input(DATA.to_vec());
        let signed = use_key(client, key.token_object(), UseKind::Sign, named, &data, Some(at)).await;
        let (signature, by) = signed.unwrap_or_else(|e| panic!("signing with {description}: {e}"));
        assert_eq!(by, at, "{description}");
        match key.public() {
            Some(public) => {
                let row = show(client, public).await;
                assert!(
                    signature_check::is_valid_signature(&row, named, DATA, &signature),
                    "{description}: the signature is bad"
                );
                assert!(
                    !signature_check::is_valid_signature(&row, named, b"other", &signature),
                    "{description}: anything verifies"
                );
            }
            None => {
                for member in others {
                    let verify = UseKind::Verify(signature.clone());
                    let verified =
                        use_key(client, key.token_object(), verify, named, &data, Some(*member)).await;
                    verified.unwrap_or_else(|e| panic!("the MAC of {description} at {member}: {e}"));
                }
            }
        }
    }
    if let Ok(named) = mechanism::default_for(Some(key.algorithm), Purpose::Encrypt) {
        let encryption_key = key.public().unwrap_or(key.token_object());
        let ciphertext = use_key(client, encryption_key, UseKind::Encrypt, named, DATA, Some(at)).await;
        let (ciphertext, _) = ciphertext.unwrap_or_else(|e| panic!("encrypting with {description}: {e}"));
        assert_ne!(ciphertext, DATA);
        for member in others {
            let plaintext =
                use_key(client, key.token_object(), UseKind::Decrypt, named, &ciphertext, Some(*member))
                    .await;
            let (plaintext, by) =
                plaintext.unwrap_or_else(|e| panic!("decrypting {description} at {member}: {e}"));
            assert_eq!((plaintext.as_slice(), by), (DATA, *member), "{description}");
        }
    }
}

/// An object with all readable attributes.
pub async fn show(client: &MemberClient, object: ObjectId) -> ObjectRow {
    objects(client, STEP_LIMIT).read(object).await.unwrap_or_else(|e| panic!("object {object}: {e}"))
}

/// All objects, according to a member.
pub async fn list(client: &MemberClient) -> Vec<ObjectRow> {
    objects(client, STEP_LIMIT).list(&Attributes::new(), usize::MAX).await.expect("lists").0
}

/// The coverage, according to a member.
pub async fn coverage(client: &MemberClient) -> Vec<CoverageRow> {
    let mut all: Vec<CoverageRow> = Vec::new();
    loop {
        let after = all.last().map(|row| row.object);
        match request(client, STEP_LIMIT, ClientRequest::Coverage { after })
            .await
            .expect("returns the coverage")
        {
            Answer::Coverage { rows, more } => {
                let is_last = rows.is_empty() || !more;
                all.extend(rows);
                if is_last {
                    return all;
                }
            }
            other => panic!("coverage was answered by {other:?}"),
        }
    }
}

/// Waits until a member reports that every object is present on this number of members, and returns the
/// number of objects. A member that has just returned may not be counted yet.
pub async fn wait_replicated(client: &MemberClient, members: usize) -> usize {
    eventually(async || {
        let mut rows = coverage(client).await;
        rows.retain(|row| !keyraft_engine::local_changes::is_direct(row.object));
        let present = |row: &CoverageRow| row.members.iter().all(|cell| cell.state == CoverageState::Present);
        match rows.iter().find(|row| row.members.len() != members || !present(row)) {
            None => Ok(rows.len()),
            Some(row) => Err(format!("{row:?}")),
        }
    })
    .await
}

/// The CKA_LABEL of an object as text.
pub fn label(row: &ObjectRow) -> String {
    match row.attributes.get(&AttributeType::LABEL) {
        Some(AttributeValue::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

/// Uses each key at every running member.
pub async fn check_keys(group: &Group, keys: &[CreatedKey]) {
    let running = || group.members.iter().filter(|member| member.is_running());
    let ids: Vec<MemberId> = running().map(|member| member.id).collect();
    for member in running() {
        for key in keys {
            check_usable(&member.socket, key, member.id, &ids).await;
        }
    }
}

/// Waits until a member reports that a key is excluded from one member with a reason, and present on all others.
pub async fn wait_for_partial_coverage(group: &Group, at: usize, key: &CreatedKey, excluded: MemberId) {
    eventually(async || {
        let rows = coverage(&group.members[at].socket).await;
        let row = rows.iter().find(|row| row.object == key.token_object()).expect("is covered");
        assert_eq!(row.members.len(), group.members.len(), "{row:?}");
        let is_expected = row.members.iter().all(|cell| match &cell.state {
            CoverageState::Excluded { why } => cell.member == excluded && !why.is_empty(),
            state => cell.member != excluded && *state == CoverageState::Present,
        });
        if is_expected { Ok(()) } else { Err(format!("{row:?}")) }
    })
    .await;
}
