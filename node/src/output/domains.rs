//! `domain list`, and the warnings about cloning domains in other commands.

use super::{CommandOutput, printable, table};
use crate::encoding::hex;
use keyraft_core::domain::DomainId;
use keyraft_engine::admission::DomainTable;
use keyraft_protocol::{GroupStatus, MemberStatus};
use serde_json::{Value, json};

/// `domain list`.
pub fn domains(status: &GroupStatus) -> CommandOutput {
    let cells = |row: &MemberStatus| {
        let mut domains = row.domains.iter().map(|domain| printable(&domain.to_string()));
        let configured = domains.next().unwrap_or_default();
        vec![row.member.to_string(), printable(&row.name), configured, domains.collect::<Vec<_>>().join(", ")]
    };
    let domain = |domain: &DomainId| json!({"name": domain.name, "check": hex(&domain.check)});
    let members = status.members.iter().map(|row| {
        json!({"member": row.member.to_string(), "domains": row.domains.iter().map(domain).collect::<Value>()})
    });
    let text = table(&["MEMBER", "NAME", "CONFIGURED", "ADDED"], status.members.iter().map(cells));
    CommandOutput { text, json: json!({"members": members.collect::<Value>()}) }
        .with_warnings(&domain_warnings(status))
}

/// Warnings about the overlap of the members' domains. Empty for a caller that may not see the domains.
pub fn domain_warnings(status: &GroupStatus) -> Vec<String> {
    let visible = status.members.iter().filter(|row| !row.domains.is_empty());
    DomainTable(visible.map(|row| (row.member, row.domains.clone())).collect()).warnings()
}
