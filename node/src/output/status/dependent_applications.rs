//! Warns of connected applications that would fail with their member. The group itself is well, so the first word
//! of the status and its exit code stay.

use super::super::{CommandOutput, printable};
use keyraft_protocol::{Dependence, DependentApplication};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Adds the applications to a result of [`super::status`].
pub fn add_dependent_applications(view: &mut CommandOutput, applications: &[DependentApplication]) {
    view.json["dependent_applications"] = applications.iter().map(to_json).collect();
    let certain = applications.iter().filter(|application| application.why != Dependence::OlderRelease);
    let warning = match certain.map(|application| &application.client).collect::<BTreeSet<_>>().len() {
        0 => String::new(),
        1 => "; but 1 application depends on one member".into(),
        count => format!("; but {count} applications depend on one member"),
    };
    let notes: Vec<String> = applications.iter().map(sentence).collect();
    let lines: String = notes.iter().map(|note| format!("\n  - {note}")).collect();
    view.text.insert_str(view.text.find("\n\n").unwrap_or(view.text.len()), &lines);
    view.text.insert_str(view.text.find('\n').unwrap_or(view.text.len()), &warning);
    if let Value::String(summary) = &mut view.json["summary"] {
        summary.push_str(&warning);
    }
    if let Value::Array(all) = &mut view.json["notes"] {
        all.extend(notes.into_iter().map(Value::from));
    }
}

fn name(application: &DependentApplication) -> &str {
    application.client.0.strip_prefix("client:").unwrap_or(&application.client.0)
}

fn sentence(application: &DependentApplication) -> String {
    let why = match application.why {
        Dependence::OneSocket => {
            ", because it knows only its socket: add the other sockets to its client.toml, or give it a folder from \
             'keyraft client add'"
        }
        Dependence::FixedList => {
            ", because its fixed list has no other one: add members to its client.toml, or remove fixed_members"
        }
        Dependence::OlderRelease => {
            ", unless its only address is a load balancer or a virtual address: upgrade its module, or add members to \
             its client.toml"
        }
    };
    format!("the application {} fails if {} does{why}", printable(name(application)), application.member)
}

fn to_json(application: &DependentApplication) -> Value {
    let reason = match application.why {
        Dependence::OneSocket => "one-socket",
        Dependence::FixedList => "fixed-list",
        Dependence::OlderRelease => "older-release",
    };
    json!({
        "client": name(application),
        "member": application.member.to_string(),
        "reason": reason,
        "sentence": sentence(application),
    })
}
