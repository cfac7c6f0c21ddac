//! The result of testing one thing that a token has to do.

use std::fmt;

use cryptoki_sys::CK_TOKEN_INFO;
use keyraft_core::domain::AttributeType;
use keyraft_core::domain::pkcs11_names::{attribute, mechanism, return_value};

/// How a step ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Ok,
    /// It does not work, or only in part, but the token can be a member without it.
    Limited,
    /// It does not work, and a member needs it.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusedCall {
    /// The PKCS#11 function.
    pub function: &'static str,
    /// Its mechanism (CKM_), if it has one.
    pub mechanism: Option<u64>,
    /// The attribute that the token refuses, if one alone is the cause.
    pub attribute: Option<AttributeType>,
    /// The CKR_ number.
    pub code: u64,
}

/// One step and its result. It contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What was tried.
    pub step: String,
    pub verdict: Verdict,
    /// What was found, or what went wrong, including the refused call.
    pub detail: String,
    /// The call that ended the step.
    pub call: Option<RefusedCall>,
    /// What helps. Empty if the step works.
    pub remedy: String,
}

impl Finding {
    pub fn ok(step: impl Into<String>, detail: impl Into<String>) -> Self {
        let (step, detail) = (step.into(), detail.into());
        Self { step, verdict: Verdict::Ok, detail, call: None, remedy: String::new() }
    }

    /// The same failure, of a step that a member can do without.
    #[must_use]
    pub fn limited(self) -> Self {
        Self { verdict: Verdict::Limited, ..self }
    }
}

impl fmt::Display for RefusedCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = [self.mechanism.map(mechanism), self.attribute.map(|refused| attribute(refused.0))];
        f.write_str(self.function)?;
        for (word, name) in ["with", "and"].into_iter().zip(names.into_iter().flatten()) {
            write!(f, " {word} {name}")?;
        }
        write!(f, " returned {}", return_value(self.code))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}': {}", self.step, self.detail)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, ". {}", self.remedy) }
    }
}

// What a token says about itself.

/// The information that a token returns about itself.
#[derive(Default)]
pub(crate) struct TokenInfo {
    pub label: String,
    pub manufacturer: String,
    pub model: String,
    pub serial: String,
    /// CKF_
    pub flags: u64,
    /// The shortest and the longest PIN.
    pub pin_bytes: (u64, u64),
    pub sessions_max: u64,
    pub free_private_bytes: u64,
}

impl From<CK_TOKEN_INFO> for TokenInfo {
    fn from(info: CK_TOKEN_INFO) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end_matches([' ', '\0']).to_string();
        Self {
            label: text(&info.label),
            manufacturer: text(&info.manufacturerID),
            model: text(&info.model),
            serial: text(&info.serialNumber),
            flags: info.flags,
            pin_bytes: (info.ulMinPinLen, info.ulMaxPinLen),
            sessions_max: info.ulMaxRwSessionCount,
            free_private_bytes: info.ulFreePrivateMemory,
        }
    }
}
