//! Replication without a shared SMK: each key is wrapped under an object key of its own (docs/reference/tokens.md).

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::MemberId;
use super::object::{WrapAlgorithm, WrappedKey};
use crate::codec::{self, CodecError};
use crate::limits::WRAPPED_KEY_MAX_BYTES;

/// How the keys of a group get from one token to the others. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum Replication {
    /// Wrapped by an SMK that all tokens have.
    #[default]
    Smk,
    /// As a [`ClonedKey`]. The tokens have no wrapping key in common.
    Cloning,
}

impl FromStr for Replication {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Smk, Self::Cloning].into_iter().find(|way| way.to_string() == text).ok_or("use smk or cloning")
    }
}

/// The public key with which a token takes part in key agreements: the coordinates of a point on P-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CloningKey(pub [[u8; 32]; 2]);

/// The first byte of a point with both coordinates (SEC 1).
const UNCOMPRESSED: u8 = 4;

impl CloningKey {
    /// Reads an uncompressed point. It is not checked that it lies on the curve.
    pub fn from_point(point: &[u8]) -> Option<Self> {
        let (x, y) = point.strip_prefix(&[UNCOMPRESSED])?.split_first_chunk()?;
        Some(Self([*x, y.try_into().ok()?]))
    }

    /// The uncompressed point.
    pub fn point(&self) -> Vec<u8> {
        [&[UNCOMPRESSED], self.0.as_flattened()].concat()
    }
}

/// The keys that can unwrap a [`ClonedKey`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneRecipients {
    /// The cloning keys of tokens.
    pub tokens: Vec<CloningKey>,
    /// The offline recovery keys, SubjectPublicKeyInfo in DER.
    pub recovery: Vec<Vec<u8>>,
}

/// The bytes of a key in the format [`WrapAlgorithm::Cloned`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClonedKey {
    /// The key, wrapped (RFC 5649) under its object key: an AES-256 key that wraps nothing else.
    pub wrapped: Vec<u8>,
    /// The sender's side of the key agreements. Its private key was destroyed afterwards.
    pub ephemeral: CloningKey,
    /// For each recipient, the object key wrapped (RFC 5649) under the key that was agreed with it.
    pub object_keys: BTreeMap<CloningKey, Vec<u8>>,
    /// The object key wrapped (RSA-OAEP) for each recovery key.
    pub recovery: Vec<Vec<u8>>,
}

impl ClonedKey {
    /// Reads the bytes of a [`WrappedKey`].
    ///
    /// # Errors
    /// They are damaged or too long.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes, WRAPPED_KEY_MAX_BYTES)
    }

    /// The form that an envelope contains.
    ///
    /// # Errors
    /// It cannot be encoded.
    pub fn encode(&self) -> Result<WrappedKey, CodecError> {
        Ok(WrappedKey { algorithm: WrapAlgorithm::Cloned, bytes: codec::encode(self)? })
    }
}

impl fmt::Debug for ClonedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClonedKey({} recipients)", self.object_keys.len())
    }
}

// The public description of a cloning domain, which members have domains in common, and what the loss of one of them
// would mean.

/// Identifies a cloning domain without revealing its secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{name} ({:04x})", u16::from_be_bytes(*check))]
pub struct DomainId {
    pub name: String,
    /// A check value of its secret. It reveals a mistyped secret, and is too short to confirm a guessed one.
    pub check: [u8; 2],
}

/// The cloning domains of some members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DomainTable(pub BTreeMap<MemberId, Vec<DomainId>>);

impl DomainTable {
    /// The members that have one of these domains.
    pub fn sharing(&self, domains: &[DomainId]) -> impl Iterator<Item = MemberId> {
        let rows = self.0.iter().filter(move |(_, own)| own.iter().any(|domain| domains.contains(domain)));
        rows.map(|(member, _)| *member)
    }

    /// True if every member has one of these domains.
    pub fn all_share(&self, domains: &[DomainId]) -> bool {
        self.sharing(domains).count() == self.0.len()
    }

    /// The members that have no domain in common with any other.
    pub fn isolated(&self) -> Vec<MemberId> {
        let rows = self.0.iter().filter(|(_, own)| self.0.len() > 1 && self.sharing(own).count() == 1);
        rows.map(|(member, _)| *member).collect()
    }

    /// Messages for the operator. Empty if, after the loss of any one member, a candidate for primary is left that
    /// has a domain in common with all others.
    pub fn warnings(&self) -> Vec<String> {
        let remedy = "see 'keyraft domain list', and add a common one with 'keyraft domain add'";
        let isolated = self.isolated();
        if !isolated.is_empty() {
            let text =
                |member| format!("{member} has no cloning domain in common with another member: {remedy}");
            return isolated.into_iter().map(text).collect();
        }
        let is_needed = |lost: &&MemberId| {
            let mut rest = self.clone();
            rest.0.remove(*lost);
            !rest.0.is_empty() && !rest.0.values().any(|own| rest.all_share(own))
        };
        let needed: Vec<String> = self.0.keys().filter(is_needed).map(MemberId::to_string).collect();
        if needed.is_empty() {
            return Vec::new();
        }
        let lost = needed.join(" or ");
        vec![format!(
            "if {lost} is lost, no primary has a cloning domain in common with every member: {remedy}"
        )]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MEMBERS_MAX;

    #[test]
    fn only_uncompressed_points_are_read() {
        let key = CloningKey([[1; 32], [2; 32]]);
        let point = key.point();
        assert_eq!(CloningKey::from_point(&point), Some(key));
        for invalid in [&point[1..], &point[..64], &[4; 66], &[]] {
            assert_eq!(CloningKey::from_point(invalid), None);
        }
    }

    #[test]
    fn rsa_4096_key_for_the_largest_group_is_within_the_limit() {
        let object_keys = (0..u8::MAX).take(MEMBERS_MAX).map(|n| (CloningKey([[n; 32]; 2]), vec![n; 40]));
        let key = ClonedKey {
            wrapped: vec![1; 2400],
            ephemeral: CloningKey([[2; 32]; 2]),
            object_keys: object_keys.collect(),
            recovery: vec![vec![3; 512]; 2],
        };
        assert_eq!(ClonedKey::decode(&key.encode().expect("encodes").bytes), Ok(key));
    }

    #[derive(Deserialize)]
    struct Vectors {
        cases: Vec<Case>,
    }

    #[derive(Debug, Deserialize)]
    struct Case {
        members: BTreeMap<String, Vec<String>>,
        warn: Option<bool>,
        refuse: Option<String>,
    }

    /// Each letter is a domain.
    fn ids(letters: &str) -> Vec<DomainId> {
        letters.chars().map(|name| DomainId { name: name.into(), check: [0; 2] }).collect()
    }

    fn table(members: &[&str]) -> DomainTable {
        DomainTable((1..).map(MemberId).zip(members.iter().copied().map(ids)).collect())
    }

    #[test]
    fn matches_domain_overlap_vectors() {
        let text = include_str!("../../vectors/domain_overlap.json");
        let vectors: Vectors = serde_json::from_str(text).expect("parses the vectors");
        assert!(vectors.cases.len() >= 5);
        for case in vectors.cases {
            let (mut group, mut refused) = (DomainTable::default(), None);
            for (id, (name, domains)) in (1..).zip(&case.members) {
                let domains = ids(&domains.concat());
                if id == 1 || group.sharing(&domains).count() > 0 {
                    group.0.insert(MemberId(id), domains);
                } else {
                    refused = Some(name.clone());
                }
            }
            assert_eq!(refused, case.refuse, "{case:?}");
            assert_eq!(!group.warnings().is_empty(), case.warn.unwrap_or(false), "{case:?}");
        }
    }

    #[test]
    fn warning_names_the_member_that_matters() {
        assert!(table(&["A", "AB", "B"]).warnings()[0].starts_with("if m2 is lost"));
        assert!(table(&["A", "A", "B"]).warnings()[0].starts_with("m3 has no cloning domain"));
        for safe in [&["A"][..], &["A", "AB", "AB", "B"], &["AB", "BC", "CA"]] {
            assert!(table(safe).warnings().is_empty(), "{safe:?}");
        }
    }
}
