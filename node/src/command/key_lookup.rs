//! Finds a key by its object id, or by its label if that is unique.

use crate::exit::{CommandError, Exit};
use crate::member_client::Objects;
use keyraft_core::domain::{AttributeType, AttributeValue, Attributes, ObjectClass, ObjectId};
use keyraft_protocol::ObjectRow;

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
enum KeyName {
    Object(ObjectId),
    Label(String),
}

/// Digits are an object id. With the prefix `label:` they are a label.
fn parse(name: &str) -> KeyName {
    match (name.strip_prefix("label:"), name.parse()) {
        (Some(label), _) => KeyName::Label(label.into()),
        (None, Ok(number)) => KeyName::Object(ObjectId(number)),
        (None, Err(_)) => KeyName::Label(name.into()),
    }
}

/// Finds keys.
#[derive(derive_new::new)]
pub struct KeyLookup<'a, 'c>(&'a Objects<'c>);

impl KeyLookup<'_, '_> {
    /// The only object with this name.
    pub async fn find(&self, name: &str, role: KeyRole) -> Result<ObjectRow, CommandError> {
        let label = match parse(name) {
            KeyName::Object(object) => {
                let row = self.0.read(object).await?;
                return if role.accepts(row.class) { Ok(row) } else { Err(wrong_class(name, row.class)) };
            }
            KeyName::Label(label) => label,
        };
        let mut rows = self.find_by_label(&label).await?;
        rows.retain(|row| role.accepts(row.class));
        match rows.as_slice() {
            [one] => Ok(one.clone()),
            [] => Err(not_found(name)),
            many => Err(ambiguous(name, many)),
        }
    }

    /// One object for an id. For a label, a single object or both keys of a pair.
    pub async fn find_object_or_pair(&self, name: &str) -> Result<Vec<ObjectId>, CommandError> {
        let label = match parse(name) {
            KeyName::Object(object) => return Ok(vec![object]),
            KeyName::Label(label) => label,
        };
        let rows = self.find_by_label(&label).await?;
        let pair = |a: &ObjectRow, b: &ObjectRow| {
            a.algorithm == b.algorithm
                && a.class == ObjectClass::PrivateKey
                && b.class == ObjectClass::PublicKey
        };
        match rows.as_slice() {
            [] => Err(not_found(name)),
            [one] => Ok(vec![one.object]),
            [a, b] if pair(a, b) || pair(b, a) => Ok(vec![a.object, b.object]),
            many => Err(ambiguous(name, many)),
        }
    }

    async fn find_by_label(&self, label: &str) -> Result<Vec<ObjectRow>, CommandError> {
        Ok(self.0.list(&with_label(label), usize::MAX).await?.0)
    }
}

/// The template of all objects with a label.
pub(crate) fn with_label(label: &str) -> Attributes {
    [(AttributeType::LABEL, AttributeValue::Bytes(label.as_bytes().to_vec()))].into()
}

fn not_found(name: &str) -> CommandError {
    CommandError::new(
        Exit::NotFound,
        format!("there is no key '{name}'"),
        "'keyraft key list' shows the existing keys",
    )
}

fn wrong_class(name: &str, class: ObjectClass) -> CommandError {
    let what = format!("object {name} has the class '{class}', which does not support this operation");
    CommandError::usage(what, "use the other key of the pair: 'keyraft key list' shows both")
}

fn ambiguous(name: &str, rows: &[ObjectRow]) -> CommandError {
    let described = rows.iter().take(8).map(|row| {
        let id = row.bytes(AttributeType::ID).map(|id| format!(", CKA_ID {}", crate::encoding::hex(id)));
        format!("{} ({}{})", row.object, row.class, id.unwrap_or_default())
    });
    let what = format!("{} objects have the label '{name}'", rows.len());
    CommandError::usage(
        what,
        format!("use one of the object ids: {}", described.collect::<Vec<_>>().join(", ")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member_client::{MemberClient, objects};
    use futures::future::BoxFuture;
    use keyraft_core::domain::{AttributeRecord, Curve, KeyAlgorithm, LogIndex, MemberId};
    use keyraft_protocol::{Answer, ApiError, ClientRequest, SlotAnswer, SlotReply, SlotRequest};
    use std::time::Duration;

    /// A member of a group with objects of these classes, by their ids from 1. All have the same label.
    struct Keys(&'static [ObjectClass]);

    impl Keys {
        fn record(&self, object: ObjectId) -> Option<AttributeRecord> {
            let class = *self.0.get(usize::try_from(object.0).ok()?.checked_sub(1)?)?;
            let algorithm = Some(KeyAlgorithm::Ec(Curve::P256));
            Some(AttributeRecord { class, algorithm, attributes: Attributes::new() })
        }
    }

    impl MemberClient for Keys {
        fn call(&self, request: ClientRequest, _: Duration) -> BoxFuture<'_, Result<Answer, ApiError>> {
            let ClientRequest::Operator(call) = request else { panic!("{request:?}") };
            let answer = match call.request {
                SlotRequest::Find { .. } => {
                    let objects = (1..=self.0.len() as u64).map(ObjectId).collect();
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
        let keys = Keys(&[ObjectClass::PrivateKey, ObjectClass::PublicKey]);
        let objects = objects(&keys, LIMIT).expect("has random bytes");
        let lookup = KeyLookup::new(&objects);
        assert_eq!(lookup.find("x", KeyRole::Private).await.map(|r| r.object), Ok(ObjectId(1)));
        assert_eq!(lookup.find("x", KeyRole::Public).await.map(|r| r.object), Ok(ObjectId(2)));
        assert_eq!(lookup.find("2", KeyRole::Private).await.expect_err("is public").exit, Exit::Usage);
        assert_eq!(lookup.find_object_or_pair("x").await, Ok(vec![ObjectId(1), ObjectId(2)]));
        assert_eq!(lookup.find_object_or_pair("2").await, Ok(vec![ObjectId(2)]));
    }

    #[tokio::test]
    async fn ambiguous_and_missing_keys_are_reported() {
        let keys = Keys(&[ObjectClass::SecretKey, ObjectClass::SecretKey]);
        let objects = objects(&keys, LIMIT).expect("has random bytes");
        let lookup = KeyLookup::new(&objects);
        let problem = lookup.find_object_or_pair("x").await.expect_err("is ambiguous");
        assert!(problem.help.contains("1 (secret), 2 (secret)"), "{problem}");
        let problem = lookup.find("7", KeyRole::Any).await.expect_err("does not exist");
        assert_eq!(problem.exit, Exit::NotFound);
    }

    #[test]
    fn digits_are_parsed_as_an_object_id() {
        assert_eq!(parse("7"), KeyName::Object(ObjectId(7)));
        assert_eq!(parse("label:7"), KeyName::Label("7".into()));
        assert_eq!(parse("pay"), KeyName::Label("pay".into()));
    }
}
