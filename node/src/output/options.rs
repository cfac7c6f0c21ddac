//! The values of the options of the group.

use super::member_state::recovery_text;
use super::{CommandOutput, name_value_table, to_json};
use keyraft::operations::status::OptionField;
use keyraft_core::domain::{OPTIONS, OptionValue};
use keyraft_protocol::GroupStatus;
use serde_json::Value;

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
