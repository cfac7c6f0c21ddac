//! The roles and the recovery of members.

use super::{CommandOutput, printable, table};
use keyraft::operations::status::{ListedMember, role, sync_state};
use keyraft_core::domain::{AutoRecovery, KeyAlgorithm};
use keyraft_core::names::quoted;
use keyraft_protocol::GroupStatus;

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

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::MlDsa;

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
