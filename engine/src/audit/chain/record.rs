//! A record is one line of JSON. Its hash is the SHA-256 of that line with its line break.

use keyraft_core::domain::{ObjectId, pkcs11_names};
use keyraft_core::hash::sha256;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, AuditDetails, RetryAdvice};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;

/// The shares that are no partitions. No partition can have such a name.
pub mod share {
    /// What operators and members do to the group.
    pub const GROUP: &str = "_group";
    /// The records `key in use`.
    pub const KEYS: &str = "_keys";
    /// The requests of callers that have no right to them. It never has a signature.
    pub const OTHER: &str = "_other";
    /// The records of partitions that have no share, or that a lagging member did not know the caller to have.
    pub const OVERFLOW: &str = "_overflow";
}

/// How a request is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A change, a login or an export. One record is on disk before it is executed, and one before it is answered.
    Change,
    /// A use of a key. If its uses are recorded, it gets one record, which its answer does not wait for.
    Use,
}

/// How a request ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It is about to be executed. A later record with the same `request` has the result.
    Requested,
    #[default]
    Ok,
    /// It was refused, as it would be at every member.
    Refused,
    /// It could not be executed here or now.
    Failed,
    /// It may have been executed, or may still be.
    Unknown,
}

/// What somebody did. Never contains a PIN, the value of a key, or the data of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Its position in the chain, from 1.
    pub seq: u64,
    /// The member's wall clock, milliseconds since 1970.
    pub time_ms: u64,
    /// The member that wrote it.
    pub member: String,
    /// The caller, as its connection has proved it.
    pub who: String,
    /// What was done.
    pub action: String,
    pub outcome: Outcome,
    /// Equal in the two records of a change. Counts from the member's start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<u64>,
    /// The partition, unless it is `default`: its name, or `#N` if this member knows none with that number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<String>,
    /// The token objects that were used or changed, followed by those that were created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<ObjectId>,
    /// CKA_LABEL of the first object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The mechanism (CKM_).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mechanism: Option<String>,
    /// The member that executed the request, if it is another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub executed_by: Option<String>,
    /// Further parameters, for people to read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The return value (CKR_) and the message of an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The group's id. Release 0.2.0 wrote none of the fields from here to `prev`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The user as whom a local caller has logged in to the machine, according to the kernel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login_uid: Option<u32>,
    /// The user who has run a local command with sudo, according to that command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sudo_user: Option<String>,
    /// The fingerprint of the first object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The hash of what a token was given to sign.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_sha256: Option<String>,
    /// The hash of a signature or MAC, in the form of PKCS#11.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signature_sha256: Option<String>,
    /// Further parameters, for programs to read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub details: BTreeMap<String, String>,
    /// Whose space it takes: a partition's, or one of [`share`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<String>,
    /// The hash of the previous record of this share, which links the records that outlast their files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share_prev: Option<String>,
    /// In the first record of a file: the hash of the last record of each share before it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub share_heads: BTreeMap<String, String>,
    /// The hash of the previous record, hexadecimal. Zeros in the first.
    pub prev: String,
    /// What differs between the writes of a transaction. Each becomes a record of its own before it is queued.
    #[serde(skip)]
    pub parts: Vec<Self>,
}

impl Record {
    /// A record of an action that succeeded.
    pub fn new(action: &str) -> Self {
        Self { action: action.into(), ..Self::default() }
    }

    /// Reads a line. None if it is not a record.
    pub fn parse(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line).ok()
    }

    #[must_use]
    pub fn with_detail(mut self, detail: impl Display) -> Self {
        self.add_detail(detail);
        self
    }

    /// Sets a field of its details.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Display) -> Self {
        self.set(name, value);
        self
    }

    /// A record for each of its parts, or itself if it has none.
    pub(crate) fn split(mut self) -> impl Iterator<Item = Self> {
        let parts = std::mem::take(&mut self.parts);
        let complete = |Self { action, label, objects, detail, mut details, .. }| {
            details.extend(self.details.clone());
            let mut record = Self { action, label, objects, detail, details, ..self.clone() };
            self.detail.iter().for_each(|detail| record.add_detail(detail));
            record
        };
        let parts = Vec::from_iter(parts.into_iter().map(complete));
        parts.is_empty().then_some(self).into_iter().chain(parts)
    }

    pub(crate) fn with_all(self, details: AuditDetails) -> Self {
        details.0.into_iter().fold(self, |record, (name, value)| record.with(name, value))
    }

    pub(crate) fn set(&mut self, name: &str, value: impl Display) {
        // A scope is recorded whole, or its last entries could give access unseen.
        let max = if name == "allow" { limits::SCOPE_TEXT_MAX_BYTES } else { limits::AUDIT_TEXT_MAX_BYTES };
        let text = value.to_string();
        self.details.insert(name.into(), text[..text.floor_char_boundary(max)].into());
    }

    pub(crate) fn add_detail(&mut self, detail: impl Display) {
        let before = self.detail.take().map(|before| before + ", ").unwrap_or_default();
        self.detail = bounded(&format!("{before}{detail}"));
    }

    pub(crate) fn set_label(&mut self, label: &str) {
        self.label = bounded(label);
    }

    pub(crate) fn set_failure(&mut self, failure: &ApiError) {
        self.outcome = match failure.retry_advice() {
            _ if failure.may_have_happened() => Outcome::Unknown,
            RetryAdvice::Fail => Outcome::Refused,
            RetryAdvice::RetrySame | RetryAdvice::RetryElsewhere => Outcome::Failed,
        };
        self.error = bounded(&format!("{}: {failure}", pkcs11_names::return_value(failure.ckr())));
    }
}

/// Callers choose these texts. None for an empty one.
pub(crate) fn bounded(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text[..text.floor_char_boundary(limits::AUDIT_TEXT_MAX_BYTES)].into())
}

pub(crate) fn hash_line(line: &[u8]) -> [u8; 32] {
    sha256(line)
}

/// A hash as records have it.
pub fn sha256_hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&sha256(bytes))
}
