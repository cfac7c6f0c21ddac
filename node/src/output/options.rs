//! The values of the options of the group, and the warnings about their combinations. Pure.

use keyraft::operations::status::OptionField;
use keyraft_core::domain::{
    Distribution, GroupOption, IsolatedService, OPTIONS, OptionValue, Options, ServiceMode,
};
use keyraft_protocol::GroupStatus;
use serde_json::Value;

use super::member_state::recovery_text;
use super::{CommandOutput, name_value_table, to_json};

/// `option list`.
pub fn list_options(status: &GroupStatus) -> CommandOutput {
    let values = OPTIONS.iter().map(|option| (option, (option.value)(&status.options)));
    let rows = values.map(|(option, value)| {
        [option.name.into(), format!("{}\n{}", option_text(value), option.meaning.replace('`', "'"))]
    });
    let text = name_value_table(std::iter::once(["OPTION".into(), "VALUE AND MEANING".into()]).chain(rows));
    CommandOutput::new(text, OptionField::all(&status.options))
}

pub(crate) fn option_json(value: OptionValue) -> Value {
    to_json(OptionField::new(value))
}

pub(crate) fn option_text(value: OptionValue) -> String {
    match value {
        OptionValue::Recovery(recovery) => recovery_text(&recovery),
        other => other.to_string(),
    }
}

// The warnings about combinations of options, for `option set` and `settings push`. Pure.

/// What an option means together with the others, in a group with this number of members.
pub fn option_warning(option: GroupOption, mut options: Options, members: usize) -> Option<&'static str> {
    options.set(option);
    let is_fenced = options.isolated_service == IsolatedService::Fence;
    let is_distributed = options.service_mode == ServiceMode::Distributed;
    match option {
        GroupOption::ServiceMode(_) | GroupOption::IsolatedService(_)
            if is_fenced && (members == 2 || options.service_mode == ServiceMode::ActivePassive) =>
        {
            Some(
                "with isolated_service = fence, a member serves only with a lease, which needs a quorum. A pair \
                 stops serving when either member is lost: keep at least three members ('keyraft invite \
                 --standby'), or run 'keyraft option set isolated_service serve'",
            )
        }
        GroupOption::Distribution(_) | GroupOption::SessionPickup(true) if !is_distributed => {
            Some("this has no effect until 'keyraft option set service_mode distributed'")
        }
        GroupOption::SessionPickup(true) if options.distribution != Distribution::Source => {
            Some("this has no effect until 'keyraft option set distribution source'")
        }
        GroupOption::SmkRotation(interval) if (60..3600).contains(&interval.0) => {
            Some("the SMK is rotated more than once an hour: m means minutes. For three months, use 90d")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fenced_pair_is_warned_of_in_either_order() {
        let fence = GroupOption::IsolatedService(IsolatedService::Fence);
        let active_passive = GroupOption::ServiceMode(ServiceMode::ActivePassive);
        for (first, second) in [(fence, active_passive), (active_passive, fence)] {
            let mut options = Options::default();
            assert_eq!(option_warning(first, options, 3), None);
            options.set(first);
            let warning = option_warning(second, options, 2).expect("warns");
            assert!(warning.contains("A pair stops serving when either member is lost"), "{warning}");
        }
    }
}
