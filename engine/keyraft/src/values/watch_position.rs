//! Where a watch continues, and its text.

use crate::{Error, Revision};
use data_encoding::HEXLOWER;
use keyraft_client::protocol::{Position, check_value_name};
use std::fmt;
use std::str::FromStr;

/// Where a watch continues: after a [`Revision`], or between two changes that have the same one. Store it as its text,
/// which consists of ASCII letters, digits and a dot. The text of a revision is a position too.
///
/// ```
/// # doc_group::blocking(|group| {
/// let values = group.values();
/// let stored = values.watch_from_now("db/")?.position().to_string();
/// values.put("db/password", "first")?;
/// let mut watch = values.watch("db/", stored.parse::<keyraft::WatchPosition>()?)?;
/// assert_eq!(watch.recv()?.name, "db/password");
/// # Ok(()) });
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchPosition(pub(crate) Position);

impl From<Revision> for WatchPosition {
    fn from(revision: Revision) -> Self {
        Self(revision.inner().into())
    }
}

impl fmt::Display for WatchPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Position { revision, name: None } => write!(f, "{revision}"),
            Position { revision, name: Some(name) } => {
                write!(f, "{revision}.{}", HEXLOWER.encode(name.as_bytes()))
            }
        }
    }
}

impl FromStr for WatchPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text).map(Self).ok_or_else(|| {
            Error::Refused("this is neither a revision nor a position that a watch has reported".into())
        })
    }
}

fn parse(text: &str) -> Option<Position> {
    let (revision, name) = match text.split_once('.') {
        None => (text, None),
        Some((revision, hex)) => {
            let name = String::from_utf8(HEXLOWER.decode(hex.as_bytes()).ok()?).ok()?;
            check_value_name(&name).ok()?;
            (revision, Some(name))
        }
    };
    Some(Position { revision: revision.parse::<Revision>().ok()?.inner(), name })
}

/// The position as requests have it.
#[doc(hidden)]
pub fn to_position(position: WatchPosition) -> Position {
    position.0
}

/// The position as users store it.
#[doc(hidden)]
pub fn to_watch_position(position: Position) -> WatchPosition {
    WatchPosition(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Programs store these texts.
    #[test]
    fn text_is_stable() {
        for (text, name) in [("42", None), ("42.612f1bc3a4", Some("a/\x1bä"))] {
            let position = Position { revision: Revision::from(42).inner(), name: name.map(Into::into) };
            assert_eq!(parse(text), Some(position.clone()));
            assert_eq!(WatchPosition(position).to_string(), text);
        }
        for wrong in ["", "now", "-1", "42.", ".61", "42.6", "42.ff", &format!("42.{}", "61".repeat(257))] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
