//! The fingerprint of a key, or why it has none.

use super::printable;
use keyraft_core::domain::KeyFingerprint;
use serde_json::{Value, json};

/// Adds a fingerprint to the JSON of its object, and returns it as text.
pub fn describe_fingerprint(fingerprint: &KeyFingerprint, json: &mut Value) -> String {
    json["fingerprint"] = json!(fingerprint.value().ok().map(|value| value.to_string()));
    match fingerprint.value() {
        Ok(value) => value.to_string(),
        Err(reason) => {
            json["no_fingerprint_because"] = json!(reason.to_string());
            format!("none, because {}", printable(&reason.to_string()))
        }
    }
}
