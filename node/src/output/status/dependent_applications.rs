//! The fields of an application that would fail with its member.

use keyraft::operations::status::dependent_applications::{name, warning};
use keyraft_protocol::{Dependence, DependentApplication};

fields! {
    pub(crate) struct DependentFields(application: &DependentApplication) {
        client: String = name(application).to_string(),
        member: String = application.member.to_string(),
        reason: &'static str = match application.why {
            Dependence::OneSocket => "one-socket",
            Dependence::FixedList => "fixed-list",
            Dependence::OlderRelease => "older-release",
        },
        sentence: String = warning(application),
    }
}
