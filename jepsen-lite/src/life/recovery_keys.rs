//! Changes of the recovery keys. The operator has three, and keeps those that the group has removed.

use super::run::{Check, Checked, Life};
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

fn of_group(status: &GroupStatus) -> KeyNames {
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

impl Life<'_> {
    pub fn write_recovery_keys(&self) {
        for ((name, key), private) in KEYS.iter().zip(ModelToken::recovery_keys()) {
            self.write(&format!("{name}.key"), to_pem("PRIVATE KEY", &private).as_bytes());
            self.write(&format!("{name}.pem"), to_pem("PUBLIC KEY", key.public()).as_bytes());
        }
    }

    /// The option with a key of the running group, according to the last check.
    pub fn current_key_option(&self, at: usize) -> String {
        let view = self.confirmed.get(&at).or(self.confirmed.values().next());
        key_option("current-recovery-key", &view.map(|view| of_group(&view.status)).unwrap_or_default(), at)
    }

    /// Adds, replaces or removes a key, and checks the result with a backup of this number.
    pub fn change_recovery_keys(&mut self, at: usize, verb: &str, number: u32) -> Checked {
        let Some(before) = self.latest_status(at) else { return Ok(()) };
        let mut wanted = of_group(&before);
        let choose = |keys: KeyNames| keys.iter().copied().cycle().nth(number as usize);
        let (old, new) = (choose(wanted.clone()), choose(&KeyNames::from(NAMES) - &wanted));
        let mut line = format!("recovery-key {verb}");
        if let Some(old) = old.filter(|_| verb != "add") {
            line += &format!(" {}", fingerprint(old));
            wanted.remove(old);
        }
        if let Some(new) = new.filter(|_| verb != "remove") {
            line += &format!(" @{new}.pem");
            wanted.insert(new);
        }
        let Some((file, printed)) = self.begin_ceremony(at, &line) else { return Ok(()) };
        if !printed["ceremony"].is_null() && !self.finish_ceremony(at, &file, &printed)? {
            return Ok(());
        }
        let Some(after) = self.latest_status(at) else { return Ok(()) };
        if of_group(&after) != wanted || after.smk.current <= before.smk.current {
            return Check::Effects.fails(format!("{} is for {:?}", after.smk.current, of_group(&after)));
        }
        if self.back_up(at, number)? && self.backups[&number].recovery_keys != wanted {
            return Check::Effects.fails(format!("the next backup is not for {wanted:?}"));
        }
        self.count(if printed["ceremony"].is_null() {
            "recovery keys changed"
        } else {
            "recovery keys changed by a ceremony"
        });
        Ok(())
    }
}
