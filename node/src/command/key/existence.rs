//! Whether a partition already has an object.
//!
//! PKCS#11 gives a key no identity: labels and ids may repeat, and the value of a secret key cannot be read. Yet every
//! command that adds keys must be safe to repeat, and must not put a second key where applications expect one. So
//! `key create`, `key import`, `key copy`, `key move`, `key restore`, `backup restore --key` and `apply` all ask
//! [`presence`], which sorts the objects of a partition in three ways:
//!
//! - A *candidate* has the class, the type and the names of the wanted object. For a key that is to be generated, that is
//!   all there is to know. Otherwise the content decides. [`Contents`] compares it with a value in clear. The keys of a
//!   backup are wrapped, so the primary compares those in its token.
//! - A *namesake* has its label, and would make that label ambiguous on the command line. The two keys of one pair and
//!   their certificates are meant to share a label, so they are no namesakes of each other.
//! - A *rival* is a namesake that an application could get instead of the new object. Applications search for a key among
//!   all keys, for a certificate among certificates, and for a data object among data objects.
//!
//! What follows from that is up to the command and its options. The answer is out of date as soon as it is read, so
//! creations and imports carry a condition, with which the group refuses them if a further namesake has appeared.

use super::lookup::label_of;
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

impl<'a> Wanted<'a> {
    /// An object that comes from elsewhere with its label. It may share its CKA_ID with others.
    pub fn like(row: &'a ObjectRow) -> Self {
        let (label, public_key) = (Some(label_of(row)), row.bytes(A::PUBLIC_KEY_INFO));
        Self { class: row.class, algorithm: row.algorithm, label, id: None, public_key }
    }
}

/// An object can be in several lists.
pub(crate) struct Presence<'a> {
    pub candidates: Vec<&'a ObjectRow>,
    pub namesakes: Vec<&'a ObjectRow>,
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
    let is_of_same_key = |row: &ObjectRow| {
        use ObjectClass::{Certificate, PrivateKey, PublicKey};
        match (row.class, wanted.class) {
            (Certificate, PrivateKey | PublicKey) | (PrivateKey | PublicKey, Certificate) => true,
            (PrivateKey, PublicKey) | (PublicKey, PrivateKey) => {
                wanted.public_key.is_some() && row.bytes(A::PUBLIC_KEY_INFO) == wanted.public_key
            }
            _ => false,
        }
    };
    let has_label =
        |row: &ObjectRow| wanted.label.is_some_and(|label| !label.is_empty() && label_of(row) == label);
    let namesakes = Vec::from_iter(rows.iter().filter(|row| has_label(row) && !is_of_same_key(row)));
    let mut rivals = namesakes.clone();
    rivals.retain(|row| are_searched_together(row.class, wanted.class));
    rivals.sort_by_key(|row| !row.class.is_resident());
    Presence { candidates: rows.iter().filter(is_candidate).collect(), namesakes, rivals }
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

/// Refuses objects that would have a namesake in this partition, or among the `earlier` ones that go there too.
pub(super) async fn check_labels_are_free(
    objects: &Objects<'_>,
    rows: &[ObjectRow],
    earlier: &[ObjectRow],
) -> Result<()> {
    for row in rows {
        let mut others = with_label(objects, label_of(row)).await?;
        others.extend_from_slice(earlier);
        if let Some(other) = presence(Wanted::like(row), &others).namesakes.first() {
            let other = output::describe_object(other);
            return Err(CommandError::refused(
                format!("{other} has the same label, so applications could get either. Nothing was changed"),
                "move or delete that object first, or use --allow-duplicate if it is not protected",
            ));
        }
    }
    Ok(())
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

    /// An object with the label `web`. The key 0 is no public key.
    fn row(id: u64, class: ObjectClass, key: u8) -> ObjectRow {
        let attributes =
            [(A::LABEL, V::Bytes(b"web".into())), (A::PUBLIC_KEY_INFO, V::Bytes(vec![key; key.into()]))];
        ObjectRow {
            object: ObjectId(id),
            class,
            algorithm: None,
            attributes: attributes.into(),
            warnings: Vec::new(),
        }
    }

    #[test]
    fn only_a_pair_and_its_certificates_are_no_namesakes() {
        let has_namesake = |new: &ObjectRow, class, key| {
            !presence(Wanted::like(new), &[row(4, class, key)]).namesakes.is_empty()
        };
        let (private, certificate) = (row(2, PrivateKey, 1), row(3, Certificate, 1));
        for (class, key) in [(PublicKey, 1), (Certificate, 1), (Certificate, 2)] {
            assert!(!has_namesake(&private, class, key), "{class} {key}");
        }
        for (class, key) in [(PublicKey, 2), (PrivateKey, 1), (SecretKey, 1), (Data, 0)] {
            assert!(has_namesake(&private, class, key), "{class} {key}");
        }
        assert!(has_namesake(&certificate, Certificate, 1) && has_namesake(&certificate, SecretKey, 0));
    }

    #[test]
    fn key_has_rivals_among_all_keys_except_its_other_half() {
        let objects =
            [(PublicKey, 1), (PublicKey, 2), (PrivateKey, 1), (SecretKey, 0), (Certificate, 1), (Data, 0)];
        let rows = Vec::from_iter(objects.into_iter().zip(0..).map(|((class, key), id)| row(id, class, key)));
        let find = |class, label: Option<&str>, public_key: Option<&[u8]>| {
            let wanted =
                Wanted { class, algorithm: None, label: label.map(str::as_bytes), id: None, public_key };
            let Presence { candidates, rivals, .. } = presence(wanted, &rows);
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
