//! Below feature level 8, some fields travel as a part of a text. These texts are formats: they never change, whatever
//! becomes of the messages that users see.

use super::growable::Growable;
use crate::{
    ApiError, Caveat, Delivery, Dependencies, Dependency, FailureKind, GroupStatus, MemberHealthReport,
    MemberStatus,
};
use cryptoki_sys::CKR_KEY_FUNCTION_NOT_PERMITTED;
use keyraft_core::domain::MemberId;
use serde::{Deserialize, Serialize};

/// How the message of an error ends.
const CAVEATS: [(Caveat, &str); 3] = [
    (Caveat::Unconfirmed, " (according to a member without a quorum, which may have missed a change)"),
    (Caveat::TokenLimit, " (another kind of token may accept this)"),
    (Caveat::Doubtful, " (the token gives no reason)"),
];
/// The message about a missing usage names an attribute, and those about a key's state do not.
const ATTRIBUTE: &str = "CKA_";
/// How a member's reason begins if its token refuses keys of the group.
const CANNOT_HOLD: &str = "the member cannot hold";
/// Follows the model of a token whose PIN is sealed. It is text, so that members of all releases pass it on.
pub const SEALED_PIN_MARK: &str = ", PIN sealed by a device";

/// A struct whose new fields may have a released form.
pub(super) trait Texts: Growable {
    /// Makes its texts say what its new fields say.
    fn write_texts(&mut self) {}

    /// Sets the new fields that its texts name.
    fn read_texts(&mut self) {}
}

impl Texts for GroupStatus {}

impl Texts for ApiError {
    fn write_texts(&mut self) {
        if self.lacks_usage && !self.message.contains(ATTRIBUTE) {
            self.message.insert_str(0, "a CKA_ attribute forbids it: ");
        }
        if let Some((_, suffix)) = CAVEATS.iter().find(|(caveat, _)| self.caveat == Some(*caveat))
            && !self.message.ends_with(suffix)
        {
            self.message.push_str(suffix);
        }
    }

    fn read_texts(&mut self) {
        let named = CAVEATS.iter().find(|(_, suffix)| self.message.ends_with(suffix));
        self.caveat = self.caveat.or(named.map(|(caveat, _)| *caveat));
        self.lacks_usage |= self.kind == FailureKind::Pkcs11 { code: CKR_KEY_FUNCTION_NOT_PERMITTED }
            && self.message.contains(ATTRIBUTE);
    }
}

/// Its token's description has the mark in every release.
impl Texts for MemberStatus {
    fn read_texts(&mut self) {
        self.has_sealed_pin |= self.token.contains(SEALED_PIN_MARK);
    }
}

impl Texts for MemberHealthReport {
    fn write_texts(&mut self) {
        if let Some(why) =
            self.refuses.as_mut().filter(|why| self.cannot_hold_keys && !why.starts_with(CANNOT_HOLD))
        {
            *why = format!("{CANNOT_HOLD} all keys: {why}");
        }
    }

    fn read_texts(&mut self) {
        self.cannot_hold_keys |= self.refuses.as_ref().is_some_and(|why| why.starts_with(CANNOT_HOLD));
    }
}

impl Texts for Delivery {
    fn write_texts(&mut self) {
        self.warnings.extend(self.dependencies.take().map(to_line));
    }

    fn read_texts(&mut self) {
        self.warnings.retain(|line| from_line(line).map(|found| self.dependencies = Some(found)).is_none());
    }
}

/// [`Dependencies`] as JSON in a line of text.
#[derive(Serialize, Deserialize)]
struct Line {
    rows: Vec<Dependency>,
    importing: Vec<MemberId>,
    keys: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    silent: Vec<MemberId>,
}

pub(super) fn to_line(Dependencies { rows, importing, keys, silent }: Dependencies) -> String {
    serde_json::to_string(&Line { rows, importing, keys, silent }).expect("it contains no maps")
}

/// None for any other line.
pub(super) fn from_line(line: &str) -> Option<Dependencies> {
    let Line { rows, importing, keys, silent } = serde_json::from_str(line).ok()?;
    Some(Dependencies { rows, importing, keys, silent })
}
