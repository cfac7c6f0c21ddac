//! The operator's recovery keys. It has three, and keeps those that the group has removed.

use keyraft_core::domain::Fingerprint;
use keyraft_engine::member::{StartError, VerifiedBackup};
use keyraft_node::encoding::to_pem;
use keyraft_protocol::GroupStatus;
use keyraft_token::{ModelToken, RecoveryKey};
use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::sync::{Arc, LazyLock};

/// The names of their files. Every group is created with the first.
pub const NAMES: [&str; 3] = ["recovery", "second", "third"];

/// Some of [`NAMES`].
pub type KeyNames = BTreeSet<&'static str>;

static KEYS: LazyLock<Vec<(&str, Arc<RecoveryKey>)>> = LazyLock::new(|| {
    let keys = ModelToken::recovery_keys().map(|key| RecoveryKey::from_der(&key).expect("is valid").into());
    NAMES.into_iter().zip(keys).collect()
});

/// The private keys.
pub fn all() -> impl Iterator<Item = &'static RecoveryKey> {
    KEYS.iter().map(|(_, key)| &**key)
}

fn names(is_selected: impl Fn(&[u8]) -> bool) -> KeyNames {
    KEYS.iter().filter(|(_, key)| is_selected(key.public())).map(|(name, _)| *name).collect()
}

pub fn of_group(status: &GroupStatus) -> KeyNames {
    names(|key| status.recovery.iter().any(|(at, copy)| *at == status.smk.current && copy.recipient == key))
}

pub fn fingerprint(name: &str) -> String {
    let named = KEYS.iter().filter(|(other, _)| *other == name);
    named.map(|(_, key)| Fingerprint::of(key.public()).to_string()).collect()
}

/// The option with one of these private keys. Different machines use different ones.
pub fn key_option(option: &str, keys: &KeyNames, at: usize) -> String {
    keys.iter().cycle().nth(at).map(|name| format!("--{option} @{name}.key")).unwrap_or_default()
}

/// Opens a backup, which exactly the recovery keys of its group must be able to do.
pub fn open(path: &Path) -> Result<(VerifiedBackup, KeyNames), Box<dyn Error>> {
    let (mut opened, mut keys) = (None, KeyNames::new());
    for (name, key) in KEYS.iter() {
        match VerifiedBackup::open(std::fs::File::open(path)?, key.clone()) {
            Err(StartError::OtherRecoveryKey(_)) => continue,
            result => opened = Some(result?),
        }
        keys.insert(name);
    }
    let backup = opened.ok_or("no recovery key opens it")?;
    let expected = names(|key| backup.state().complete_recovery_keys().iter().any(|own| own == key));
    if keys == expected {
        Ok((backup, keys))
    } else {
        Err(format!("{keys:?} open it, not {expected:?}").into())
    }
}

/// The names and contents of their files.
pub fn files() -> impl Iterator<Item = (String, Vec<u8>)> {
    KEYS.iter().zip(ModelToken::recovery_keys()).flat_map(|((name, key), private)| {
        let (private, public) = (to_pem("PRIVATE KEY", &private), to_pem("PUBLIC KEY", key.public()));
        [
            (format!("{name}.key"), private.as_bytes().to_vec()),
            (format!("{name}.pem"), public.as_bytes().to_vec()),
        ]
    })
}
