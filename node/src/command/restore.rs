//! `recover --recovery-key`: restores the keys of a group that has lost all of its tokens from a member's
//! data directory.

use super::force_quorum::new_epoch_output;
use crate::config::Config;
use crate::encoding;
use crate::engine::{self, GroupRestore, RecoveryKey};
use crate::exit::CommandError;
use crate::output::CommandOutput;
use crate::secret::{SecretPurpose, SecretSource};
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
    private_key(&SecretSource::File(path.to_path_buf()).read(SecretPurpose::RecoveryKey)?, path)
}

pub(crate) fn private_key(pem: &str, path: &Path) -> Result<RecoveryKey, CommandError> {
    let shown = path.display();
    let key_error =
        |why: &str, remedy: &str| CommandError::usage(format!("--recovery-key {shown}: {why}"), remedy);
    let (label, der) = encoding::from_pem(pem.as_bytes())
        .map(|(label, der)| (label, Zeroizing::new(der)))
        .unwrap_or_default();
    match label.as_str() {
        "PRIVATE KEY" | "RSA PRIVATE KEY" => RecoveryKey::from_der(&der).map_err(|e| {
            key_error(&e.to_string(), "use the file that 'openssl genrsa' created for 'keyraft init'")
        }),
        "ENCRYPTED PRIVATE KEY" => Err(key_error(
            "it is encrypted with a passphrase",
            "decrypt it into memory first: openssl pkey -in FILE -out /dev/shm/recovery.key; remove that file afterwards",
        )),
        "PUBLIC KEY" => Err(key_error("it is the public key", "use the private key, which was kept offline")),
        _ => Err(key_error(
            "it is not a PEM file with a private key",
            "use the private key, which was kept offline",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_recovery_key_file_is_refused_with_advice() {
        let cases = [
            (encoding::to_pem("PUBLIC KEY", &[1]), "kept offline"),
            (encoding::to_pem("ENCRYPTED PRIVATE KEY", &[1]), "openssl pkey"),
            (encoding::to_pem("PRIVATE KEY", &[1]), "openssl genrsa"),
            ("x".to_string(), "kept offline"),
        ];
        for (pem, remedy) in cases {
            let problem = private_key(&pem, Path::new("recovery.key")).expect_err("is refused");
            assert!(problem.help.contains(remedy), "{problem}");
        }
    }
}
