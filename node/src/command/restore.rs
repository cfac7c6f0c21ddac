//! `force-restore`: restores the keys of a group that has lost all of its tokens from a member's
//! data directory.

use super::force_quorum::new_epoch_output;
use crate::config::Config;
use crate::encoding;
use crate::engine::{self, GroupRestore, RecoveryKey};
use crate::exit::CommandError;
use crate::key_file::{self, Content, KeyFile};
use crate::output::CommandOutput;
use crate::secret::{self, SecretPurpose};
use keyraft_core::text;
use serde_json::json;
use std::path::Path;
use zeroize::Zeroizing;

/// Reads the recovery key, and checks that it can decrypt the data directory. Changes nothing.
pub async fn examine(
    config: &Config,
    path: &Path,
    discard_others: bool,
) -> Result<GroupRestore, CommandError> {
    let key = read_recovery_key(path)?;
    let storage = engine::open_member_storage(config).await?;
    engine::examine_restore(config, key, discard_others, storage).await
}

/// Imports the keys into the configured token, and prints the next steps.
pub async fn finish(config: &Config, restore: GroupRestore) -> Result<CommandOutput, CommandError> {
    let result = engine::restore(restore, config).await?;
    for warning in &result.warnings {
        eprintln!("warning: {warning}");
    }
    let text = format!(
        "{} is now the only member of group {} (epoch {}). Start it with 'keyraft serve', which restores {} \
         objects to its token. To use the other machines again, empty their data directories and let them \
         join with new invitations ('keyraft invite')",
        result.member, result.group, result.next, result.objects
    );
    let lost: Vec<String> = result.lost.iter().map(|(id, ..)| id.to_string()).collect();
    Ok(new_epoch_output(&result, text, &json!(lost)))
}

pub(super) fn read_recovery_key(path: &Path) -> Result<RecoveryKey, CommandError> {
    private_key(&read_recovery_pem(path)?, path)
}

/// Reads the private recovery key from a file in any format, and returns it as unencrypted PEM.
pub(crate) fn read_recovery_pem(path: &Path) -> Result<Zeroizing<String>, CommandError> {
    let bytes = secret::read_private(path, SecretPurpose::RecoveryKey, key_file::FILE_MAX_BYTES)?;
    let help = format!("set {}", secret::KEY_PASSWORD_VARIABLE);
    let mut password =
        || secret::key_file_password(None).map_err(|e| CommandError::new(e.exit, e.message, &help));
    key_file::read(&bytes, &mut password).and_then(|file| first_private_key(&file)).map_err(|e| {
        CommandError::new(e.exit, format!("--recovery-key {}: {}", path.display(), e.message), e.help)
    })
}

/// The first private key of a file, in PEM.
pub(crate) fn first_private_key(file: &KeyFile) -> Result<Zeroizing<String>, CommandError> {
    let mut keys = file.items.iter().filter_map(|item| match &item.content {
        Content::PrivateKey { pkcs8, .. } => Some(Zeroizing::new(encoding::to_pem("PRIVATE KEY", &pkcs8.0))),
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

/// Decodes the result of [`read_recovery_pem`].
pub(crate) fn private_key(pem: &str, path: &Path) -> Result<RecoveryKey, CommandError> {
    let der = text::pem_content(pem.as_bytes(), "PRIVATE KEY").map_err(|e| e.to_string());
    der.and_then(|der| RecoveryKey::from_der(&der).map_err(|e| e.to_string())).map_err(|why| {
        let help = "use the file that 'openssl genrsa' created for 'keyraft init'";
        CommandError::usage(format!("--recovery-key {}: {why}", path.display()), help)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let problem = read_recovery_key(file.path()).expect_err("is refused");
            assert!(problem.help.contains(remedy), "{problem}");
        }
    }
}
