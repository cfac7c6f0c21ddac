//! The vacant places of former members.

use super::{CommandOutput, printable};
use keyraft_core::domain::{MemberId, Name, Place, Places};

/// A former member with some of its places.
pub(super) struct Vacancy<'a> {
    member: MemberId,
    name: &'a str,
    places: Vec<Place>,
}

impl<'a> Vacancy<'a> {
    /// The former members that have a place of interest.
    pub(super) fn find(all: &'a Places, is_shown: impl Fn(&Place) -> bool) -> Vec<Self> {
        let vacancies = all.former.iter().map(|(member, name)| Self {
            member: *member,
            name,
            places: all.of(*member).into_iter().filter(&is_shown).collect(),
        });
        vacancies.filter(|vacancy| !vacancy.places.is_empty()).collect()
    }

    fn sentence(&self) -> String {
        format!("vacant for a member named '{}': {}", printable(self.name), Place::list(&self.places))
    }

    /// The field `vacant_places`.
    pub(super) fn fields(all: &[Self]) -> impl serde::Serialize + use<> {
        Vacancies::new(all)
    }

    /// The line in `status`.
    pub(super) fn note(&self) -> String {
        format!("{}. If none will join, run 'keyraft member forget {}'", self.sentence(), self.member)
    }
}

#[derive(serde::Serialize)]
#[serde(untagged)]
enum PlaceFields {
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
    struct VacancyFields(it: &Vacancy<'_>) {
        member: String = it.member.to_string(),
        name: String = it.name.into(),
        places: Vec<PlaceFields> = it.places.iter().map(place_fields).collect(),
    }
    struct Vacancies(all: &[Vacancy<'_>]) {
        vacant_places: Vec<VacancyFields> = all.iter().map(VacancyFields::new).collect(),
    }
}
