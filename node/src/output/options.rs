//! The values of the options of the group.

use super::member_state::{recovery_json, recovery_text};
use super::{CommandOutput, name_value_table};
use keyraft_core::domain::{OPTIONS, OptionValue};
use keyraft_protocol::GroupStatus;
use serde_json::{Map, Value, json};

/// `option list`.
pub fn list_options(status: &GroupStatus) -> CommandOutput {
    let values = OPTIONS.iter().map(|option| (option, (option.value)(&status.options)));
    let rows = values.clone().map(|(option, value)| {
        [option.name.into(), format!("{}\n{}", option_text(value), option.meaning.replace('`', "'"))]
    });
    CommandOutput {
        text: name_value_table(std::iter::once(["OPTION".into(), "VALUE AND MEANING".into()]).chain(rows)),
        json: values
            .map(|(option, value)| (option.name.to_string(), option_json(value)))
            .collect::<Map<_, _>>()
            .into(),
    }
}

pub(crate) fn option_json(value: OptionValue) -> Value {
    match value {
        OptionValue::Flag(flag) => json!(flag),
        OptionValue::Number(number) => json!(number),
        OptionValue::Recovery(recovery) => recovery_json(&recovery),
        OptionValue::Word(_) | OptionValue::Interval(_) => json!(value.to_string()),
    }
}

pub(crate) fn option_text(value: OptionValue) -> String {
    match value {
        OptionValue::Recovery(recovery) => recovery_text(&recovery),
        other => other.to_string(),
    }
}
