//! `recovery-key`.

use super::ceremony::fingerprints::FingerprintPrefix;
use super::ceremony::request::{RequestOptions, plan_ceremony, write_request};
use super::prelude::*;
use crate::files::text_file::check_creatable;
use crate::recovery_key::files::{self, KeyFiles};
use crate::recovery_key::read_public_as;
use keyraft_core::domain::{CeremonyPurpose, Fingerprint, Replication};
use keyraft_protocol::{BackupKeys, SetRecoveryKeys};

/// Create or split a recovery key, and change the recovery keys of the group
#[derive(Debug, Subcommand)]
pub enum RecoveryKeyCommand {
    /// Create a recovery key (RSA-3072): the public recovery.pem, and either recovery.key or shares. Needs no member
    Create(KeyFiles),
    /// Write new shares of a recovery key. The key and its earlier shares stay valid. Needs no member
    #[command(mut_arg("shares", |arg| arg.required(true)))]
    Split {
        /// File (mode 600) with the private key, or the files of enough shares
        #[arg(required = true)]
        key: Vec<PathBuf>,
        #[command(flatten)]
        files: KeyFiles,
    },
    /// List the fingerprints of the group's recovery keys, and of its earlier ones
    List,
    /// Give the group its first or second recovery key, with a rotation. In a locked group, begins a ceremony
    Add {
        /// File or pkcs11: URI of the public key
        new: PathBuf,
        /// The request.
        #[command(flatten, next_help_heading = IF_LOCKED)]
        request: RequestOptions,
    },
    /// Replace a recovery key, with a rotation, so that it opens nothing newer. In a locked group, begins a ceremony
    Replace {
        /// Fingerprint of the key that is replaced, or its first 32 digits
        old: FingerprintPrefix,
        /// File or pkcs11: URI of the new public key
        new: PathBuf,
        /// The request.
        #[command(flatten, next_help_heading = IF_LOCKED)]
        request: RequestOptions,
    },
    /// Remove one of two recovery keys, with a rotation. In a locked group, begins a ceremony
    Remove {
        /// Fingerprint of the key, or its first 32 digits
        old: FingerprintPrefix,
        /// The request.
        #[command(flatten, next_help_heading = IF_LOCKED)]
        request: RequestOptions,
    },
}

const IF_LOCKED: &str = "Options in a locked group";

impl Action for RecoveryKeyCommand {
    const TASK: Task = Task::SetUp(7);
    const EXAMPLES: &[&str] = &[
        "recovery-key create --out recovery/ --shares 5 --threshold 3",
        "recovery-key add recovery/recovery.pem",
        "recovery-key list",
        "recovery-key split recovery.key --out shares/ --shares 5 --threshold 3",
        "recovery-key replace 5d1f0c7a9be24e6f83a1d2c4b6e80f17 recovery/recovery.pem",
        "recovery-key remove 5d1f0c7a9be24e6f83a1d2c4b6e80f17",
    ];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Create(out) => files::create(out),
            Self::Split { key, files: out } => files::split(key, out),
            _ => self.at_member(global),
        }
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let (old, new, request) = match self {
            Self::Create(_) | Self::Split { .. } => return Err(needs_no_member()),
            Self::List => return Ok(list(&client.request(typed::backup_keys()).await?)),
            Self::Add { new, request } => (None, Some(new), request),
            Self::Replace { old, new, request } => (Some(old), Some(new), request),
            Self::Remove { old, request } => (Some(old), None, request),
        };
        let new = new.map(|path| read_public_as(path, "the recovery key")).transpose()?;
        let keys = client.request(typed::backup_keys()).await?;
        let after = keys_after(&keys.recovery, old, new)?;
        if after == keys.recovery {
            return Ok(report(&keys, "The group has this recovery key already."));
        }
        let added = after.iter().filter(|key| !keys.recovery.contains(key)).map(|key| Fingerprint::of(key));
        let warnings = Vec::from_iter(added.filter(|key| keys.former.contains(key)).map(|key| {
            format!("the recovery key {key} was removed earlier. If it may be stolen, replace it before the next backup")
        }));
        let new = SetRecoveryKeys { before: keys.recovery, after, ceremony: None };
        Ok(change(client, new, request).await?.with_warnings(&warnings))
    }
}

fn keys_after(
    before: &[Vec<u8>],
    old: Option<&FingerprintPrefix>,
    new: Option<Vec<u8>>,
) -> Result<Vec<Vec<u8>>> {
    let mut keys = before.to_vec();
    if let Some(old) = old {
        let at = keys.iter().position(|key| old.is_of(key)).ok_or_else(|| {
            let what = format!("the group has no recovery key {old}");
            CommandError::new(Exit::NotFound, what, "see 'keyraft recovery-key list'")
        })?;
        if Some(keys.remove(at)) == new {
            let help = "create another one with 'keyraft recovery-key create'";
            return Err(CommandError::refused("the new recovery key is the old one", help));
        }
    }
    let new = new.filter(|new| !keys.contains(new));
    keys.extend(new);
    let what = match keys.len() {
        0 => "this is the group's only recovery key, and without it there would be no backups",
        1..=limits::RECOVERY_KEYS_MAX => return Ok(keys),
        _ => "the group has two recovery keys already",
    };
    Err(CommandError::refused(what, "use 'keyraft recovery-key replace'"))
}

async fn change(
    client: Requests<'_>,
    mut change: SetRecoveryKeys,
    options: &RequestOptions,
) -> Result<CommandOutput> {
    let group = client.status().await?;
    if client.lock_status(&group).await?.is_some_and(|lock| lock.smk.is_some()) {
        check_creatable(&options.out)?;
        change.ceremony = Some(plan_ceremony(client, CeremonyPurpose::Rotate, options).await?);
    }
    // Each cloned key has its own copy for the old key, which therefore stays until all are rewrapped.
    if let (Replication::Cloning, [old], [new]) =
        (group.smk.replication, &change.before[..], &change.after[..])
    {
        let both = vec![old.clone(), new.clone()];
        client
            .request(typed::set_recovery_keys(SetRecoveryKeys { after: both.clone(), ..change.clone() }))
            .await?;
        wait_until_complete(client).await?;
        change.before = both;
    }
    if let Some(request) = client.request(typed::set_recovery_keys(change)).await? {
        let mut view = write_request(request, &options.out)?;
        view.text += "\nThat command asks for the fingerprints of the other recovery keys too. After the ceremony, create a backup.";
        return Ok(view);
    }
    let next = "Next, create a backup, and verify it with each private key. Earlier backups still need the keys of \
                their time.";
    Ok(report(&wait_until_complete(client).await?, next))
}

async fn wait_until_complete(client: Requests<'_>) -> Result<BackupKeys> {
    client.wait_for_recovery_keys(tokio::time::sleep).await?.ok_or_else(|| {
        let what = "the new recovery key is added, but not all keys are rewrapped for it yet";
        let help = "follow that with 'keyraft recovery-key list'. If it still lists a key that you have \
                    replaced as current, repeat this command then";
        CommandError::new(Exit::CheckFailed, what, help)
    })
}

fn report(keys: &BackupKeys, sentence: &str) -> CommandOutput {
    let mut view = list(keys);
    view.text += &format!("\n\n{sentence}");
    view
}

fn list(keys: &BackupKeys) -> CommandOutput {
    let state = |key| if keys.complete.contains(key) { "current" } else { "rewrapping" };
    let current = keys.recovery.iter().map(|key| ListedKey::new(Fingerprint::of(key), state(key)));
    let keys = Vec::from_iter(current.chain(keys.former.iter().map(|key| ListedKey::new(*key, "removed"))));
    let text = match keys.is_empty() {
        true => "the group has no recovery key: 'keyraft recovery-key add' gives it one".into(),
        false => table(
            &["RECOVERY KEY", "STATE"],
            keys.iter().map(|key| vec![key.fingerprint.clone(), key.state.into()]),
        ),
    };
    CommandOutput::new(text, Listed { keys })
}

fields! {
    struct ListedKey(key: Fingerprint, word: &'static str) {
        fingerprint: String = key.to_string(),
        state: &'static str = word,
    }
    struct Listed { keys: Vec<ListedKey> }
}
