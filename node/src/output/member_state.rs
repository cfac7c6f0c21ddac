//! The roles and the recovery of members, and the generations of their SMK.

use keyraft::operations::status::{ListedMember, SmkFields, role, sync_state};
use keyraft_core::domain::{AutoRecovery, KeyAlgorithm, Replication};
use keyraft_core::names::quoted;
use keyraft_protocol::{GenerationStatus, GroupStatus, SmkStatus};

use super::{CommandOutput, printable, table};
use crate::time_format::format_utc;

/// The recovery mode in one line.
pub fn recovery_text(recovery: &AutoRecovery) -> String {
    match recovery.retries {
        0 => "manual: a member that has left the in-sync set rejoins only after 'keyraft member readmit'"
            .into(),
        -1 => format!("automatic, without limit, every {} s", recovery.interval_seconds),
        retries => format!(
            "automatic, up to {retries} attempts, one every {} s; then an operator must run 'keyraft member \
             readmit'",
            recovery.interval_seconds
        ),
    }
}

/// `member list`.
pub fn members(status: &GroupStatus) -> CommandOutput {
    let roles = status.members.iter().map(|m| {
        vec![
            m.member.to_string(),
            quoted(&m.name).into(),
            printable(&m.address),
            role(status, m).into(),
            m.serving_role.to_string(),
            printable(&sync_state(m)),
        ]
    });
    let tokens = status.members.iter().map(|m| {
        let cannot: Vec<KeyAlgorithm> = m.cannot.iter().map(|(kind, _)| *kind).collect();
        vec![
            m.member.to_string(),
            m.priority.to_string(),
            m.weight.to_string(),
            m.reached.map(|i| i.to_string()).unwrap_or_default(),
            printable(&m.token),
            key_type_names(&cannot),
        ]
    });
    let json = status.members.iter().map(|m| ListedMember::new(status, m));
    let roles = table(&["MEMBER", "NAME", "ADDRESS", "ROLE", "MODE", "SYNC"], roles);
    let tokens = table(&["MEMBER", "PRIORITY", "WEIGHT", "LOG INDEX", "TOKEN", "UNSUPPORTED KEYS"], tokens);
    CommandOutput::new(format!("{roles}\n\n{tokens}"), Vec::from_iter(json))
}

/// The names of key types. All parameter sets of a post-quantum type are named as one, such as `ml-dsa`.
fn key_type_names(kinds: &[KeyAlgorithm]) -> String {
    let name = |kind: &KeyAlgorithm| {
        let mut sets = KeyAlgorithm::post_quantum().filter(|set| set.key_type() == kind.key_type());
        let has_all_sets = kind.is_post_quantum() && sets.all(|set| kinds.contains(&set));
        let name = kind.to_string();
        match name.split_once(':') {
            Some((family, _)) if has_all_sets => family.to_string(),
            _ => name,
        }
    };
    let mut names: Vec<String> = kinds.iter().map(name).collect();
    names.dedup();
    names.join(" ")
}

// `smk show`, and the line about the SMK in `status`.

/// `smk show`.
pub fn smk(status: &SmkStatus) -> CommandOutput {
    let rows = status.generations.iter().map(|row| {
        vec![row.generation.to_string(), row.objects.to_string(), holders(row).join(" "), state(status, row)]
    });
    let text =
        format!("{}\n\n{}", smk_summary(status), table(&["GENERATION", "OBJECTS", "MEMBERS", "STATE"], rows));

    let json = SmkFields::new(status);
    CommandOutput::new(text, json)
}

/// The current generation, and the dates of the last and the next rotation.
pub(crate) fn smk_summary(status: &SmkStatus) -> String {
    let progress = if status.is_rotating() { " (rotation in progress)" } else { "" };
    let last = status.last.map_or("never".into(), |(at, reason)| format!("{} ({reason})", format_utc(at)));
    let next = status.next.map_or("not scheduled".into(), format_utc);
    let name = match status.replication {
        Replication::Smk => "SMK",
        Replication::Cloning => "cloning without an SMK, generation",
    };
    format!("{name} {}{progress}, last rotation {last}, next {next}", status.current)
}

fn holders(row: &GenerationStatus) -> Vec<String> {
    row.members.iter().map(ToString::to_string).collect()
}

fn state(status: &SmkStatus, row: &GenerationStatus) -> String {
    match row.generation == status.current {
        true if status.exposed => "known to a removed member: changes wait for the next one".into(),
        true => "current".into(),
        false if row.objects > 0 => "its objects are being rewrapped".into(),
        false if row.members.is_empty() => "being retired".into(),
        false => {
            format!("waits for {} to import {}, or to be removed", holders(row).join(", "), status.current)
        }
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::MlDsa;

    use super::*;

    #[test]
    fn recovery_mode_is_described_in_words() {
        let text = |retries| recovery_text(&AutoRecovery { retries, interval_seconds: 60 });
        assert!(text(0).starts_with("manual"));
        assert_eq!(text(-1), "automatic, without limit, every 60 s");
        assert!(text(3).starts_with("automatic, up to 3 attempts, one every 60 s"));
    }

    #[test]
    fn unsupported_key_types_are_named_by_family() {
        let mut kinds = vec![KeyAlgorithm::Aes { bits: 192 }];
        kinds.extend(KeyAlgorithm::post_quantum());
        assert_eq!(key_type_names(&kinds), "aes:192 ml-dsa ml-kem slh-dsa");
        kinds.retain(|kind| *kind != KeyAlgorithm::MlDsa(MlDsa::MlDsa65));
        assert_eq!(key_type_names(&kinds), "aes:192 ml-dsa:44 ml-dsa:87 ml-kem slh-dsa");
    }
}
