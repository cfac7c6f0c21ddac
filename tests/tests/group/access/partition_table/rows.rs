//! The form of the tables.

use keyraft_protocol::{ApiResult, FailureKind};

/// Each arm is `pattern => samples;`, where a sample is a value with what is expected of it. The patterns have to be
/// exhaustive, and each needs at least one sample that it matches. Returns all samples.
macro_rules! rows {
    ($type:ty: $($pattern:pat => $samples:expr;)+) => {{
        let arm_of = |value: &$type| match value { $($pattern => stringify!($pattern),)+ };
        let mut all = Vec::new();
        $(super::rows::add(&mut all, arm_of, stringify!($pattern), Vec::from_iter($samples));)+
        all
    }};
}
pub(super) use rows;

pub fn add<T, E>(all: &mut Vec<(T, E)>, arm_of: fn(&T) -> &'static str, arm: &str, samples: Vec<(T, E)>) {
    assert!(arm.contains("::") && !arm.contains('|'), "'{arm}' has to name one variant");
    assert!(
        !samples.is_empty() && samples.iter().all(|(sample, _)| arm_of(sample) == arm),
        "samples of {arm}"
    );
    all.extend(samples);
}

/// The samples of a type within a request.
pub fn within<T, U, E>(rows: Vec<(T, E)>, wrap: impl Fn(T) -> U) -> Vec<(U, E)> {
    rows.into_iter().map(|(sample, expected)| (wrap(sample), expected)).collect()
}

/// A cell of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    Yes,
    Forbidden,
    Code(u64),
    /// It is permitted, and fails because of its arguments, which were chosen to leave the group as it is.
    Invalid,
}

impl Expected {
    pub fn is_met_by<T>(self, result: &ApiResult<T>) -> bool {
        use FailureKind::{BadRequest, Forbidden, NotFound, Pkcs11, Refused};
        let kind = result.as_ref().err().map(|failure| &failure.kind);
        match self {
            Self::Yes => kind.is_none(),
            Self::Forbidden => kind == Some(&Forbidden),
            Self::Code(code) => kind == Some(&Pkcs11 { code }),
            Self::Invalid => matches!(kind, Some(BadRequest | NotFound | Refused)),
        }
    }
}
