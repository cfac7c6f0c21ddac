//! The keys and mechanisms that depend on some of the members, in `join`, `status` and `check`.

use super::CommandOutput;
use keyraft::operations::status::dependencies::DependencyView;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{Dependency, DependencyKind as Kind};

impl CommandOutput {
    /// Adds the notes about dependencies to the output of a command that has no others.
    #[must_use]
    pub fn with_dependencies(mut self, view: &DependencyView<'_>) -> Self {
        let notes = view.notes();
        self.text.extend(notes.iter().map(|note| format!("\nnote: {note}")));
        self.with(Notes { notes }).with(DependencyFields::new(view))
    }
}

fields! {
    pub(crate) struct DependencyRow(row: &Dependency, serving: &[MemberId]) {
        kind: Kind = row.kind,
        count: usize = row.count,
        names: Vec<String> = row.names.clone(),
        members: Vec<String> = super::names(&row.members),
        members_to_spare: Option<usize> = serving.len().checked_sub(1),
    }
    struct Notes { notes: Vec<String> }
    pub(crate) struct DependencyFields(view: &DependencyView<'_>) {
        dependencies: Vec<DependencyRow> =
            view.rows.iter().map(|(row, serving)| DependencyRow::new(row, serving)).collect(),
        importing_members: Vec<String> = super::names(view.importing),
    }
}
