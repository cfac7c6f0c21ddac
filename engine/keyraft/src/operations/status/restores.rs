//! What the status says after a restore, and about suspended operators. Pure.

use super::finding::{Cause, Finding};
use super::printable;
use super::risks::Risks;
use keyraft_client::domain::listed;
use keyraft_client::limits::SUSPENDED_NAMED_MAX;
use keyraft_client::protocol::{GroupStatus, OtherEpoch};

/// The former members that still run. The claim of a later epoch is only a note, because any stranger can make it.
pub(super) fn problems(status: &GroupStatus) -> impl Iterator<Item = Finding> {
    status.other_epochs.iter().filter_map(|other| match other {
        OtherEpoch::Former(address) => {
            Some(Cause::FormerMember(address.clone()).finding(None, printable(&other.to_string())))
        }
        OtherEpoch::Later(_) => None,
    })
}

pub(super) fn notes(status: &GroupStatus, risks: &Risks) -> Vec<String> {
    let later = status.other_epochs.iter().filter(|other| matches!(other, OtherEpoch::Later(_)));
    let rules = risks.approval_rules.suspended.iter().map(|(scope, rule)| {
        format!(
            "the restore has suspended the approval rule of {scope} ({rule}), so one operator can do \
             everything: run 'keyraft approval set' or 'keyraft approval reset'"
        )
    });
    let operators = status.suspended_operators.iter().map(|name| {
        format!(
            "the operator '{name}' is suspended: run 'keyraft operator remove {name}', or 'keyraft operator resume \
             {name}' once only its owner has its key"
        )
    });
    let later = later.map(|other| printable(&other.to_string()));
    later.chain(suspended_clients(status)).chain(operators).chain(rules).collect()
}

fn suspended_clients(status: &GroupStatus) -> Option<String> {
    let all = &status.suspended_clients;
    let names = all.iter().take(SUSPENDED_NAMED_MAX).map(|who| who.application_name().unwrap_or(&who.0));
    let more = if all.len() > SUSPENDED_NAMED_MAX { " and more" } else { "" };
    (!all.is_empty()).then(|| {
        format!(
            "the restore has suspended these clients: {}{more}. Repeat the removals, revocations and changes of PINs \
             that came after the backup. Then run 'keyraft client resume NAME', or 'keyraft client resume --all'",
            printable(&listed(names))
        )
    })
}

/// What the first line adds, so that it is not read as all being well.
pub(super) fn summary_suffix(status: &GroupStatus) -> String {
    let clients = match status.suspended_clients.len() {
        0 => String::new(),
        1 => "; 1 client is SUSPENDED since the restore".into(),
        count => format!("; {count} clients are SUSPENDED since the restore"),
    };
    let conflict =
        if status.other_epochs.is_empty() { "" } else { "; CONFLICT: the group runs twice since a restore" };
    clients + conflict
}
