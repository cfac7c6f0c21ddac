//! Reads the state of one member: its keys by using them, its values, and the user's roles by trying them.

use super::approvers::Approvers;
use super::contents::{Content, Lifetime};
use super::state::{
    Client, Key, Partition, Permissions, Place, SCOPES, SERVICE, ServiceRing, State, predictable, version_in,
};
use crate::observations::{BLOCK, encrypt};
use aws_lc_rs::cipher::{AES_256, EncryptingKey, UnboundCipherKey};
use cryptoki_sys::{CKR_TOKEN_NOT_PRESENT, CKR_TOKEN_WRITE_PROTECTED, CKR_USER_NOT_LOGGED_IN};
use futures::future::try_join_all;
use keyraft_client::objects::rings::Listing;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, ClientId, ClientRole, Expiry, Feature, MemberId, Name,
    ObjectClass, ObjectId, PartitionId, Principal, RequestId, Resource, Revision, RingVersion, RuleScope,
};
use keyraft_node::member_client::Requests;
use keyraft_protocol::{
    ApiError, Change, ClientRequest, Consistency, GroupStatus, PartitionRow, SecretBytes, SlotCall,
    SlotRequest, typed,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The number of a value that no step has created.
pub const UNKNOWN: u32 = u32::MAX;

/// Recognizes the values of keys by what they make of [`BLOCK`].
#[derive(Default)]
pub struct Values {
    known: RefCell<BTreeMap<Vec<u8>, u32>>,
    /// Generated keys that were not used yet. Each has the label of its number.
    unseen: RefCell<BTreeSet<u32>>,
    /// True once a step has tried to write a value. Until then, the listing of objects shows that there is none.
    pub has_contents: bool,
    /// The value of each version of the key ring, by its whole label.
    pub versions: RefCell<BTreeMap<String, u32>>,
    /// The value of the next new version. Its label is random, and is learnt when it is first seen.
    pub next_version: u32,
    pub approvers: Approvers,
}

impl Values {
    /// Announces a generated key, and returns its label.
    pub fn generate(&mut self, number: u32) -> String {
        self.unseen.get_mut().insert(number);
        format!("k{number}")
    }

    /// The value for an import.
    pub fn import(&mut self, number: u32) -> Vec<u8> {
        let (value, mut block) = ([0xa5, 0x80, number as u8, (number >> 8) as u8].repeat(8), BLOCK);
        let key = UnboundCipherKey::new(&AES_256, &value).and_then(EncryptingKey::ecb);
        key.and_then(|key| key.encrypt(&mut block)).expect("the lengths are those of AES-256");
        self.known.get_mut().insert(block.into(), number);
        value
    }

    pub fn is_unseen(&self, label: &str) -> bool {
        self.unseen.borrow().iter().any(|number| format!("k{number}") == label)
    }

    pub fn number(&self, label: &str, ciphertext: Vec<u8>) -> u32 {
        *self.known.borrow_mut().entry(ciphertext).or_insert_with(|| {
            let number = match version_in(label) {
                Some(_) => Some(*self.versions.borrow_mut().entry(label.into()).or_insert(self.next_version)),
                None => label.strip_prefix('k').and_then(|number| number.parse().ok()),
            };
            number.and_then(|number| self.unseen.borrow_mut().take(&number)).unwrap_or(UNKNOWN)
        })
    }
}

/// Each client that belongs to a machine, with the member there.
pub type MachineClients = BTreeMap<Name, MemberId>;

/// What a member holds.
pub struct View {
    pub status: GroupStatus,
    /// As [`State::visible`] has it.
    pub state: State,
    /// The value of each handle.
    pub handles: BTreeMap<ObjectId, u32>,
    pub revisions: BTreeMap<Place, Revision>,
    pub machine_clients: MachineClients,
    /// True if the client [`SERVICE`] has its partition.
    pub has_service: bool,
}

/// What a member holds in one partition.
struct PartitionView {
    partition: Partition,
    keys: Vec<(ObjectId, Key)>,
    deleted: Vec<Key>,
    contents: Vec<(Place, Content, Revision)>,
    deleted_contents: Vec<Place>,
}

/// The user PIN with this number.
pub fn pin(number: u32) -> Vec<u8> {
    format!("user-pin-{number}").into()
}

/// The number that a put has stored.
pub fn content_of(data: &SecretBytes) -> u32 {
    String::from_utf8_lossy(&data.0).parse().unwrap_or(UNKNOWN)
}

/// True for [`Client::Application`]. The other clients with certificates belong to machines.
fn is_application(who: &Principal) -> bool {
    who.application_name() == Some("web")
}

/// Reads a member's state once it has applied every acknowledged change.
pub async fn read(member: Requests<'_>, values: &Values) -> Result<View, ApiError> {
    let status = member.request(typed::status_at_read_index()).await?;
    let (mut rows, clients) =
        futures::try_join!(member.request(typed::partitions()), member.request(typed::clients()))?;
    let has_application = clients.iter().any(|row| is_application(&Principal::of_application(&row.name)));
    let lacks_transactions = !status.supports(Feature::Transactions);
    let mut state = State { has_application, lacks_transactions, ..State::default() };
    state.is_application_suspended = status.suspended_clients.iter().any(is_application);
    let mut machine_clients = MachineClients::new();
    if clients.len() > usize::from(has_application) {
        let records =
            member.request(typed::client_records(None, u16::MAX, Consistency::Linearizable)).await?;
        machine_clients.extend(records.into_iter().filter_map(|(name, it)| Some((name, it.origin.machine?))));
    }
    state.is_approver_suspended = !status.suspended_operators.is_empty();
    if values.approvers.exist() {
        let scopes = member.request(typed::approval_rules()).await?.active.into_keys();
        state.rules = scopes
            .map(|scope| if let RuleScope::Partition(name) = scope { Some(name.to_string()) } else { None })
            .collect();
    }
    let mut has_service = false;
    if let Some(at) = rows.iter().position(|row| row.name.to_string() == SERVICE) {
        let row = rows.remove(at);
        has_service = row.grants.iter().any(|(who, _)| who.application_name() == Some(SERVICE));
        state.rings =
            read_rings(ObjectClient::new(member, 0).in_partition(row.id).at(Some(status.answered_by)))
                .await?;
    }
    let (mut handles, mut revisions) = (BTreeMap::new(), BTreeMap::new());
    let views =
        try_join_all(rows.iter().map(|row| {
            read_partition(member, &status, row, values, state.is_guarded(&row.name.to_string()))
        }))
        .await?;
    for (row, PartitionView { partition, keys, deleted, contents, deleted_contents }) in
        rows.iter().zip(views)
    {
        state.partitions.insert(row.name.to_string(), partition);
        handles.extend(keys.iter().map(|(object, key)| (*object, key.value)));
        state.keys.extend(keys.into_iter().map(|(_, key)| key));
        state.deleted.extend(deleted);
        state.deleted_contents.extend(deleted_contents.into_iter().map(|place| (place, Content::default())));
        for (place, content, revision) in contents {
            revisions.insert(place.clone(), revision);
            state.contents.insert(place, content);
        }
    }
    state.keys.sort();
    state.deleted.sort();
    state.deleted_contents.sort();
    Ok(View { status, state, handles, revisions, machine_clients, has_service })
}

/// A public key or an HMAC key that outlasts its ring shows as a ring without versions.
async fn read_rings(objects: ObjectClient<Requests<'_>>) -> Result<BTreeMap<String, ServiceRing>, ApiError> {
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    for row in objects.list(&Attributes::new(), usize::MAX).await?.0 {
        let (version, _) = RingVersion::named_by(&row.attributes).ok_or_else(ApiError::unexpected_answer)?;
        parts.entry(version.ring).or_default().push(row);
    }
    let rings = parts.into_iter().map(|(name, rows)| {
        let Listing { name, versions, settings, .. } = Listing::of(name, rows);
        let versions = versions.iter().map(|version| (version.name.number, 0)).collect();
        (name.to_string(), ServiceRing { began: 0, versions, minimum: settings.min_decryption_version })
    });
    Ok(rings.collect())
}

async fn read_partition(
    member: Requests<'_>,
    status: &GroupStatus,
    row: &PartitionRow,
    values: &Values,
    is_guarded: bool,
) -> Result<PartitionView, ApiError> {
    let objects = ObjectClient::new(member, 0).in_partition(row.id).at(Some(status.answered_by));
    let all = Attributes::new();
    let ((mut listed, _), protected, deleted, role) = futures::try_join!(
        objects.list(&all, usize::MAX),
        objects.protected(),
        objects.deleted(),
        try_role(member, status, row.id)
    )?;
    let mut stored = match values.has_contents {
        true => objects.list_values("", None, !is_guarded, Consistency::Linearizable).await?.values,
        false => Vec::new(),
    };
    for value in stored.iter_mut().filter(|_| is_guarded) {
        values.approvers.complete(&objects, value).await?;
    }
    // Any other data object is taken for a key, which then cannot be used.
    listed.retain(|object| stored.iter().all(|value| value.object != object.object));
    let (deleted_contents, deleted): (Vec<_>, Vec<_>) =
        deleted.into_iter().partition(|kept| kept.record.class == ObjectClass::Data);
    let use_key = async |key| match is_guarded {
        true => values.approvers.encrypt(&objects, key).await,
        false => encrypt(&objects, key).await,
    };
    let ciphertexts = try_join_all(listed.iter().map(|key| use_key(key.object))).await?;
    let place = |label: String| Place { partition: row.name.to_string(), label: predictable(label) };
    let keys = listed.iter().zip(ciphertexts).map(|(key, ciphertext)| {
        let label = String::from_utf8_lossy(key.bytes(AttributeType::LABEL).unwrap_or_default()).into_owned();
        let (value, protected) = (values.number(&label, ciphertext), protected.contains(&key.object));
        let has = |flag| key.attributes.get(&flag) == Some(&AttributeValue::Bool(true));
        let permits = Permissions {
            decrypts: has(AttributeType::DECRYPT),
            extractable: has(AttributeType::EXTRACTABLE),
        };
        (key.object, Key { place: place(label), value, protected, permits })
    });
    let deleted = deleted.iter().map(|kept| Key {
        place: place(kept.record.label()),
        value: 0,
        protected: false,
        permits: Permissions::default(),
    });
    let scope = row.scopes.iter().find(|(who, _)| is_application(who)).map(|(_, scope)| scope.to_string());
    let granted = row.grants.iter().filter(|(who, _)| is_application(who));
    let roles =
        granted.map(|(_, role)| (Client::Application, *role)).chain(role.map(|role| (Client::User, role)));
    let partition = Partition {
        keeps_deleted: row.keep_deleted_seconds > 0,
        roles: roles.collect(),
        scope: scope.map_or(0, |scope| SCOPES.iter().position(|it| *it == scope).unwrap_or(SCOPES.len())),
        pin: row.user_pin.then_some(0),
        objects_max: row.quotas.get(&Resource::Objects).copied(),
        leases: BTreeSet::new(),
    };
    let contents = stored.into_iter().map(|value| {
        let lifetime = value.details.filter(|it| it.expiry != Expiry::Never).map(|_| Lifetime::Long);
        let content = Content::new(value.data.as_ref().map_or(UNKNOWN, content_of), lifetime);
        (
            place(value.name),
            Content { protected: protected.contains(&value.object), ..content },
            value.revision,
        )
    });
    Ok(PartitionView {
        partition,
        keys: keys.collect(),
        deleted: deleted.collect(),
        contents: contents.collect(),
        deleted_contents: deleted_contents.iter().map(|kept| place(kept.record.label())).collect(),
    })
}

/// The refusal of a deletion without a login shows the user's role.
async fn try_role(
    member: Requests<'_>,
    status: &GroupStatus,
    partition: PartitionId,
) -> Result<Option<ClientRole>, ApiError> {
    let request = RequestId { client: ClientId { born: status.applied, nonce: 0 }, sequence: 1 };
    let destroy = SlotRequest::Destroy { change: Change { request, watermark: 0 }, object: ObjectId(0) };
    let call = SlotCall { slot: partition.into(), ..SlotCall::new(destroy) };
    let refusal =
        member.send(ClientRequest::Slot(call.into())).await.err().ok_or_else(ApiError::unexpected_answer)?;
    match refusal.ckr() {
        CKR_TOKEN_NOT_PRESENT => Ok(None),
        CKR_TOKEN_WRITE_PROTECTED => Ok(Some(ClientRole::User)),
        CKR_USER_NOT_LOGGED_IN => Ok(Some(ClientRole::Officer)),
        _ => Err(refusal),
    }
}
