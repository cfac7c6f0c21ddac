//! Names that operators give to applications, operators, host configurations and clusters.

use crate::limits::{APPLICATION_NAME_MAX_BYTES, PARTITION_NAME_MAX_BYTES};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The name of an application with a certificate.
pub type ApplicationName = Name;

/// A name: 1 to 64 characters of `a-z0-9-`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(try_from = "String", into = "String")]
pub struct Name(Arc<str>);

impl FromStr for Name {
    type Err = BadName;

    fn from_str(text: &str) -> Result<Self, BadName> {
        if let Some(wrong) = text.chars().find(|c| !matches!(c, 'a'..='z' | '0'..='9' | '-')) {
            return Err(BadName::Character(wrong));
        }
        if text.is_empty() || text.len() > APPLICATION_NAME_MAX_BYTES {
            return Err(BadName::Length);
        }
        Ok(Self(text.into()))
    }
}

impl TryFrom<String> for Name {
    type Error = BadName;

    fn try_from(text: String) -> Result<Self, BadName> {
        text.parse()
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0.to_string()
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a valid name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadName {
    /// It contains this character.
    #[error("a name cannot contain {0:?}: use only the lowercase letters a to z, 0 to 9 and '-'")]
    Character(char),
    /// It is empty or too long.
    #[error(
        "a name has 1 to {APPLICATION_NAME_MAX_BYTES} characters, and a partition's at most {PARTITION_NAME_MAX_BYTES}"
    )]
    Length,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn application_names_are_validated() {
        for valid in ["a", "web-1", &"x".repeat(64)] {
            assert_eq!(valid.parse::<Name>().map(String::from), Ok(valid.to_string()));
        }
        for wrong in ['W', ' ', '/', '.', 'ä', '\n'] {
            assert_eq!(format!("a{wrong}").parse::<Name>(), Err(BadName::Character(wrong)));
        }
        for invalid in ["", &"x".repeat(65)] {
            assert_eq!(invalid.parse::<Name>(), Err(BadName::Length), "{invalid}");
        }
    }
}
