//! A record is one line of JSON. Its hash is the SHA-256 of that line with its line break.

use keyraft_core::domain::{ObjectId, pkcs11_names};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, RetryAdvice};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt::Display;

/// How a request is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A change, a login or an export. One record is on disk before it is executed, and one before it is answered.
    Change,
    /// A use of a key. With the option `audit_uses`, it gets one record, which its answer does not wait for.
    Use,
}

/// How a request ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It is about to be executed. A later record with the same `request` has the result.
    Requested,
    /// It succeeded.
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
    /// How it ended.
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
    /// The hash of the previous record, hexadecimal. Zeros in the first.
    pub prev: String,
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

    /// Adds to its detail.
    #[must_use]
    pub fn with_detail(mut self, detail: impl Display) -> Self {
        self.add_detail(detail);
        self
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
fn bounded(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text[..text.floor_char_boundary(limits::AUDIT_TEXT_MAX_BYTES)].into())
}

pub(super) fn hash_line(line: &[u8]) -> [u8; 32] {
    Sha256::digest(line).into()
}
