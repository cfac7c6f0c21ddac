//! Command line for keys.

use super::{KeyCsr, MemberName, label};
use crate::encoding::Encoding;
use crate::exit::CommandError;
use clap::builder::{PathBufValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use keyraft_client::objects::NamedMechanism;
use keyraft_core::domain::{ApplicationName, KeyAlgorithm, Name};
use keyraft_core::limits;
use std::path::{Path, PathBuf};

/// A command for the keys of one partition.
#[derive(Debug, Args)]
pub struct KeyCommand {
    /// The partition of the keys. Without it, 'default'
    #[arg(long, global = true, value_name = "NAME")]
    pub partition: Option<Name>,
    /// The command.
    #[command(subcommand)]
    pub action: Key,
}

/// Commands for keys.
#[derive(Debug, Subcommand)]
pub enum Key {
    /// Create a key on every token
    Create(KeyCreate),
    /// Import the keys and certificates of a file, completely or not at all
    Import(KeyImport),
    /// Take the keys and certificates that this member's token already holds into the group. The originals are
    /// not changed. Keys that cannot leave the token become usable in the member's own slot
    Adopt {
        /// Only objects with this label
        #[arg(long)]
        label: Option<String>,
    },
    /// List keys
    List {
        /// Only keys with this label
        #[arg(long)]
        label: Option<String>,
        /// Maximum number of keys
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
        limit: u32,
        /// List the deleted keys that can be restored
        #[arg(long)]
        deleted: bool,
    },
    /// Show a key with its attributes
    Show {
        /// Object id, or a label that is unique
        key: String,
        /// Print the public key or the certificate in PEM format
        #[arg(long)]
        pem: bool,
    },
    /// Delete a key. A label selects a pair and the certificate imported with it, an id only one object
    Delete(KeyDelete),
    /// Bring back a deleted key that its partition still keeps. It gets a new object id
    Restore {
        /// Former object ids, or labels that are unique, as 'keyraft key list --deleted' shows them
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        /// Even if another key has its label
        #[arg(long)]
        allow_duplicate: bool,
    },
    /// Drop deleted keys, so that they cannot be restored
    Purge(KeyPurge),
    /// Lock keys of a locked group. They can never derive or be extracted again, except from an older backup
    Lock(KeysToLock),
    /// Refuse all changes and deletions of a key
    Protect {
        /// Object id, or a label, which selects a pair with its certificates
        key: String,
    },
    /// Allow changes and deletions of a key again
    Unprotect {
        /// Object id, or a label, which selects a pair with its certificates
        key: String,
    },
    /// Move a key to another partition. It keeps its object id and its protection
    Move {
        /// Object id, or a label, which selects a pair with its certificates
        key: String,
        /// Its new partition
        #[arg(long, value_name = "PARTITION")]
        to: Name,
        /// Even if another key there has its label
        #[arg(long)]
        allow_duplicate: bool,
    },
    /// Copy a key to another group that has a cloning domain in common with this one
    Copy {
        /// Object id, or a label that is unique. A label selects a pair with its certificates
        key: String,
        /// The folder that 'keyraft operator add' wrote in the other group
        #[arg(long, value_name = "FOLDER")]
        to: PathBuf,
        /// The partition in the other group. By default the one with the same name
        #[arg(long, value_name = "NAME")]
        to_partition: Option<Name>,
        /// For a locked key: write the request for 'keyraft ceremony answer' to this file
        #[arg(long, value_name = "REQUEST")]
        out: Option<PathBuf>,
    },
    /// Let one client, and no other, fetch a key that was registered by KMIP
    Release {
        /// Object id, or a label that is unique
        key: String,
        /// The client, as 'keyraft client list' shows it
        #[arg(long, value_name = "CLIENT")]
        to: ApplicationName,
    },
    /// Create a certificate signing request (CSR) in PEM format
    Csr(KeyCsr),
    /// Sign
    Sign(KeySign),
    /// Verify a signature
    Verify(KeyVerify),
    /// Encrypt
    Encrypt(KeyCipher),
    /// Decrypt
    Decrypt(KeyCipher),
    /// Create a secret and its ciphertext with an ML-KEM public key
    Encapsulate(KeyEncapsulate),
    /// Recover the secret of a ciphertext with an ML-KEM private key. A wrong ciphertext results in another
    /// secret, not in an error
    Decapsulate(KeyDecapsulate),
}

/// Options of `key delete`.
#[derive(Debug, Args)]
pub struct KeyDelete {
    /// Object id, or a label that is unique. The prefix id: or label: says which
    pub key: String,
    /// Also the pair's certificates with this label that were stored separately
    #[arg(long)]
    pub with_certificates: bool,
    /// Only show what would be deleted
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
    /// Even if the key is protected, or has CKA_DESTROYABLE=false
    #[arg(long)]
    pub force: bool,
}

/// Options of `key purge`.
#[derive(Debug, Args)]
pub struct KeyPurge {
    /// Former object ids, or labels that are unique, as 'keyraft key list --deleted' shows them
    #[arg(required_unless_present = "all", value_name = "KEY")]
    pub keys: Vec<String>,
    /// All deleted keys of the partition
    #[arg(long, conflicts_with = "keys")]
    pub all: bool,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
}

/// Options of `key lock`.
#[derive(Debug, Args)]
pub struct KeysToLock {
    /// Object ids, or labels that are unique
    #[arg(required_unless_present = "all", value_name = "KEY")]
    pub keys: Vec<String>,
    /// All keys of the partition that can be locked, except extractable ones and those that only derive
    #[arg(long, conflicts_with = "keys")]
    pub all: bool,
    /// Only show what would be locked
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
}

/// Attributes of a new key.
#[derive(Debug, Args)]
pub struct KeyTraits {
    /// Label of the object
    #[arg(long, value_parser = label)]
    pub label: Option<String>,
    /// CKA_ID of the object
    #[arg(long, value_name = "HEX", value_parser = bytes)]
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

/// Options of `key create`.
#[derive(Debug, Args)]
pub struct KeyCreate {
    /// Key type: aes:128, aes:192, aes:256, secret:N (bytes), hmac-HASH or hmac-HASH:N (such as hmac-sha256),
    /// rsa:2048, rsa:3072, rsa:4096, rsa:N (up to 8192), ec:p256, ec:p384, ec:p521, ec:secp256k1,
    /// ec:brainpoolP256r1, ec:brainpoolP384r1, ec:brainpoolP512r1, ed25519, ed448, x25519, x448, ml-dsa:44,
    /// ml-dsa:65, ml-dsa:87, ml-kem:512, ml-kem:768, ml-kem:1024, or
    /// slh-dsa:HASH-SIZE with sha2 or shake, and 128s, 128f, 192s, 192f, 256s or 256f (s: smaller signatures, f:
    /// faster). Also rsa:1024 if the group's option weak_keys is allow
    #[arg(value_name = "KIND")]
    pub algorithm: KeyAlgorithm,
    /// Its attributes.
    #[command(flatten)]
    pub traits: KeyTraits,
}

/// Options of `key import`.
#[derive(Debug, Args)]
pub struct KeyImport {
    /// The file, or - for standard input: PKCS#8, PKCS#1, SEC1, PKCS#12, OpenSSH, JWK, public keys, certificates
    /// or PKCS#7, at most 1 MiB. A type may come before it, as with --type
    #[arg(value_name = "FILE|TYPE", value_parser = PathBufValueParser::new().try_map(file_or_kind), required_unless_present_any = ["input", "kind"])]
    first: Option<FileOrKind>,
    /// The file, after a type. Standard input by default
    file: Option<PathBuf>,
    /// What the file must contain: a key type as for create, certificate, or data. Only data and the bare bytes
    /// of a secret need it
    #[arg(long = "type", value_name = "TYPE", value_parser = import_kind)]
    kind: Option<ImportKind>,
    /// File with the password of an encrypted key. By default $KEYRAFT_KEY_PASSWORD, or else the terminal is asked
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// The file must contain a public key, and no private key is imported
    #[arg(long)]
    pub public: bool,
    /// Its attributes.
    #[command(flatten)]
    pub traits: KeyTraits,
    /// The same as FILE
    #[arg(long = "in", value_name = "FILE", conflicts_with = "file")]
    input: Option<PathBuf>,
    /// Encoding of the value, unless it is PEM. By default raw, but a secret that looks like hexadecimal or
    /// base64 text is then refused
    #[arg(long, value_enum)]
    pub encoding: Option<Encoding>,
}

impl KeyImport {
    /// The named type and the file, wherever they were given.
    pub fn kind_and_file(&self) -> Result<(Option<ImportKind>, Option<&Path>), CommandError> {
        match (&self.first, self.kind, self.file.as_deref().or(self.input.as_deref())) {
            (None, kind, file) => Ok((kind, file)),
            (Some(FileOrKind::Kind(kind)), None, file) => Ok((Some(*kind), file)),
            (Some(FileOrKind::File(file)), kind, None) => Ok((kind, Some(file))),
            _ => Err(CommandError::usage(
                "this names two files, or two types",
                "import one file after the other, or together with 'cat A B | keyraft key import -'",
            )),
        }
    }

    /// True for `key import TYPE [--in FILE]`, which scripts of earlier releases use. It chooses no label.
    pub fn has_first_form(&self) -> bool {
        matches!(self.first, Some(FileOrKind::Kind(_))) && self.file.is_none()
    }
}

#[derive(Clone, Debug)]
enum FileOrKind {
    File(PathBuf),
    Kind(ImportKind),
}

/// The type of an imported object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportKind {
    /// A key.
    Key(KeyAlgorithm),
    /// A certificate.
    Certificate,
    /// A data object.
    Data,
}

/// Input and output files.
#[derive(Debug, Args)]
pub struct Streams {
    /// File with the data. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// File for the result. Standard output by default
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
}

/// The name of a mechanism. Help and errors list all of them.
fn mechanism() -> impl TypedValueParser<Value = NamedMechanism> {
    let names = NamedMechanism::ALL.iter().map(|mechanism| mechanism.name());
    PossibleValuesParser::new(names).try_map(|name| name.parse::<NamedMechanism>())
}

/// The key and the mechanism of an operation.
#[derive(Debug, Args)]
pub struct KeyUse {
    /// Object id, or a label that is unique
    pub key: String,
    /// Mechanism. By default ecdsa-sha256, -384 or -512 depending on the curve, eddsa, rsa-pkcs-sha256,
    /// ml-dsa, slh-dsa, hmac-sha256 or an HMAC key's own hash, aes-gcm or rsa-oaep
    #[arg(long, value_parser = mechanism())]
    pub mechanism: Option<NamedMechanism>,
    /// Execute the operation on this member only (name or id)
    #[arg(long, value_name = "MEMBER")]
    pub at: Option<MemberName>,
}

/// The format of an ECDSA signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// DER, as most programs expect it
    Der,
    /// r || s, as in PKCS#11
    Raw,
}

/// Options of `key sign`.
#[derive(Debug, Args)]
pub struct KeySign {
    /// The key and the mechanism.
    #[command(flatten)]
    pub with: KeyUse,
    /// The data.
    #[command(flatten)]
    pub streams: Streams,
    /// Format of an ECDSA signature
    #[arg(long, value_enum, default_value = "der")]
    pub format: Format,
    /// Context of an ML-DSA or SLH-DSA signature, at most 255 bytes. The signature is valid only with the same one
    #[arg(long, value_name = "TEXT")]
    pub context: Option<String>,
    /// Encoding of the signature. By default raw, as openssl reads it, and base64 on a terminal
    #[arg(long, value_enum)]
    pub encoding: Option<Encoding>,
}

/// Options of `key verify`.
#[derive(Debug, Args)]
pub struct KeyVerify {
    /// The key and the mechanism.
    #[command(flatten)]
    pub with: KeyUse,
    /// File with the data. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// File with the signature
    #[arg(long, value_name = "FILE")]
    pub signature: PathBuf,
    /// Format of an ECDSA signature
    #[arg(long, value_enum, default_value = "der")]
    pub format: Format,
    /// Context of an ML-DSA or SLH-DSA signature, at most 255 bytes. It must be the one that was signed
    #[arg(long, value_name = "TEXT")]
    pub context: Option<String>,
    /// Encoding of the signature. By default raw, as openssl writes it
    #[arg(long, value_enum)]
    pub encoding: Option<Encoding>,
}

/// Options of `key encrypt` and `key decrypt`.
#[derive(Debug, Args)]
pub struct KeyCipher {
    /// The key and the mechanism.
    #[command(flatten)]
    pub with: KeyUse,
    /// The data.
    #[command(flatten)]
    pub streams: Streams,
    /// Additional data that AES-GCM authenticates
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub aad: String,
    /// Encoding of the ciphertext, which starts with the nonce or IV for AES
    #[arg(long, value_enum, default_value = "base64")]
    pub encoding: Encoding,
}

/// The key and the secret of `key encapsulate` and `key decapsulate`.
#[derive(Debug, Args)]
pub struct KeyKem {
    /// Object id, or a label that is unique
    pub key: String,
    /// File for the secret, which only its owner can read. Standard output by default
    #[arg(long, value_name = "FILE")]
    pub secret: Option<PathBuf>,
    /// Encoding of the ciphertext and the secret. By default raw, as in openssl, and base64 on a terminal
    #[arg(long, value_enum)]
    pub encoding: Option<Encoding>,
    /// Execute the operation on this member only (name or id)
    #[arg(long, value_name = "MEMBER")]
    pub at: Option<MemberName>,
}

/// Options of `key encapsulate`.
#[derive(Debug, Args)]
pub struct KeyEncapsulate {
    /// File for the ciphertext. Standard output by default, if the secret goes to a file
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// The key and the secret.
    #[command(flatten)]
    pub with: KeyKem,
}

/// Options of `key decapsulate`.
#[derive(Debug, Args)]
pub struct KeyDecapsulate {
    /// File with the ciphertext. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// The key and the secret.
    #[command(flatten)]
    pub with: KeyKem,
}

/// Bytes in hexadecimal notation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bytes(pub Vec<u8>);

fn bytes(text: &str) -> Result<Bytes, String> {
    let bytes = data_encoding::HEXLOWER_PERMISSIVE
        .decode(text.as_bytes())
        .map_err(|e| format!("this is not hexadecimal ({e}): use a value like 0a1b2c"))?;
    if bytes.is_empty() || bytes.len() > limits::TEXT_MAX_BYTES {
        return Err(format!("use 1 to {} bytes", limits::TEXT_MAX_BYTES));
    }
    Ok(Bytes(bytes))
}

fn import_kind(text: &str) -> Result<ImportKind, String> {
    match text {
        "certificate" => Ok(ImportKind::Certificate),
        "data" => Ok(ImportKind::Data),
        key => key.parse().map(ImportKind::Key).map_err(|e| format!("{e}, or certificate, or data")),
    }
}

/// A word that is neither a type nor looks like a file is probably a misspelt type.
fn file_or_kind(path: PathBuf) -> Result<FileOrKind, String> {
    let text = path.to_string_lossy();
    match import_kind(&text) {
        Ok(kind) => Ok(FileOrKind::Kind(kind)),
        Err(_) if text == "-" || text.contains(['.', '/']) || path.exists() => Ok(FileOrKind::File(path)),
        Err(problem) => Err(format!("there is no such file, and {problem}")),
    }
}
