//! What a backup shows without the recovery key: which key it needs, whether it is damaged, and who has signed it.

use super::file::{SummaryFields, describe_backup, read_without_key};
use crate::command::ceremony::fingerprints::FingerprintPrefix;
use crate::command::prelude::*;
use keyraft_core::domain::{Fingerprint, GroupId};
use keyraft_custody::backup::{Header, Origin};
use keyraft_protocol::BackupKeys;

/// Who must have signed a backup.
pub(crate) enum Trusted<'a> {
    Anybody,
    Keys(&'a [FingerprintPrefix]),
    Members(GroupId, BackupKeys),
}

impl Trusted<'_> {
    /// False if nothing was compared.
    fn check(&self, origin: Option<&Origin>) -> Result<bool> {
        let (Origin { summary, signer, .. }, expected) = match (self, origin) {
            (Self::Anybody, _) => return Ok(false),
            (_, None) => return Err(unsigned()),
            (Self::Keys(keys), Some(it)) if keys.iter().any(|key| key.is_of(&it.signer)) => return Ok(true),
            (Self::Keys(_), Some(it)) => (it, "a key that --signer names".to_string()),
            (Self::Members(group, keys), Some(it)) => {
                if it.summary.group == *group
                    && keys.signers.contains(&(it.summary.member, Fingerprint::of(&it.signer)))
                {
                    return Ok(true);
                }
                (it, format!("a present member of group {group}"))
            }
        };
        let (member, group, key) = (summary.member, summary.group, Fingerprint::of(signer));
        Err(CommandError::refused(
            format!(
                "the backup is not signed by {expected}, but by the key {key}, as {member} of group {group}"
            ),
            "use it only if you have noted that fingerprint for a member that you trust",
        ))
    }
}

fn unsigned() -> CommandError {
    CommandError::refused(
        "the backup has no signature, like those of earlier releases, so only its recovery key can check it",
        "give --recovery-key and no other option. 'keyraft backup list FILE' names the key",
    )
}

/// Checks the signer. The text has lines, each after a line break.
pub(crate) fn describe_header(header: &Header, trusted: &Trusted<'_>) -> Result<CommandOutput> {
    let json = HeaderFields::new(header, trusted.check(header.origin.as_ref())?);
    let mut text = String::new();
    for (key, _) in &header.file_keys {
        let is_removed = matches!(trusted, Trusted::Members(_, keys) if !keys.recovery.contains(key));
        let remark = if is_removed { ", which the group no longer has" } else { "" };
        text += &format!("\nopens with the recovery key {}{remark}", Fingerprint::of(key));
    }
    let signed = if json.signer_checked { "signed by the trusted key" } else { "signed by the key" };
    text.extend(json.signer.iter().map(|key| format!("\n{signed} {key}")));
    if header.is_unconfirmed {
        text += "\nUNCONFIRMED: its member had no quorum, so it may lack keys and revocations from before its date";
    }
    Ok(CommandOutput::new(text, json))
}

pub(crate) fn inspect_without_key(file: &Path, lists: bool, trusted: &Trusted<'_>) -> Result<CommandOutput> {
    let header = read_without_key(file)?;
    let mut view = describe_header(&header, trusted)?;
    match &header.origin {
        Some(Origin { summary, .. }) => {
            view.text.insert_str(0, &format!("the file is undamaged: {}", describe_backup(summary)));
            view = view.with(SummaryFields::new(summary));
        }
        None if lists => view.text.insert_str(0, "the file is not signed, so it was not checked"),
        None => return Err(unsigned()),
    }
    if lists {
        view.text += "\n\nTo list its objects, add --recovery-key";
    } else if matches!(trusted, Trusted::Anybody) {
        view = view.with_warnings(&["its origin was not checked: add --ask-group or --signer".into()]);
    }
    Ok(view)
}

fields! {
    struct HeaderFields(header: &Header, is_checked: bool) {
        recovery_keys: Vec<String> = output::names(header.file_keys.iter().map(|(key, _)| Fingerprint::of(key))),
        signer: Option<String> = header.origin.as_ref().map(|origin| Fingerprint::of(&origin.signer).to_string()),
        signer_checked: bool = is_checked,
        #[serde(skip_serializing_if = "Option::is_none")] unconfirmed: Option<bool> = header.is_unconfirmed.then_some(true),
    }
}
