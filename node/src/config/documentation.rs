//! Prints the table of keys as an example file, and for the manual.

use super::keys::{ConfigKey, KEYS, SECTIONS};
use super::value_kind::ValueKind;

/// An example with all keys, their descriptions and their defaults.
pub fn example() -> String {
    let mut out = String::from(
        "# The configuration of a keyraft member. To check it after changes: keyraft --config keyraft.toml \
         check\n# Relative paths start at this file's directory.\n",
    );
    for (section, meaning) in SECTIONS {
        out.push_str(&format!("\n# {meaning}\n[{section}]\n"));
        for key in KEYS.iter().filter(|k| k.section == *section) {
            let mark = if key.shown { "" } else { "# " };
            out.push_str(&format!("# {}\n{mark}{} = {}\n", key.description, key.name, key.example));
        }
    }
    out
}

/// The same as Markdown, with a table for each section.
pub fn reference() -> String {
    let mut out = String::new();
    for (section, meaning) in SECTIONS {
        out.push_str(&format!("### [{section}]\n\n{meaning}\n\n"));
        out.push_str("| key | example | meaning |\n| --- | --- | --- |\n");
        for key in KEYS.iter().filter(|key| key.section == *section) {
            let ConfigKey { name, example, description, .. } = key;
            let required = if key.required { "Required. " } else { "" };
            let range = match key.kind {
                ValueKind::Text | ValueKind::Path | ValueKind::TextTable | ValueKind::UserIds => {
                    String::new()
                }
                kind => format!(" The value is {}.", kind.description()),
            };
            out.push_str(&format!("| `{section}.{name}` | `{example}` | {required}{description}{range} |\n"));
        }
        out.push('\n');
    }
    out
}
