//! The recovery key, as `--recovery-key` names it: in a file, in shares, or in a token.

pub(crate) mod files; // `recovery-key create` and `recovery-key split`
mod private; // reads the private key
mod public; // reads the public key
mod uri; // a key in a token

pub(crate) use private::{PrivateKeySource, read_private};
pub(crate) use public::{read_public, read_public_as};
pub(crate) use uri::KeyInToken;
