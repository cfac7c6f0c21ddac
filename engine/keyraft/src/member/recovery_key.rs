//! The public recovery key of a new group.

use crate::Error;
use keyraft_client::events::Event;
use keyraft_client::key_encoding::PublicKey;
use keyraft_client::text::pem_content;

/// The SubjectPublicKeyInfo in a file in PEM or DER. Refuses a key with which no backup could be restored.
pub(crate) fn parse(file: &[u8]) -> Result<Vec<u8>, Error> {
    let refuse = |why: String| {
        Error::Refused(format!(
            "MemberOptions::recovery_key: {why}. Give it an RSA public key: openssl genrsa -out recovery.key 3072; \
             openssl rsa -in recovery.key -pubout -out recovery.pem"
        ))
    };
    let spki = match PublicKey::parse(file) {
        Some(key) => key.spki().to_vec(),
        None => pem_content(file, "PUBLIC KEY").map_err(|error| refuse(error.to_string()))?.to_vec(),
    };
    keyraft_token::check_recovery_key(&spki).map_err(|error| refuse(error.to_string()))?;
    Ok(spki)
}

pub(crate) fn missing() -> Error {
    Error::Refused(
        "a new group needs MemberOptions::recovery_key for its backups: 'keyraft recovery-key create' makes one. With \
         MemberOptions::without_recovery_key, the group has no backups"
            .into(),
    )
}

pub(crate) fn warn_of_absence() {
    tracing::warn!(
        code = Event::NoRecoveryKey.code(),
        "the group was created without a recovery key, so it has no backups until 'keyraft recovery-key add': if all tokens are lost, all keys are lost too"
    );
}
