//! Kinds of tokens, and their settings.

mod fips; // members in FIPS mode
pub(crate) mod key_adoption; // keys that a token already holds
pub(crate) mod mixed; // different tokens in one group
mod on_demand; // small tokens
mod pin_key; // a PIN that a device seals
mod restricted_tokens;
mod token_settings; // timeouts, sessions and the slot of a token
mod weaker_tokens; // tokens that cannot hold existing keys
