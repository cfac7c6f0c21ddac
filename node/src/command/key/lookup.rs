//! Finds a key by its object id, or by its label if that is unique, and decides which objects belong to it.

use crate::command::prelude::*;
use futures::{StreamExt, stream};
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::domain::{AttributeType, AttributeValue, Attributes, ObjectClass};
use keyraft_core::key_encoding::PublicKey;
use keyraft_engine::virtual_slot::certificate::Fields;
use keyraft_key_file::{self as key_file, Content};
use keyraft_protocol::{Answer, DeletedObject, PartitionRow};

/// Objects or partitions that one message names.
const NAMED_MAX: usize = 8;

/// Partitions that are searched at the same time for a missing key.
const SEARCHES_MAX: usize = 8;

/// Which key of a pair is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRole {
    /// The private or secret key, to sign or decrypt.
    Private,
    /// The public or secret key, to verify or encrypt.
    Public,
    /// Any object with this name.
    Any,
}

impl KeyRole {
    fn accepts(self, class: ObjectClass) -> bool {
        match self {
            Self::Private => matches!(class, ObjectClass::PrivateKey | ObjectClass::SecretKey),
            Self::Public => matches!(class, ObjectClass::PublicKey | ObjectClass::SecretKey),
            Self::Any => true,
        }
    }
}

/// The name of a key on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyName {
    Object(ObjectId),
    Label(String),
}

/// Digits are an object id, also after `id:`. Everything after `label:` is a label.
pub(crate) fn parse_key_name(name: &str) -> KeyName {
    match (name.strip_prefix("label:"), name.strip_prefix("id:").unwrap_or(name).parse()) {
        (Some(label), _) => KeyName::Label(label.into()),
        (None, Ok(number)) => KeyName::Object(ObjectId(number)),
        (None, Err(_)) => KeyName::Label(name.into()),
    }
}

#[derive(Clone, Copy, derive_new::new)]
pub struct KeyLookup<'a, 'c> {
    objects: &'a Objects<'c>,
    /// What is searched instead of the existing objects.
    #[new(default)]
    deleted: Option<&'a [DeletedObject]>,
    /// True if an id has to work without a quorum, which alone can confirm that it is nobody's label.
    #[new(default)]
    is_for_use: bool,
}

impl<'a> KeyLookup<'a, '_> {
    /// Searches these deleted objects.
    pub fn among(self, deleted: &'a [DeletedObject]) -> Self {
        Self { deleted: Some(deleted), ..self }
    }

    /// The only object with this name.
    pub async fn find(&self, name: &str, role: KeyRole) -> Result<ObjectRow> {
        let all = Self { is_for_use: true, ..*self }.select(name, |_| true).await?;
        let (rows, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|row| role.accepts(row.class));
        match (rows.as_slice(), others.as_slice()) {
            ([one], _) => Ok(one.clone()),
            ([], [other]) if parse_key_name(name) == KeyName::Object(other.object) => {
                Err(wrong_class(name, other.class))
            }
            ([], _) => Err(self.not_found(name).await),
            (many, _) => Err(self.ambiguous(name, many)),
        }
    }

    /// One object for an id. For a label, a single object, or both keys of a pair with their own certificates.
    pub async fn find_object_or_pair(&self, name: &str) -> Result<Vec<ObjectRow>> {
        self.select(name, is_key_with_own_certificates).await
    }

    /// The same, but a certificate that was stored separately makes the label ambiguous, unless `with_certificates`.
    pub async fn find_to_delete(&self, name: &str, with_certificates: bool) -> Result<Vec<ObjectRow>> {
        let rows = self.find_object_or_pair(name).await?;
        let is_separate = |row: &ObjectRow| {
            row.class == ObjectClass::Certificate && !rows.iter().any(|key| was_imported_with(row, key))
        };
        if !with_certificates && rows.len() > 1 && rows.iter().any(is_separate) {
            let mut problem = self.ambiguous(name, &rows);
            problem.help += ". --with-certificates deletes all of them";
            return Err(problem);
        }
        Ok(rows)
    }

    /// An object, or a pair with all certificates that have the pair's label.
    pub async fn find_with_certificates(&self, name: &str) -> Result<Vec<ObjectRow>> {
        self.select(name, is_one_key).await
    }

    async fn select(&self, name: &str, is_unique: fn(&[ObjectRow]) -> bool) -> Result<Vec<ObjectRow>> {
        match self.find_all(name).await? {
            rows if rows.is_empty() => Err(self.not_found(name).await),
            rows if is_unique(&rows) => Ok(rows),
            rows => Err(self.ambiguous(name, &rows)),
        }
    }

    /// Refuses a name that is the id of one object and the label of another.
    async fn find_all(&self, name: &str) -> Result<Vec<ObjectRow>> {
        let row = match parse_key_name(name) {
            KeyName::Label(label) => return self.find_by_label(label.as_bytes()).await,
            KeyName::Object(object) => self.find_by_id(object).await?,
        };
        let row = match row {
            Some(row) => row,
            None if name.starts_with("id:") => return self.find_by_label(name.as_bytes()).await,
            // Digits alone never select a label, or a repeated deletion would hit another key.
            None => return Ok(Vec::new()),
        };
        let Some(other) = self.find_other(name, row.object).await? else { return Ok(vec![row]) };
        let mut by_id = format!("id:{}", row.object);
        while self.find_other(&by_id, row.object).await?.is_some() {
            by_id.insert("id:".len(), '0');
        }
        let [first, second] = [&row, &other].map(output::describe_object);
        let what = format!("'{name}' could mean {first} or {second}");
        Err(CommandError::usage(what, format!("write {by_id} for the first, or label:{name} for the second")))
    }

    /// An object other than `object` with this label.
    async fn find_other(&self, label: &str, object: ObjectId) -> Result<Option<ObjectRow>> {
        if self.is_for_use {
            let client = *self.objects.requests();
            let once =
                ObjectClient::new(OneAttempt(client), self.objects.nonce()).in_partition(client.partition);
            match once.find(&with_label(label), None).await {
                Ok((found, _)) if found.is_empty() => return Ok(None),
                // A member that knows the label answers without a quorum too.
                Err(failure) if failure.kind == FailureKind::NoQuorum => return Ok(None),
                _ => {}
            }
        }
        Ok(self.find_by_label(label.as_bytes()).await?.into_iter().find(|row| row.object != object))
    }

    async fn find_by_id(&self, object: ObjectId) -> Result<Option<ObjectRow>> {
        if let Some(deleted) = self.deleted {
            return Ok(deleted.iter().find(|kept| kept.object == object).map(output::deleted_row));
        }
        match self.objects.read(object).await {
            Err(failure) if failure.kind == FailureKind::NotFound => Ok(None),
            row => Ok(Some(row?)),
        }
    }

    async fn find_by_label(&self, label: &[u8]) -> Result<Vec<ObjectRow>> {
        if let Some(deleted) = self.deleted {
            return Ok(deleted
                .iter()
                .map(output::deleted_row)
                .filter(|row| label_of(row) == label)
                .collect());
        }
        Ok(self.objects.list_with(AttributeType::LABEL, label).await?)
    }

    async fn not_found(&self, name: &str) -> CommandError {
        let (key, list) = match self.deleted {
            Some(_) => ("deleted key", "'keyraft key list --deleted' shows those that are kept"),
            None => ("key", "'keyraft key list' shows the existing keys"),
        };
        let (what, help) =
            (format!("there is no {key} '{}'", printable(name)), self.find_elsewhere(name).await);
        CommandError::new(Exit::NotFound, what, help.as_deref().unwrap_or(list))
    }

    /// Says how to reach a key that was not found. Errors are ignored, because this is only a hint.
    async fn find_elsewhere(&self, name: &str) -> Option<String> {
        if name.parse::<u64>().is_ok() && !self.find_by_label(name.as_bytes()).await.ok()?.is_empty() {
            return Some(format!("a number is an object id: write label:{name} for the key with this label"));
        }
        let client = *self.objects.requests();
        let search = |other: PartitionRow| async move {
            let objects = Requests { partition: other.id, ..client }.objects().ok()?;
            let deleted = if self.deleted.is_some() { Some(objects.deleted().await.ok()?) } else { None };
            let lookup = KeyLookup { deleted: deleted.as_deref(), ..KeyLookup::new(&objects) };
            (!lookup.find_all(name).await.ok()?.is_empty()).then_some(other)
        };
        let searches = stream::iter(other_partitions(client, self.deleted.is_some()).await).map(search);
        let found = tokio::time::timeout(client.limit, searches.buffered(SEARCHES_MAX).collect::<Vec<_>>());
        let found: Vec<_> = found.await.ok()?.into_iter().flatten().collect();
        Some(format!("it is in another partition: use {}", partition_options(&found)?))
    }

    fn ambiguous(&self, name: &str, rows: &[ObjectRow]) -> CommandError {
        let described = rows.iter().take(NAMED_MAX).map(|row| {
            let id = row.bytes(AttributeType::ID).map(|id| format!(", CKA_ID {}", crate::encoding::hex(id)));
            format!("{} ({}{})", row.object, row.class, id.unwrap_or_default())
        });
        let ids = described.collect::<Vec<_>>().join(", ");
        let help = match self.deleted {
            Some(_) => {
                format!("use the object ids of one key: {ids}. 'keyraft key list --deleted' has their times")
            }
            None => format!("use one of the object ids: {ids}"),
        };
        CommandError::usage(format!("{} objects have the label '{}'", rows.len(), printable(name)), help)
    }
}

/// Sends requests without retries.
struct OneAttempt<'a>(Requests<'a>);

impl SendRequest for OneAttempt<'_> {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        self.0.member.call(request, self.0.limit).await
    }
}

/// The other partitions that have objects, or deleted ones. It is for hints, so it is empty after any error.
pub(crate) async fn other_partitions(client: Requests<'_>, deleted: bool) -> Vec<PartitionRow> {
    let typed = keyraft_protocol::typed::partitions();
    let mut rows = OneAttempt(client).send(typed.request).await.and_then(typed.read).unwrap_or_default();
    rows.retain(|row| {
        row.id != client.partition && 0 < if deleted { row.deleted } else { row.usage.objects }
    });
    rows
}

/// `--partition ca or --partition web`. None without partitions.
pub(crate) fn partition_options(rows: &[PartitionRow]) -> Option<String> {
    let named = rows.iter().take(NAMED_MAX).map(|row| format!("--partition {}", row.name));
    let rest = (rows.len() > NAMED_MAX).then(|| "see 'keyraft partition list'".into());
    named.chain(rest).reduce(|text, next| format!("{text} or {next}"))
}

/// The template of all objects with a label.
pub(crate) fn with_label(label: &str) -> Attributes {
    [(AttributeType::LABEL, AttributeValue::Bytes(label.as_bytes().to_vec()))].into()
}

fn wrong_class(name: &str, class: ObjectClass) -> CommandError {
    let what = format!("object {name} has the class '{class}', which does not support this operation");
    CommandError::usage(what, "use the other key of the pair: 'keyraft key list' shows both")
}

// Which objects with the same label belong to one key. Pure.

pub(crate) fn ids_of(rows: &[ObjectRow]) -> Vec<ObjectId> {
    rows.iter().map(|row| row.object).collect()
}

pub(crate) fn label_of(row: &ObjectRow) -> &[u8] {
    row.bytes(AttributeType::LABEL).unwrap_or_default()
}

/// True for a single object, and for both keys of a pair.
fn is_object_or_pair(rows: &[ObjectRow]) -> bool {
    match rows {
        [a, b] => is_pair(a, b) || is_pair(b, a),
        _ => rows.len() == 1,
    }
}

/// The same, but the keys of a pair may have certificates.
pub(crate) fn is_one_key(rows: &[ObjectRow]) -> bool {
    let keys: Vec<_> = rows.iter().filter(|row| row.class != ObjectClass::Certificate).cloned().collect();
    let is_asymmetric =
        |row: &ObjectRow| matches!(row.class, ObjectClass::PrivateKey | ObjectClass::PublicKey);
    rows.len() == 1 || is_object_or_pair(&keys) && keys.iter().all(is_asymmetric)
}

/// The same, but only with certificates for this very key.
pub(crate) fn is_key_with_own_certificates(rows: &[ObjectRow]) -> bool {
    is_object_or_pair(rows)
        || is_one_key(rows) && rows.iter().all(|row| public_key_of(row) == public_key_of(&rows[0]))
}

/// True if `key import` stored a certificate together with this private key, which earlier releases never did.
/// Only the public key then lies between their object ids.
pub(crate) fn was_imported_with(certificate: &ObjectRow, key: &ObjectRow) -> bool {
    let is_shared =
        |attribute| key.bytes(attribute).is_some() && key.bytes(attribute) == certificate.bytes(attribute);
    key.class == ObjectClass::PrivateKey
        && certificate.object.0.checked_sub(key.object.0) == Some(2)
        && is_shared(AttributeType::SUBJECT)
        && is_shared(AttributeType::PUBLIC_KEY_INFO)
}

/// The SubjectPublicKeyInfo of a key or a certificate.
pub(crate) fn public_key_of(row: &ObjectRow) -> Option<Vec<u8>> {
    match row.class {
        ObjectClass::Certificate => Some(certified_key(&Fields::of(row.bytes(AttributeType::VALUE)?)?)),
        _ => row.bytes(AttributeType::PUBLIC_KEY_INFO).map(<[u8]>::to_vec),
    }
}

/// A certificate's public key in the form that keys have: without RSA-PSS, explicit curves or compressed points.
pub(crate) fn certified_key(Fields { public_key, .. }: &Fields) -> Vec<u8> {
    let converted = || {
        let mut file =
            key_file::read(public_key, &mut || Err(CommandError::unexpected("it has no password"))).ok()?;
        if let Content::PublicKey(key) = file.items.pop()?.content { Some(key) } else { None }
    };
    PublicKey::parse(public_key)
        .or_else(converted)
        .map_or_else(|| public_key.clone(), |key| key.spki().to_vec())
}

fn is_pair(private: &ObjectRow, public: &ObjectRow) -> bool {
    let [a, b] = [private, public].map(|row| row.bytes(AttributeType::PUBLIC_KEY_INFO).unwrap_or_default());
    (private.class, public.class) == (ObjectClass::PrivateKey, ObjectClass::PublicKey)
        && private.algorithm == public.algorithm
        && (a == b || a.is_empty() || b.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member_client::{MemberClient, objects};
    use ObjectClass::{Certificate, PrivateKey, PublicKey, SecretKey};
    use futures::future::BoxFuture;
    use keyraft_core::domain::AttributeValue::Bytes;
    use keyraft_core::domain::{AttributeRecord, Curve, KeyAlgorithm, LogIndex, MemberId};
    use keyraft_protocol::{SlotAnswer, SlotReply, SlotRequest};
    use std::time::Duration;

    /// A member of a group with objects of these classes, by their ids from 1. All have the label `x`.
    struct Keys(&'static [ObjectClass]);

    impl Keys {
        fn record(&self, object: ObjectId) -> Option<AttributeRecord> {
            let class = *self.0.get(usize::try_from(object.0).ok()?.checked_sub(1)?)?;
            let algorithm = Some(KeyAlgorithm::Ec(Curve::P256));
            Some(AttributeRecord { class, algorithm, attributes: Attributes::new() })
        }
    }

    impl Keys {
        fn member(self) -> MemberClient {
            MemberClient::new(move |request, _| self.call(request))
        }

        fn call(&self, request: ClientRequest) -> BoxFuture<'static, Result<Answer, ApiError>> {
            let ClientRequest::Operator(call) = request else {
                return Box::pin(async { Err(ApiError::new(FailureKind::Unsupported, "no partitions")) });
            };
            let answer = match call.request {
                SlotRequest::Find { template, .. } if template == with_label("1") => {
                    return Box::pin(async { Err(ApiError::new(FailureKind::NoQuorum, "is not confirmed")) });
                }
                SlotRequest::Find { template, .. } => {
                    let objects = (1..=self.0.len() as u64)
                        .map(ObjectId)
                        .filter(|_| template == with_label("x"))
                        .collect();
                    Some(SlotAnswer::Found { objects, more: false })
                }
                SlotRequest::ReadAhead { object, .. } | SlotRequest::Read(object) => {
                    self.record(object).map(|record| SlotAnswer::Record(Box::new(record)))
                }
                other => panic!("{other:?}"),
            };
            const CKR_OBJECT_HANDLE_INVALID: u64 = 0x82;
            let answer =
                answer.ok_or_else(|| ApiError::pkcs11(CKR_OBJECT_HANDLE_INVALID, "it does not exist"));
            Box::pin(async move {
                let reply = Box::new(SlotReply::new(LogIndex(1), answer?));
                Ok(Answer::Operator { by: MemberId(1), reply })
            })
        }
    }

    const LIMIT: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn private_and_public_key_of_a_pair_are_found() {
        let keys = Keys(&[ObjectClass::PrivateKey, ObjectClass::PublicKey]).member();
        let objects = objects(&keys, LIMIT).expect("has random bytes");
        let lookup = KeyLookup::new(&objects);
        assert_eq!(lookup.find("x", KeyRole::Private).await.map(|r| r.object), Ok(ObjectId(1)));
        assert_eq!(lookup.find("x", KeyRole::Public).await.map(|r| r.object), Ok(ObjectId(2)));
        assert_eq!(lookup.find("2", KeyRole::Private).await.expect_err("is public").exit, Exit::Usage);
        assert_eq!(
            lookup.find_object_or_pair("x").await.map(|r| ids_of(&r)),
            Ok(vec![ObjectId(1), ObjectId(2)])
        );
        assert_eq!(lookup.find_object_or_pair("2").await.map(|r| ids_of(&r)), Ok(vec![ObjectId(2)]));
    }

    #[tokio::test]
    async fn ambiguous_and_missing_keys_are_reported() {
        let keys = Keys(&[ObjectClass::SecretKey, ObjectClass::SecretKey]).member();
        let objects = objects(&keys, LIMIT).expect("has random bytes");
        let lookup = KeyLookup::new(&objects);
        let problem = lookup.find_object_or_pair("x").await.expect_err("is ambiguous");
        assert!(problem.help.contains("1 (secret), 2 (secret)"), "{problem}");
        let problem = lookup.find("7", KeyRole::Any).await.expect_err("does not exist");
        assert_eq!(problem.exit, Exit::NotFound);
    }

    #[tokio::test]
    async fn only_a_use_by_id_needs_no_quorum() {
        let keys = Keys(&[ObjectClass::SecretKey]).member();
        let objects = objects(&keys, LIMIT / 2).expect("has random bytes");
        let lookup = KeyLookup::new(&objects);
        assert_eq!(lookup.find("1", KeyRole::Private).await.map(|r| r.object), Ok(ObjectId(1)));
        assert_eq!(lookup.find_object_or_pair("1").await.expect_err("may be a label").exit, Exit::TryAgain);
    }

    #[test]
    fn digits_are_parsed_as_an_object_id() {
        assert_eq!(parse_key_name("7"), KeyName::Object(ObjectId(7)));
        assert_eq!(parse_key_name("label:7"), KeyName::Label("7".into()));
        assert_eq!(parse_key_name("pay"), KeyName::Label("pay".into()));
    }

    #[test]
    fn only_a_pair_and_its_certificates_belong_together() {
        let row = |id, class, key| ObjectRow {
            object: ObjectId(id),
            class,
            algorithm: None,
            attributes: [
                (AttributeType::LABEL, Bytes(vec![b'x'])),
                (AttributeType::PUBLIC_KEY_INFO, Bytes(vec![key])),
            ]
            .into(),
            warnings: Vec::new(),
        };
        let key = [row(1, PublicKey, 1), row(2, PrivateKey, 1), row(3, Certificate, 1)];
        assert!(is_one_key(&key) && is_object_or_pair(&key[..2]) && !is_object_or_pair(&key));
        for other in [row(4, PublicKey, 2), row(4, PrivateKey, 1), row(4, SecretKey, 1)] {
            assert!(!is_one_key(&[key[1].clone(), other.clone()]), "{other:?}");
        }
        assert!(!is_one_key(&[key[2].clone(), row(4, Certificate, 1)]));
    }
}
