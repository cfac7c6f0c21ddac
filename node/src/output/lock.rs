//! The requests of ceremonies, and the state of a locked group.

use super::{CommandOutput, names, printable, to_json};
use crate::time_format::format_utc;
use keyraft::operations::status::LockFields;
use keyraft_core::domain::{CeremonyPurpose, Fingerprint, LockedSmk, Receiver};
use keyraft_protocol::{CeremonyRequest, CeremonyStatus, LockStatus};
use serde_json::Value;

/// What a member of a locked group needs after `join`, `recover` or `setup`.
pub const CEREMONY_IS_NEXT: &str =
    "The group is locked, so this member gets its keys only by a ceremony. While it runs, begin one";

/// A request, and the SMK that its answer brings. Its texts are not trusted, and all fingerprints are computed here.
pub fn ceremony_request(request: &CeremonyRequest, new: Option<&LockedSmk>) -> CommandOutput {
    let CeremonyRequest { id, group, label, purpose, receivers, .. } = request;
    let json = RequestFields::new(request, new);
    let RequestFields { recovery_keys, new_recovery_keys, expires, smks, new_smk: new, .. } = &json;
    let change = if new_recovery_keys.is_empty() { "" } else { "CHANGE THE RECOVERY KEYS, and " };
    let mut text = format!(
        "ceremony {id} of group {group} '{}'\npurpose: {change}{}\nexpires {expires}",
        plain(label),
        purpose_text(*purpose)
    );
    text.extend(recovery_keys.iter().map(|key| format!("\nrecovery key {key}")));
    text.extend(new_recovery_keys.iter().map(|key| format!("\nrecovery key afterwards {key}")));
    text.extend(smks.iter().map(|smk| format!("\nlocked SMK {smk}")));
    text.extend(new.iter().map(|smk| format!("\nnew locked SMK {smk}")));
    text += "\n\nThese transport keys get access to all locked keys:";
    text.extend(receivers.iter().map(|row| format!("\n  {}\n    {}", receiver_name(row), row.fingerprint())));

    CommandOutput::new(text, json)
}

fn key_fingerprints(keys: &[Vec<u8>]) -> Vec<String> {
    names(keys.iter().map(|key| Fingerprint::of(key)))
}

/// A receiver's id and name.
pub fn receiver_name(receiver: &Receiver) -> String {
    format!("{} ('{}')", receiver.member, plain(&receiver.name))
}

/// Enough spaces would make the rest of a name look like a line of its own.
fn plain(text: &str) -> String {
    printable(text).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn purpose_text(purpose: CeremonyPurpose) -> &'static str {
    match purpose {
        CeremonyPurpose::Deliver => "deliver the locked SMK to new tokens",
        CeremonyPurpose::Lock => "lock the group, which cannot be undone",
        CeremonyPurpose::Rotate => "rotate the locked SMK",
        CeremonyPurpose::Copy => "receive a key from another group",
    }
}

pub(crate) fn ceremony_line(
    CeremonyStatus { id, purpose, expires, receivers, is_applied }: &CeremonyStatus,
) -> String {
    let state = if *is_applied { "rewraps keys" } else { "waits for its answer" };
    format!(
        "ceremony {id} ({purpose}) for {} {state}, and expires at {}",
        names(receivers).join(", "),
        format_utc(*expires)
    )
}

/// The state of a locked group, for the commands that change it.
pub struct LockView {
    /// The ceremonies that are due.
    pub problems: Vec<String>,
    /// Why the promise does not hold, and for how many keys.
    pub notes: Vec<String>,
    pub text: String,
    /// The field `lock`.
    pub json: Value,
}

impl LockView {
    pub fn new(lock: &LockStatus) -> Self {
        let lock = LockFields::new(lock);
        let problems = lock.due.iter().map(|step| printable(step)).collect();
        Self { problems, notes: lock.notes(), text: lock_text(&lock), json: to_json(lock) }
    }
}

/// Lines, each after a line break.
pub(crate) fn lock_text(lock: &LockFields) -> String {
    let mut text = format!(
        "\nlocked SMK {}, the promise {}\nkeys: {} locked, {} locked but once unlocked, {} unlocked",
        lock.smk.as_deref().unwrap_or("not yet delivered"),
        if lock.holds { "holds, except for the files of a software token" } else { "does not hold" },
        lock.keys.locked,
        lock.keys.was_unlocked,
        lock.keys.unlocked
    );
    text.extend(lock.status.ceremony.iter().map(|ceremony| format!("\n{}", ceremony_line(ceremony))));
    text
}

fields! {
    struct RequestFields(request: &CeremonyRequest, new: Option<&LockedSmk>) {
        ceremony: String = request.id.to_string(),
        group: String = request.group.to_string(),
        label: String = request.label.clone(),
        purpose: String = request.purpose.to_string(),
        expires: String = format_utc(request.expires),
        recovery_key: String = key_fingerprints(&request.recovery.copies.recipients()).into_iter().take(1).collect(),
        recovery_keys: Vec<String> = key_fingerprints(&request.recovery.copies.recipients()),
        new_recovery_keys: Vec<String> = key_fingerprints(&request.recovery.new_keys),
        smks: Vec<String> = names(request.smks.iter().map(LockedSmk::id)),
        new_smk: Option<String> = new.map(|smk| smk.id().to_string()),
        receivers: Vec<ReceiverFields> = request.receivers.iter().map(ReceiverFields::new).collect(),
    }
    pub(crate) struct ReceiverFields(row: &Receiver) {
        member: String = row.member.to_string(),
        name: String = row.name.clone(),
        fingerprint: String = row.fingerprint().to_string(),
    }
}
