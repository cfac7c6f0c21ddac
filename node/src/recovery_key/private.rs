//! Reads the private recovery key, for all commands that take it.

use super::uri::KeyInToken;
use crate::exit::CommandError;
use crate::secret::{self, SecretPurpose};
use keyraft_custody::ceremony_file::{self, FileKind};
use keyraft_custody::shares::{self, Share};
use keyraft_key_file::{self as key_file, Content, KeyFile};
use keyraft_token::RecoveryKey;
use std::path::PathBuf;
use zeroize::Zeroizing;

/// All that is needed to use the private key, without a further file or question.
pub(crate) enum PrivateKeySource {
    /// From a file or from shares, in DER.
    Pkcs8(Zeroizing<Vec<u8>>),
    Token(KeyInToken),
}

/// The key of the values of `--recovery-key`.
pub(crate) fn read_private(arguments: &[PathBuf]) -> Result<RecoveryKey, CommandError> {
    PrivateKeySource::read(arguments)?.open()
}

impl PrivateKeySource {
    /// Reads the values of `--recovery-key`, and asks for a password or a PIN that is missing.
    pub fn read(arguments: &[PathBuf]) -> Result<Self, CommandError> {
        let check_alone = || match arguments {
            [_] => Ok(()),
            _ => Err(CommandError::usage(
                "it is not a share, and only shares can be repeated",
                "give one key, or only shares",
            )),
        };
        let mut all: Vec<(String, Share)> = Vec::new();
        for path in arguments {
            if let Some(mut key) = KeyInToken::parse(path)? {
                check_alone().map_err(|problem| problem.about("--recovery-key: the URI"))?;
                key.read_pin()?;
                return Ok(Self::Token(key));
            }
            let bytes = secret::read_private(path, SecretPurpose::RecoveryKey, key_file::FILE_MAX_BYTES)?;
            let named =
                |problem: CommandError| problem.about(format_args!("--recovery-key {}", path.display()));
            let shares = match FileKind::of(&bytes) {
                Some(FileKind::Share) => {
                    ceremony_file::decode_all(&bytes).map_err(|problem| named(problem.into()))?
                }
                Some(other) => return Err(named(other.mistaken_for("the recovery key").into())),
                None => {
                    return check_alone().and_then(|()| whole_key(&bytes)).map(Self::Pkcs8).map_err(named);
                }
            };
            all.extend(shares.into_iter().map(|share| (path.display().to_string(), share)));
        }
        Ok(Self::Pkcs8(shares::combine(&all)?))
    }

    /// Decodes the key, or logs in to its token.
    pub fn open(&self) -> Result<RecoveryKey, CommandError> {
        match self {
            Self::Pkcs8(key) => decode(key),
            Self::Token(key) => key.open().inspect(|key| if key.only_decrypts() {
 eprintln!("note: the recovery key's token only decrypts, so keys pass through this machine's memory");
 }),
        }
    }
}

/// The RSA key of a file in any format.
fn whole_key(file: &[u8]) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    let help = format!("set {}", secret::KEY_PASSWORD_VARIABLE);
    let mut password =
        || secret::key_file_password(None).map_err(|e| CommandError::new(e.exit, e.message, &help));
    let key = first_private_key(&key_file::read(file, &mut password)?)?;
    decode(&key).map(|_| key)
}

pub(super) fn decode(pkcs8: &[u8]) -> Result<RecoveryKey, CommandError> {
    let help =
        "use the file that 'keyraft recovery-key create' or 'openssl genrsa' created for 'keyraft init'";
    RecoveryKey::from_der(pkcs8).map_err(|why| CommandError::usage(why, help))
}

/// The first private key of a file, PKCS#8 in DER.
fn first_private_key(file: &KeyFile) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    let mut keys = file.items.iter().filter_map(|item| match &item.content {
        Content::PrivateKey { pkcs8, .. } => Some(pkcs8.0.clone()),
        _ => None,
    });
    let first = keys.next();
    if keys.next().is_some() {
        eprintln!(
            "warning: the file of the recovery key has several private keys, and only the first is used"
        );
    }
    let help = "use the private key, which was kept offline";
    first.ok_or_else(|| {
        CommandError::usage("it is the public key, or another file without a private key", help)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding;

    #[test]
    fn invalid_recovery_key_file_is_refused_with_advice() {
        let ec = rcgen::KeyPair::generate().expect("a key");
        let cases = [
            (
                encoding::to_pem("PUBLIC KEY", &rcgen::PublicKeyData::subject_public_key_info(&ec)),
                "kept offline",
            ),
            (encoding::to_pem("PRIVATE KEY", &ec.serialize_der()), "openssl genrsa"),
            (encoding::to_pem("PRIVATE KEY", &[1]), "export the file again"),
            ("x".to_string(), "PEM or DER"),
        ];
        let file = tempfile::NamedTempFile::new().expect("creates a file");
        for (pem, remedy) in cases {
            std::fs::write(&file, pem).expect("writes");
            let problem = read_private(&[file.path().into()]).expect_err("is refused");
            assert!(problem.help.contains(remedy), "{problem}");
        }
    }
}
