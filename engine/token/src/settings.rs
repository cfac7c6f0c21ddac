//! What only some devices need configured.

use super::dialect::DialectOverrides;

/// The settings of a token beyond its library and its PIN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenSettings {
    /// False if operations use the token objects themselves, and no second copy of a stored key stays in the token.
    pub session_copies: bool,
    /// What the probe does not decide.
    pub dialect: DialectOverrides,
}

impl Default for TokenSettings {
    fn default() -> Self {
        Self { session_copies: true, dialect: DialectOverrides::default() }
    }
}
