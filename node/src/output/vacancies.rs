//! The vacant places of former members.

use super::{CommandOutput, printable};
use keyraft_core::domain::{MemberId, Place, Places};
use serde_json::{Value, json};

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

    /// The line in `status`.
    pub(super) fn note(&self) -> String {
        format!("{}. If none will join, run 'keyraft member forget {}'", self.sentence(), self.member)
    }

    pub(super) fn json(&self) -> Value {
        let place = |place: &Place| match place {
            Place::Server { host_config, cluster, position } => {
                json!({"host_config": host_config, "cluster": cluster, "position": position})
            }
            Place::Order { ip, position } => json!({"address": ip.to_string(), "position": position}),
            Place::Weight(weight) => json!({"weight": weight}),
        };
        let places: Value = self.places.iter().map(place).collect();
        json!({"member": self.member.to_string(), "name": self.name, "places": places})
    }
}

impl CommandOutput {
    /// Adds the vacant places that concern this result, if there are any.
    #[must_use]
    pub fn with_vacancies(mut self, places: &Places, is_shown: impl Fn(&Place) -> bool) -> Self {
        let vacancies = Vacancy::find(places, is_shown);
        if !vacancies.is_empty() {
            self.text.extend(vacancies.iter().map(|vacancy| format!("\n{}", vacancy.sentence())));
            self.json["vacant_places"] = vacancies.iter().map(Vacancy::json).collect();
        }
        self
    }
}
