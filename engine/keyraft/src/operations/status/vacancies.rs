//! The vacant places of former members.

use super::printable;
use keyraft_client::domain::{MemberId, Place, Places};

/// A former member with some of its places.
pub struct Vacancy<'a> {
    pub member: MemberId,
    pub name: &'a str,
    pub places: Vec<Place>,
}

impl<'a> Vacancy<'a> {
    /// The former members that have a place of interest.
    pub fn find(all: &'a Places, is_shown: impl Fn(&Place) -> bool) -> Vec<Self> {
        let vacancies = all.former.iter().map(|(member, name)| Self {
            member: *member,
            name,
            places: all.of(*member).into_iter().filter(&is_shown).collect(),
        });
        vacancies.filter(|vacancy| !vacancy.places.is_empty()).collect()
    }

    pub fn sentence(&self) -> String {
        format!("vacant for a member named '{}': {}", printable(self.name), Place::list(&self.places))
    }

    /// The line in `status`.
    pub fn note(&self) -> String {
        format!("{}. If none will join, run 'keyraft member forget {}'", self.sentence(), self.member)
    }
}
