//! Whether a partition already has an object.
//!
//! PKCS#11 gives a key no identity: labels and ids may repeat, and the value of a secret key cannot be read. Yet every
//! command that adds keys must be safe to repeat, and must not put a second key where applications expect one. So
//! `key create`, `key import` of a file or a token, `backup restore --key` and `apply` all ask [`presence`], which sorts
//! the objects of a partition in two ways:
//!
//! - A *candidate* has the class, the type and the names of the wanted object. For a key that is to be generated, that is
//!   all there is to know. Otherwise the content decides. [`Contents`] compares it with a value in clear. The keys of a
//!   backup are wrapped, so the primary compares those in its token.
//! - A *rival* is what an application could get instead of the new object when it searches for the label. Applications
//!   search for a key among all keys, for a certificate among certificates, and for a data object among data objects. The
//!   two keys of one pair are meant to share their label.
//!
//! What follows from that is up to the command and its options. The answer is out of date as soon as it is read, so
//! creations and imports carry a condition, with which the group refuses them if a further namesake has appeared.

use super::selection::label_of;
use crate::command::prelude::*;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, EnvelopeContent, Fingerprint, KeyAlgorithm,
    ObjectClass, UseKind,
};
use keyraft_custody::check_values::{self, encrypt_zeros};
use keyraft_policy::names::is_key;
use keyraft_protocol::SecretBytes;

/// An object that a command would add. A name that is None may be anything, and an empty one must be missing.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub class: ObjectClass,
    pub algorithm: Option<KeyAlgorithm>,
    pub label: Option<&'a [u8]>,
    pub id: Option<&'a [u8]>,
    /// The SubjectPublicKeyInfo of either key of a pair.
    pub public_key: Option<&'a [u8]>,
}

/// An object can be in both lists.
pub(crate) struct Presence<'a> {
    pub candidates: Vec<&'a ObjectRow>,
    /// Secret and private keys come first, because a message names only one.
    pub rivals: Vec<&'a ObjectRow>,
}

pub(crate) fn presence<'a>(wanted: Wanted<'_>, rows: &'a [ObjectRow]) -> Presence<'a> {
    let names = [(A::LABEL, wanted.label), (A::ID, wanted.id), (A::PUBLIC_KEY_INFO, wanted.public_key)];
    let names = Vec::from_iter(names.into_iter().filter_map(|(name, value)| Some((name, value?))));
    let is_candidate = |row: &&ObjectRow| {
        (row.class, row.algorithm) == (wanted.class, wanted.algorithm)
            && !names.is_empty()
            && names.iter().all(|(name, value)| row.bytes(*name).unwrap_or_default() == *value)
    };
    let is_other_half = |row: &ObjectRow| {
        row.class != wanted.class
            && wanted.public_key.is_some()
            && row.bytes(A::PUBLIC_KEY_INFO) == wanted.public_key
    };
    let is_rival = |row: &&ObjectRow| {
        wanted.label.is_some_and(|label| !label.is_empty() && label_of(row) == label)
            && are_searched_together(row.class, wanted.class)
            && !is_other_half(row)
    };
    let mut rivals = Vec::from_iter(rows.iter().filter(is_rival));
    rivals.sort_by_key(|row| !row.class.is_resident());
    Presence { candidates: rows.iter().filter(is_candidate).collect(), rivals }
}

pub(crate) fn are_searched_together(one: ObjectClass, other: ObjectClass) -> bool {
    one == other || is_key(one) && is_key(other)
}

/// All objects of a partition that have this label, unless it is empty.
pub(crate) async fn with_label(objects: &Objects<'_>, label: &[u8]) -> Result<Vec<ObjectRow>, ApiError> {
    if label.is_empty() {
        return Ok(Vec::new());
    }
    objects.list_with(A::LABEL, label).await
}

/// What the group shows of the contents of some candidates. One request reads the fingerprints of many.
pub(crate) struct Contents(BTreeMap<ObjectId, Fingerprint>);

impl Contents {
    pub async fn read(objects: &Objects<'_>, rows: &[&ObjectRow]) -> Result<Self, ApiError> {
        let secrets = rows.iter().filter(|row| row.class == ObjectClass::SecretKey);
        let secrets = Vec::from_iter(secrets.map(|row| row.object));
        let all = objects.fingerprints(&secrets).await?.into_iter().zip(secrets);
        Ok(Self(all.filter_map(|(it, id)| Some((id, it.value().ok()?))).collect()))
    }

    /// Compares a candidate with the CKA_VALUE or the public key of the wanted object. None if nothing that the candidate
    /// permits shows whether they are equal.
    pub async fn is_equal(
        &self,
        objects: &Objects<'_>,
        row: &ObjectRow,
        value: &[u8],
        public_key: Option<&[u8]>,
    ) -> Result<Option<bool>, ApiError> {
        Ok(match (row.algorithm, row.bytes(A::VALUE)) {
            (Some(key), _) if key.is_pair() => {
                public_key.zip(row.bytes(A::PUBLIC_KEY_INFO)).map(|(ours, theirs)| ours == theirs)
            }
            (_, Some(shown)) => Some(shown == value),
            (Some(key), None) => match fingerprint_of_secret(key, value).zip(self.0.get(&row.object)) {
                Some((ours, theirs)) => Some(ours == *theirs),
                None => computes_the_same(objects, row, key, value).await?,
            },
            // An approval rule may withhold it.
            (None, None) if row.class == ObjectClass::Data => None,
            (None, None) => Some(value.is_empty()),
        })
    }
}

fn fingerprint_of_secret(algorithm: KeyAlgorithm, value: &[u8]) -> Option<Fingerprint> {
    let attributes = [(A::VALUE, V::Bytes(value.to_vec()))].into();
    let record = AttributeRecord { class: ObjectClass::SecretKey, algorithm: Some(algorithm), attributes };
    keyraft_token::fingerprint_without_token(&EnvelopeContent { record, wrapped: None })?.value().ok()
}

/// Compares a secret key that has no fingerprint by its check value or by an HMAC.
async fn computes_the_same(
    objects: &Objects<'_>,
    row: &ObjectRow,
    algorithm: KeyAlgorithm,
    value: &[u8],
) -> Result<Option<bool>, ApiError> {
    const MESSAGE: &[u8] = b"keyraft key import --if-absent";
    if let KeyAlgorithm::Aes { .. } = algorithm {
        return Ok(row
            .bytes(A::CHECK_VALUE)
            .zip(encrypt_zeros(value))
            .map(|(sum, block)| block.starts_with(sum)));
    }
    let Some(named) = NamedMechanism::default_for(algorithm, Purpose::Sign) else { return Ok(None) };
    let mechanism = named.mechanism(&[], &[]);
    let Some(expected) = check_values::mac(mechanism.number, value, MESSAGE) else { return Ok(None) };
    let signs = row.is(A::SIGN, true);
    let kind = if signs { UseKind::Sign } else { UseKind::Verify(expected.clone()) };
    let data = SecretBytes(MESSAGE.to_vec().into());
    match objects.use_key(row.object, kind, mechanism, data).await {
        Ok((mac, _)) => Ok(Some(!signs || *mac.0 == expected)),
        Err(ApiError { kind: FailureKind::Pkcs11 { code }, .. }) => {
            Ok((code == cryptoki_sys::CKR_SIGNATURE_INVALID).then_some(false))
        }
        Err(failure) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ObjectClass::{Certificate, Data, PrivateKey, PublicKey, SecretKey};

    #[test]
    fn key_has_rivals_among_all_keys_except_its_other_half() {
        let objects =
            [(PublicKey, 1), (PublicKey, 2), (PrivateKey, 1), (SecretKey, 0), (Certificate, 1), (Data, 0)];
        let rows = Vec::from_iter(objects.into_iter().zip(0..).map(|((class, key), id)| {
            ObjectRow {
                object: ObjectId(id),
                class,
                algorithm: None,
                attributes: [
                    (A::LABEL, V::Bytes(b"web".into())),
                    (A::PUBLIC_KEY_INFO, V::Bytes(vec![key; key.into()])),
                ]
                .into(),
                warnings: Vec::new(),
            }
        }));
        let find = |class, label: Option<&str>, public_key: Option<&[u8]>| {
            let wanted =
                Wanted { class, algorithm: None, label: label.map(str::as_bytes), id: None, public_key };
            let Presence { candidates, rivals } = presence(wanted, &rows);
            [candidates, rivals].map(|all| Vec::from_iter(all.iter().map(|row| row.object.0)))
        };
        assert_eq!(find(PrivateKey, Some("web"), Some(&[1])), [vec![2], vec![2, 3, 1]]);
        assert_eq!(find(PrivateKey, Some("web"), Some(&[3])), [vec![], vec![2, 3, 0, 1]]);
        assert_eq!(find(PrivateKey, None, Some(&[1])), [vec![2], vec![]]);
        assert_eq!(find(SecretKey, Some("web"), None), [vec![3], vec![2, 3, 0, 1]]);
        assert_eq!(find(Certificate, Some("web"), None), [[4], [4]]);
        assert_eq!(find(Data, Some("web"), None), [[5], [5]]);
        for label in [None, Some(""), Some("other")] {
            assert!(find(SecretKey, label, None).iter().all(Vec::is_empty), "{label:?}");
        }
    }
}
