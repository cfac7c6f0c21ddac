//! Formats the steps and the result of a check. Pure.

use super::section::{redact, to_text};
use crate::output::{CommandOutput, printable};
use keyraft_core::domain::TokenIdentity;
use keyraft_core::domain::pkcs11_names::{attribute, mechanism, return_value};
use keyraft_token::rehearsal::{Suitability, TokenRole};
use keyraft_token::{Finding, Verdict};

fn verdict(finding: &Finding) -> &'static str {
    match finding.verdict {
        Verdict::Ok => "ok",
        Verdict::Limited => "limited",
        Verdict::Failed => "failed",
    }
}

pub(super) fn line(finding: &Finding) -> String {
    let part =
        |separator, text: &str| if text.is_empty() { String::new() } else { format!("{separator}{text}") };
    let (detail, remedy) = (part(": ", &finding.detail), part(". ", &finding.remedy));
    printable(&format!("{:8} {}{detail}{remedy}", verdict(finding), finding.step))
}

/// The text lacks the steps, which were printed as they ended.
pub(super) fn result(
    found: &Suitability,
    steps: &[Finding],
    section: Option<toml::Table>,
    write: bool,
) -> CommandOutput {
    let (role, meaning) = match found.role {
        TokenRole::Full => ("full", "The token can be a member"),
        TokenRole::Importing => {
            ("importing", "The token can be a member, if another one creates the key pairs")
        }
        TokenRole::Sealing => (
            "sealing",
            "The token cannot be a member. It lists RSA-OAEP, so it may protect the PIN of an embedded token: create \
             an RSA key with the label 'keyraft' in it, and run 'keyraft token seal-pin' with this section",
        ),
        TokenRole::None => ("none", "The token cannot be a member, and does not decrypt with RSA-OAEP"),
    };
    let locked = match (found.role.is_member(), found.keeps_locked_keys) {
        (false, _) => "",
        (true, true) => " It refuses all tried ways to get a locked key out.",
        (true, false) => " It does not keep the promise of a locked group.",
    };
    let untested =
        if write || !found.role.is_member() { "" } else { " Add --write to test stored keys too." };
    let text = format!(
        "\nrole: {role}\n{meaning}.{locked}{untested}\n\n{}",
        section.clone().map(to_text).unwrap_or_default()
    );
    let view = CommandOutput { text: text.trim_end().into(), ..unfinished(steps, write) };
    view.with(Role::new(found, role, section.map(redact).map(to_text)))
}

/// The steps of a check that has found no role.
pub(super) fn unfinished(steps: &[Finding], write: bool) -> CommandOutput {
    let steps = steps.iter().map(Step::new).collect();
    CommandOutput::new("", Steps { version: env!("CARGO_PKG_VERSION"), write, steps })
}

fields! {
    struct Step(finding: &Finding) {
        step: String = finding.step.clone(),
        verdict: &'static str = verdict(finding),
        detail: String = finding.detail.clone(),
        function: Option<&'static str> = finding.call.map(|call| call.function),
        mechanism: Option<String> = finding.call.and_then(|call| call.mechanism).map(mechanism),
        attribute: Option<String> =
            finding.call.and_then(|call| call.attribute).map(|refused| attribute(refused.0)),
        code: Option<String> = finding.call.map(|call| return_value(call.code)),
        remedy: String = finding.remedy.clone(),
    }
    struct Steps { version: &'static str, write: bool, steps: Vec<Step> }
    struct Role(found: &Suitability, role: &'static str, section: Option<String>) {
        token: TokenIdentity = found.identity.clone(),
        dialect: Vec<String> = found.dialect.clone(),
        role: &'static str = role,
        keeps_locked_keys: bool = found.keeps_locked_keys,
        section: Option<String> = section,
    }
}
