//! Adds what depends on some of the members, and vacant places, to the results of other commands than `status`.

use super::CommandOutput;
use keyraft::operations::status::{DependencyView, Vacancy};
use keyraft_core::domain::{Place, Places};

impl CommandOutput {
    /// Adds the notes about dependencies to the output of a command that has no others.
    #[must_use]
    pub fn with_dependencies(mut self, view: &DependencyView) -> Self {
        let notes = view.notes();
        self.text.extend(notes.iter().map(|note| format!("\nnote: {note}")));
        self.with(Notes { notes }).with(view)
    }

    /// Adds the vacant places that concern this result, if there are any.
    #[must_use]
    pub fn with_vacancies(mut self, places: &Places, is_shown: impl Fn(&Place) -> bool) -> Self {
        let vacancies = Vacancy::find(places, is_shown);
        if !vacancies.is_empty() {
            self.text.extend(vacancies.iter().map(|vacancy| format!("\n{}", vacancy.sentence)));
            return self.with(Vacancies { vacant_places: vacancies });
        }
        self
    }
}

fields! {
    struct Notes { notes: Vec<String> }
    struct Vacancies { vacant_places: Vec<Vacancy> }
}
