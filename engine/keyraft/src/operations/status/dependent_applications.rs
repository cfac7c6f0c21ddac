//! The connected applications that would fail with their member.

use super::printable;
use keyraft_client::protocol::{Dependence, DependentApplication};

/// The end of the first line of `status`. The single address of an older module may be that of a load balancer.
pub fn effect(applications: &[DependentApplication]) -> Option<String> {
    let first = applications.iter().find(|application| application.why != Dependence::OlderRelease)?;
    Some(format!("if {} fails, the application {} cannot use keys", first.member, printable(name(first))))
}

pub fn name(application: &DependentApplication) -> &str {
    application.client.application_name().unwrap_or(&application.client.0)
}

/// The problem and its remedy.
pub fn warning(application: &DependentApplication) -> String {
    let why = match application.why {
        Dependence::OneSocket => {
            ", because it knows only its socket: add the other sockets to its client.toml, or give it a folder from \
             'keyraft client add'"
        }
        Dependence::FixedList => {
            ", because its list has no other one: add members to its client.toml, or remove fixed_members. Without \
             that setting, its next call updates the list"
        }
        Dependence::OlderRelease => {
            ", unless its only address is a load balancer or a virtual address: upgrade its module, or add members to \
             its client.toml"
        }
    };
    format!("the application {} fails if {} does{why}", printable(name(application)), application.member)
}
