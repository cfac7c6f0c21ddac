//! Has the token decrypt a member's envelope keys. The code that starts a member sees them only as an opaque type.

use super::StartError;
use crate::data_dir::Identity;
use crate::envelope::EnvelopeKeys;
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_token::{SmkPresence, Token};

/// Decrypts the envelope keys, and checks that the token holds the SMKs that belong to them.
pub(super) async fn unlock(token: &Token, identity: &Identity) -> Result<EnvelopeKeys, StartError> {
    let keys = EnvelopeKeys::default();
    for row in &identity.generations {
        let generation = row.generation;
        match token.has_smk(generation, &row.self_blob).await? {
            SmkPresence::Present => {}
            SmkPresence::Absent => return Err(StartError::SmkAbsent { generation, group: identity.group }),
            SmkPresence::Foreign => return Err(StartError::SmkForeign { generation }),
        }
        let key = token.decrypt(&row.locked_envelope_key).await.map(EnvelopeKey::from_decrypted);
        let key = key.map_err(|error| StartError::of_decryption(error, StartError::Locked))?;
        let key = key.map_err(|_| {
            let path = std::path::PathBuf::from("identity");
            let source = keyraft_core::codec::CodecError::Decode("an envelope key has a wrong length".into());
            StartError::DataDir(super::DataDirError::Damaged { path, source })
        })?;
        keys.insert(generation, key);
    }
    Ok(keys)
}
