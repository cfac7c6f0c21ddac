//! The row and the fields of a virtual address.

use super::names;
use keyraft::operations::status::addresses::AddressRow;
use keyraft_core::domain::{MemberId, WithoutQuorum};
use std::collections::BTreeMap;

fn without_quorum(row: &AddressRow<'_>) -> &'static str {
    match row.address.without_quorum {
        WithoutQuorum::Release => "release",
        WithoutQuorum::Take => "take",
    }
}

pub(crate) fn address_cells(row: &AddressRow<'_>) -> Vec<String> {
    let list = |members: &[MemberId], empty: &str| {
        if members.is_empty() { empty.into() } else { names(members).join(",") }
    };
    vec![
        row.address.to_string(),
        row.address.interface.clone(),
        list(&row.holders, "none"),
        list(&row.backups, "none"),
        list(&row.address.order, "all"),
        if row.address.preempt { "yes" } else { "no" }.into(),
        without_quorum(row).into(),
    ]
}

fields! {
    pub(crate) struct AddressFields(row: &AddressRow<'_>) {
        address: String = row.address.to_string(),
        interface: String = row.address.interface.clone(),
        holders: Vec<String> = names(&row.holders),
        backups: Vec<String> = names(&row.backups),
        order: Vec<String> = names(&row.address.order),
        preempt: bool = row.address.preempt,
        without_quorum: &'static str = without_quorum(row),
        problems: BTreeMap<String, String> =
            row.problems.iter().map(|(member, why)| (member.to_string(), why.clone())).collect(),
    }
}
