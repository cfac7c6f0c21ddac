//! What the types of [`File`] say about its keys: the example file, the manual's reference, and the errors for a file that
//! serde refuses. The schema never decides whether a file is valid.

use super::file::File;
use super::values::quoted_list;
use super::{KeyError, config_error};
use schemars::generate::SchemaSettings;
use serde_json::Value;
use toml::Table;

/// A key of the file, or a section with its keys. The file itself is the section with the empty path.
pub(super) struct Key {
    pub path: Vec<String>,
    pub is_required: bool,
    schema: Value,
}

impl Key {
    fn of_file() -> Self {
        let generator =
            SchemaSettings::default().with(|settings| settings.inline_subschemas = true).into_generator();
        Self { path: Vec::new(), is_required: true, schema: generator.into_root_schema_for::<File>().into() }
    }

    /// The required ones in the order of their fields, and then the others in that of the alphabet.
    fn children(&self) -> Vec<Self> {
        let required = Vec::from_iter(self.schema["required"].as_array().into_iter().flatten());
        let position = |name: &str| required.iter().position(|it| it.as_str() == Some(name));
        let child = |(name, schema): (&String, &Value)| Self {
            path: [self.path.as_slice(), std::slice::from_ref(name)].concat(),
            is_required: position(name).is_some(),
            schema: schema.clone(),
        };
        let mut all = Vec::from_iter(self.schema["properties"].as_object().into_iter().flatten().map(child));
        all.sort_by_key(|key| position(key.name()).unwrap_or(usize::MAX));
        all
    }

    fn is_section(&self) -> bool {
        self.schema["properties"].is_object()
    }

    /// The sections below this one, each before its own.
    fn sections(&self) -> Vec<Self> {
        let with_inner = |section: Self| {
            let inner = section.sections();
            std::iter::once(section).chain(inner)
        };
        self.children().into_iter().filter(Self::is_section).flat_map(with_inner).collect()
    }

    fn keys(&self) -> Vec<Self> {
        self.children().into_iter().filter(|key| !key.is_section()).collect()
    }

    pub fn name(&self) -> &str {
        self.path.last().map_or("", String::as_str)
    }

    fn full_name(&self) -> String {
        self.path.join(".")
    }

    pub fn is_shown(&self) -> bool {
        self.is_required || self.schema["shown"] == true
    }

    fn description(&self) -> String {
        self.schema["description"].as_str().unwrap_or_default().replace('\n', " ")
    }

    /// In TOML.
    pub fn example(&self) -> String {
        toml::Value::try_from(&self.schema["examples"][0]).expect("every key has an example").to_string()
    }

    /// Its valid values. None if any text is.
    fn valid_values(&self) -> Option<String> {
        if let Some(words) = self.schema["enum"].as_array() {
            return Some(format!("one of {}", quoted_list(words.iter().filter_map(Value::as_str))));
        }
        // An optional key has the second type "null".
        let kind = self.schema["type"].as_str().or(self.schema["type"][0].as_str());
        let of_kind = kind.and_then(|kind| match kind {
            "boolean" => Some("true or false"),
            "integer" => Some("a number that is not negative"),
            "array" => Some("a list of texts in quotes"),
            "object" => Some("a table of texts"),
            _ => None,
        });
        self.schema["title"].as_str().or(of_kind).map(String::from)
    }

    fn value_in<'a>(&self, file: &'a Table) -> Option<&'a toml::Value> {
        let (first, rest) = self.path.split_first()?;
        rest.iter().try_fold(file.get(first)?, |value, name| value.get(name))
    }
}

pub(super) fn all_keys() -> Vec<Key> {
    Key::of_file().sections().iter().flat_map(Key::keys).collect()
}

/// Why serde has refused `file` at `path`. Its own message is not used, because it quotes the value, which may be a
/// misplaced secret.
pub(super) fn explain<'a>(file: &Table, path: impl Iterator<Item = &'a str>) -> KeyError {
    let mut section = Key::of_file();
    for name in path {
        let children = section.children();
        let known = Vec::from_iter(children.iter().map(Key::name)).join(", ");
        let outer = section.full_name();
        section = match children.into_iter().find(|key| key.name() == name) {
            Some(inner) if inner.is_section() => inner,
            Some(key) => {
                let valid = key.valid_values().unwrap_or_else(|| "text in quotes".into());
                let remedy = format!("use {valid}, for example {name} = {}", key.example());
                return config_error(&key.full_name(), "has an invalid value", remedy);
            }
            None if outer.is_empty() => {
                return config_error(name, "is unknown", format!("remove it. The sections are {known}"));
            }
            None => {
                let remedy = format!("remove it. The keys of [{outer}] are {known}");
                return config_error(&format!("{outer}.{name}"), "is unknown", remedy);
            }
        };
    }
    let missing = all_keys().into_iter().find(|key| key.is_required && key.value_in(file).is_none());
    match missing.filter(|_| section.value_in(file).is_none_or(toml::Value::is_table)) {
        Some(key) => {
            let remedy = format!("add {} = {} to [{}]", key.name(), key.example(), key.path[0]);
            config_error(&key.full_name(), "is missing", remedy)
        }
        None => {
            let name = section.full_name();
            config_error(&name, "is not a section", format!("use [{name}], followed by its keys"))
        }
    }
}

/// An example with all keys, their descriptions and their defaults.
pub fn example() -> String {
    let mut out = String::from(
        "# The configuration of a keyraft member. To check it after changes: keyraft --config keyraft.toml \
         check\n# Relative paths start at this file's directory.\n",
    );
    for section in Key::of_file().sections() {
        out.push_str(&format!("\n# {}\n[{}]\n", section.description(), section.full_name()));
        for key in section.keys() {
            let mark = if key.is_shown() { "" } else { "# " };
            out.push_str(&format!("# {}\n{mark}{} = {}\n", key.description(), key.name(), key.example()));
        }
    }
    out
}

/// The same as Markdown, with a table for each section.
pub fn reference() -> String {
    let mut out = String::new();
    for section in Key::of_file().sections() {
        out.push_str(&format!("### [{}]\n\n{}\n\n", section.full_name(), section.description()));
        out.push_str("| key | example | meaning |\n| --- | --- | --- |\n");
        for key in section.keys() {
            let (name, example, description) = (key.full_name(), key.example(), key.description());
            let required = if key.is_required { "Required. " } else { "" };
            let valid = String::from_iter(key.valid_values().map(|valid| format!(" The value is {valid}.")));
            out.push_str(&format!("| `{name}` | `{example}` | {required}{description}{valid} |\n"));
        }
        out.push('\n');
    }
    out
}
