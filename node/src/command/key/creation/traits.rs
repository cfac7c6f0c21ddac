//! The attributes that `key create` and `key import` give a key.

use crate::command::prelude::*;

/// Attributes of a new key.
#[derive(Debug, Args)]
pub struct KeyTraits {
    /// Label of the object
    #[arg(long, value_parser = values::label)]
    pub label: Option<String>,
    /// CKA_ID of the object
    #[arg(long, value_name = "HEX", value_parser = parse_id)]
    pub id: Option<Bytes>,
    /// Set CKA_EXTRACTABLE=true: applications may wrap (export) the key
    #[arg(long)]
    pub extractable: bool,
    /// Set CKA_SENSITIVE=false: the value can be read, if the key is also extractable
    #[arg(long)]
    pub no_sensitive: bool,
    /// Set CKA_MODIFIABLE=false: the attributes cannot be changed later
    #[arg(long)]
    pub no_modifiable: bool,
    /// Refuse all changes and deletions, until 'keyraft key unprotect'
    #[arg(long)]
    pub protect: bool,
    /// Permit only these operations. By default all that the key type supports
    #[arg(long, value_name = "USE,...", value_delimiter = ',')]
    pub only: Vec<Usage>,
    /// Succeed without a change if the key exists. Refuse if another one has its label or id
    #[arg(long, conflicts_with = "unique")]
    pub if_absent: bool,
    /// Refuse if the label or the id is in use
    #[arg(long)]
    pub unique: bool,
    /// Create the key even if another key has the same label
    #[arg(long, conflicts_with_all = ["if_absent", "unique"])]
    pub allow_duplicate: bool,
}

/// An operation that a key permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Usage {
    /// Sign (and verify with the public key)
    Sign,
    /// Verify
    Verify,
    /// Encrypt
    Encrypt,
    /// Decrypt
    Decrypt,
    /// Wrap other keys
    Wrap,
    /// Unwrap other keys
    Unwrap,
    /// Derive other keys
    Derive,
    /// Encapsulate secrets
    Encapsulate,
    /// Decapsulate secrets (and encapsulate them with the public key)
    Decapsulate,
}

/// Bytes in hexadecimal notation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bytes(pub Vec<u8>);

pub(crate) fn parse_id(text: &str) -> Result<Bytes, String> {
    let bytes = data_encoding::HEXLOWER_PERMISSIVE
        .decode(text.as_bytes())
        .map_err(|e| format!("this is not hexadecimal ({e}): use a value like 0a1b2c"))?;
    if bytes.is_empty() || bytes.len() > limits::TEXT_MAX_BYTES {
        return Err(format!("use 1 to {} bytes", limits::TEXT_MAX_BYTES));
    }
    Ok(Bytes(bytes))
}
