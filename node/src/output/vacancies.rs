//! The vacant places of former members.

use super::CommandOutput;
use keyraft::operations::status::vacancies::Vacancy;
use keyraft_core::domain::{Name, Place, Places};

#[derive(serde::Serialize)]
#[serde(untagged)]
pub(super) enum PlaceFields {
    Server { host_config: Name, cluster: Option<Name>, position: usize },
    Order { address: String, position: usize },
    Weight { weight: u32 },
}

fn place_fields(place: &Place) -> PlaceFields {
    match place.clone() {
        Place::Server { host_config, cluster, position } => {
            PlaceFields::Server { host_config, cluster, position }
        }
        Place::Order { ip, position } => PlaceFields::Order { address: ip.to_string(), position },
        Place::Weight(weight) => PlaceFields::Weight { weight },
    }
}

impl CommandOutput {
    /// Adds the vacant places that concern this result, if there are any.
    #[must_use]
    pub fn with_vacancies(mut self, places: &Places, is_shown: impl Fn(&Place) -> bool) -> Self {
        let vacancies = Vacancy::find(places, is_shown);
        if !vacancies.is_empty() {
            self.text.extend(vacancies.iter().map(|vacancy| format!("\n{}", vacancy.sentence())));
            return self.with(Vacancies::new(&vacancies));
        }
        self
    }
}

fields! {
    pub(super) struct VacancyFields(it: &Vacancy<'_>) {
        member: String = it.member.to_string(),
        name: String = it.name.into(),
        places: Vec<PlaceFields> = it.places.iter().map(place_fields).collect(),
    }
    pub(super) struct Vacancies(all: &[Vacancy<'_>]) {
        vacant_places: Vec<VacancyFields> = all.iter().map(VacancyFields::new).collect(),
    }
}
