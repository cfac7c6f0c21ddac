//! Why a file is refused. No message quotes a part of the file that could be secret.

use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::text::{EncodingError, PemError};
use keyraft_custody::FileError;
use keyraft_custody::certificate::NotACertificate;

pub(super) type Result<T, E = Problem> = std::result::Result<T, E>;

/// How much of a name from a file is shown, characters.
const NAME_SHOWN_MAX: usize = 48;

#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("the file is larger than {0} bytes, the maximum for keys and certificates")]
    TooLarge(usize),
    #[error("the file is empty")]
    Empty,
    #[error("the file has more than {0} objects")]
    TooMany(usize),
    #[error("the file has no key or certificate in a known format")]
    Unrecognized,
    #[error("the file has no key or certificate ({0})")]
    NothingToImport(String),
    /// The format, and how to convert it.
    #[error("the file has {0}, which cannot be imported")]
    Format(&'static str, &'static str),
    #[error("the file has {0}, which is not supported")]
    KeyType(String),
    #[error("the file has {0}, which keyraft's transit interface does not support")]
    TransitKey(String),
    #[error("an export does not say which kind of keys it has, nor whether they are derived")]
    UnnamedExport(KeyAlgorithm),
    #[error("the transit key has more than {0} versions, the maximum of a key ring")]
    TooManyVersions(usize),
    #[error("version {0}: {1}")]
    InVersion(u32, Box<Problem>),
    #[error("the file is protected with {0}, which is not supported")]
    Encryption(String),
    #[error("the file asks for too many iterations or too much memory to check its password")]
    TooExpensive,
    #[error("the password is wrong, or the file is damaged")]
    WrongPassword,
    #[error("the password fits only a part of the file: another part has another password, or is damaged")]
    SecondPassword,
    #[error("no password was given")]
    NoPassword,
    #[error("{0} is damaged or cut off")]
    Damaged(&'static str),
    #[error("the file is damaged: {0}")]
    TokenFile(&'static str),
    #[error("the key is invalid: {0}")]
    InvalidKey(&'static str),
    #[error("the PEM block {0} contains {1}")]
    Mislabelled(String, &'static str),
    #[error("{0} bytes that are no key or certificate follow an object")]
    TrailingBytes(usize),
    #[error("the JWK's member \"{0}\" is missing or invalid")]
    JwkMember(&'static str),
    #[error("the JWK is not valid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the file has a key or certificate in base64, but no BEGIN line of PEM before it")]
    Base64,
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error("a certificate is refused: {0}")]
    Certificate(#[from] NotACertificate),
    #[error("an object in the file is damaged: {0}")]
    Der(#[from] der::Error),
    #[error("the OpenSSH key is damaged or not supported: {0}")]
    Ssh(#[from] ssh_key::Error),
    #[error("the key is invalid: {}", .0.errors().first().and_then(|it| it.reason()).unwrap_or("it cannot be decoded"))]
    OpenSsl(#[from] openssl::error::ErrorStack),
}

impl Problem {
    /// The caller's error, with what the user can do.
    pub fn explain<E: From<FileError>>(self) -> E {
        FileError::new(&self, self.help()).into()
    }

    fn help(&self) -> String {
        let help = match self {
            Problem::Format(_, advice) => *advice,
            Problem::InVersion(_, problem) => return problem.help(),
            Problem::UnnamedExport(algorithm) => {
                return format!(
                    "import a backup instead, or check that 'bao read transit/keys/NAME' says 'derived false'. Then add \
                     --type {algorithm} for the export of encryption-key or signing-key, or --type secret:32 for that \
                     of hmac-key"
                );
            }
            Problem::TooManyVersions(_) => "rewrap the oldest ciphertexts, and trim the key first",
            Problem::TransitKey(_) => {
                "create a new key ring, and let your application decrypt its data with the old key and encrypt it \
                 with the ring"
            }
            Problem::TooLarge(_) | Problem::TooMany(_) => "check that it is the right file, or split it",
            Problem::Empty | Problem::Unrecognized | Problem::NothingToImport(_) => {
                "use a key or certificate in PEM or DER, PKCS#12, PKCS#7, an OpenSSH key, a JWK, or a key file of \
                 BIND. Decode a whole file in hexadecimal or base64 first, as 'keyraft key import' does with --encoding"
            }
            Problem::Base64 => {
                "copy it with its lines BEGIN and END, or decode it, with 'base64 -d' or 'keyraft key import --encoding base64'"
            }
            Problem::Encoding(_) => {
                "convert each part on its own, for example with 'iconv -f UTF-16LE -t UTF-8'"
            }
            Problem::KeyType(_) => "use another key: 'keyraft key create --help' lists the types",
            Problem::Encryption(_) | Problem::TooExpensive | Problem::SecondPassword => {
                "export it again with one password and the default settings, for example with 'openssl pkey -aes256'"
            }
            Problem::TokenFile(_) => {
                "stop the programs that use the token, and try again. If the file stays damaged, restore it from a \
                 backup"
            }
            Problem::WrongPassword => "use the password with which the file was written",
            _ => "copy or export the file again, and check it with the tool that wrote it, such as openssl",
        };
        help.into()
    }
}

/// A name from a file, fit for a message.
pub(super) fn shown(name: &str) -> String {
    name.escape_default().take(NAME_SHOWN_MAX).collect()
}
