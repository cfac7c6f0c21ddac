//! Identifies keyraft's objects in a token by their CKA_ID, the only attribute that all tokens store and can
//! search by. The CKA_ID that an application sees is in the object's record.
//!
//! So no application can choose a tag. A tag is a claim and no proof: whoever has the token's PIN can write one, and a
//! key that is found by it is verified before it is used.

use keyraft_core::domain::{ContentKey, Generation, GroupId, LockedSmkId, ObjectId, Version};

const PREFIX: &str = "kr1:";
/// Ends the CKA_ID of a public half, in tokens that refuse two objects with the same one.
pub(crate) const PUBLIC_SUFFIX: &str = "-public";

/// The purpose of an object in a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tag {
    Key(GroupId, ContentKey),
    /// The SMK of a group. In a restored group without an SMK, the recovery key in its place.
    Smk(GroupId, Generation),
    LockedSmk(GroupId, LockedSmkId),
    /// Both halves of this member's cloning key for a group.
    Cloning(GroupId),
    Transport,
    Unlock,
    HealthCheck,
}

impl Tag {
    /// The value of CKA_ID and CKA_LABEL.
    pub fn text(&self) -> String {
        match self {
            Self::Key(group, name) => {
                format!("{PREFIX}{group}:{}.{}.{}", name.object.0, name.version.0, name.generation.0)
            }
            Self::Smk(group, generation) => format!("{PREFIX}{group}:smk.{}", generation.0),
            Self::LockedSmk(group, id) => format!("{PREFIX}{group}:locked.{id}"),
            Self::Cloning(group) => format!("{PREFIX}{group}:cloning"),
            Self::Transport => format!("{PREFIX}transport"),
            Self::Unlock => format!("{PREFIX}unlock"),
            Self::HealthCheck => format!("{PREFIX}canary"),
        }
    }

    /// Parses a CKA_ID. None if the object does not belong to keyraft.
    pub fn parse(id: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(id).ok()?;
        let text = text.strip_suffix(PUBLIC_SUFFIX).filter(|pair| pair.ends_with(":cloning")).unwrap_or(text);
        let tag = match text.strip_prefix(PREFIX)? {
            "transport" => Self::Transport,
            "unlock" => Self::Unlock,
            "canary" => Self::HealthCheck,
            rest => {
                let (group, name) = rest.split_once(':')?;
                let group = data_encoding::HEXLOWER.decode(group.as_bytes()).ok()?;
                let group = GroupId(group.try_into().ok()?);
                match name.split_once('.') {
                    Some(("locked", id)) => {
                        Self::LockedSmk(group, LockedSmkId(u128::from_str_radix(id, 16).ok()?.to_be_bytes()))
                    }
                    Some(("smk", generation)) => Self::Smk(group, Generation(generation.parse().ok()?)),
                    None if name == "cloning" => Self::Cloning(group),
                    _ => Self::Key(group, content_key(name)?),
                }
            }
        };
        // Only the canonical spelling is accepted, so numbers with a plus sign or leading zeros are not
        // keyraft's.
        (tag.text() == text).then_some(tag)
    }
}

fn content_key(name: &str) -> Option<ContentKey> {
    let mut numbers = name.split('.');
    let key = ContentKey {
        object: ObjectId(numbers.next()?.parse().ok()?),
        version: Version(numbers.next()?.parse().ok()?),
        generation: Generation(numbers.next()?.parse().ok()?),
    };
    numbers.next().is_none().then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_round_trip_and_foreign_objects_are_ignored() {
        let group = GroupId([0xAB; 8]);
        let name = ContentKey { object: ObjectId(77), version: Version(2), generation: Generation(3) };
        for tag in [
            Tag::Key(group, name),
            Tag::Smk(group, Generation(9)),
            Tag::LockedSmk(group, LockedSmkId([7; 16])),
            Tag::Cloning(group),
            Tag::Transport,
            Tag::Unlock,
            Tag::HealthCheck,
        ] {
            assert_eq!(Tag::parse(tag.text().as_bytes()), Some(tag));
        }
        assert_eq!(Tag::Key(group, name).text(), "kr1:abababababababab:77.2.3");
        for foreign in ["", "kr1:", "kr1:x", "kr1:abababababababab:+77.2.3", "kr1:abab:1.1.1", "kr1:canary2"]
        {
            assert_eq!(Tag::parse(foreign.as_bytes()), None, "{foreign}");
        }
        assert_eq!(Tag::parse(&[0xFF, 0xFE]), None);
    }
}
