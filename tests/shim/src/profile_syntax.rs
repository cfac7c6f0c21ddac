//! Reads profiles. tests/shim/profiles/README.md describes their syntax. Pure.

use crate::names::number;
use crate::profile::{self, Action, CallRule, Condition, Profile, Template, Test, ulong};
use cryptoki_sys::{CKA_CLASS, CKA_KEY_TYPE};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

/// The vendors' profiles by name.
pub(crate) const VENDORS: [(&str, &str); 7] = [
    ("luna7", include_str!("../profiles/luna7.profile")),
    ("luna7-export", include_str!("../profiles/luna7-export.profile")),
    ("cloudhsm", include_str!("../profiles/cloudhsm.profile")),
    ("azure", include_str!("../profiles/azure.profile")),
    ("nshield", include_str!("../profiles/nshield.profile")),
    ("securosys", include_str!("../profiles/securosys.profile")),
    ("utimaco", include_str!("../profiles/utimaco.profile")),
];
/// The functions that `new` stands for.
const CREATING: &str = "C_CreateObject|C_GenerateKey|C_GenerateKeyPair|C_UnwrapKey|C_DeriveKey";
/// The other functions whose arguments the shim looks at.
const USING: &str =
    "C_WrapKey|C_EncryptInit|C_DecryptInit|C_SignInit|C_VerifyInit|C_DigestInit|C_GetAttributeValue";

pub(crate) fn vendor(name: &str) -> Option<&'static str> {
    VENDORS.iter().find(|(vendor, _)| *vendor == name).map(|(_, text)| *text)
}

/// Parses a profile, whose settings `environment` can override. The error names the first invalid line.
pub(crate) fn parse(text: &str, environment: &dyn Fn(&str) -> Option<String>) -> Result<Profile, String> {
    let mut parser = Parser { profile: Profile::default(), settings: BTreeMap::new(), environment };
    parser.read_text(text)?;
    Ok(parser.profile)
}

struct Parser<'a> {
    profile: Profile,
    settings: BTreeMap<String, String>,
    environment: &'a dyn Fn(&str) -> Option<String>,
}

impl Parser<'_> {
    fn read_text(&mut self, text: &str) -> Result<(), String> {
        let mut lines = text.lines().zip(1..);
        lines.try_for_each(|(line, at)| self.read_line(line).map_err(|why| format!("line {at}: {why}")))
    }

    fn read_line(&mut self, line: &str) -> Result<(), String> {
        let words: Vec<&str> =
            line.split_whitespace().take_while(|word| !word.starts_with(['#', '['])).collect();
        let profile = &mut self.profile;
        match words.as_slice() {
            [] => {}
            ["include", name] => self.read_text(vendor(name).ok_or(format!("'{name}' is no profile"))?)?,
            ["manufacturer", text @ ..] => profile.manufacturer = Some(text.join(" ")),
            ["model", text @ ..] => profile.model = Some(text.join(" ")),
            ["library", text @ ..] => profile.library = Some(text.join(" ")),
            ["library-manufacturer", text @ ..] => profile.library_manufacturer = Some(text.join(" ")),
            ["mechanism", own, "is", real] => {
                profile.mechanisms.insert(number(own)?, Some(number(real)?));
            }
            ["mechanism", own, "sizes", min, max] => {
                profile.sizes.insert(number(own)?, (number(min)?, number(max)?));
            }
            ["hide", mechanisms @ ..] => {
                for mechanism in mechanisms {
                    profile.mechanisms.insert(number(mechanism)?, None);
                }
            }
            ["setting", name, value] => {
                let value = (self.environment)(name).unwrap_or_else(|| value.to_string());
                self.settings.insert(name.to_string(), value);
            }
            [functions, rest @ ..] => self.read_rule(line, functions, rest)?,
        }
        Ok(())
    }

    fn read_rule(&mut self, line: &str, functions: &str, mut words: &[&str]) -> Result<(), String> {
        let mut conditions = Vec::new();
        let action = loop {
            match words {
                ["fail", code] => break Action::Fail(number(code)?),
                ["delay", millis] => break Action::Delay(Duration::from_millis(number(millis)?)),
                ["set", values @ ..] => break Action::Set(template(values)?),
                ["default", values @ ..] => break Action::Default(template(values)?),
                ["drop", kinds @ ..] => {
                    break Action::Drop(kinds.iter().copied().map(kind).collect::<Result<_, _>>()?);
                }
                ["generate-iv"] => break Action::GenerateIv,
                [condition, rest @ ..] => {
                    let tests = condition.trim_start_matches('!').split('|').map(|word| self.test(word));
                    let alternatives = tests.collect::<Result<_, _>>()?;
                    conditions.push(Condition { is_negated: condition.starts_with('!'), alternatives });
                    words = rest;
                }
                [] => return Err("a rule ends with fail, delay, set, default, drop or generate-iv".into()),
            }
        };
        let needs_arguments = !conditions.is_empty() || !matches!(action, Action::Fail(_) | Action::Delay(_));
        let functions: Vec<String> =
            functions.replace("new", CREATING).split('|').map(String::from).collect();
        for name in &functions {
            if name != "*" && !name.starts_with("C_") {
                return Err(format!("'{name}' is no function: write a name like C_Sign, new or *"));
            }
            if needs_arguments && !CREATING.split('|').chain(USING.split('|')).any(|known| known == name) {
                return Err(format!("'{name}' can only fail or be delayed, without conditions"));
            }
        }
        let profile = &mut self.profile;
        let rules = if needs_arguments { &mut profile.argument_rules } else { &mut profile.function_rules };
        rules.push(CallRule { text: line.into(), functions, conditions, action });
        Ok(())
    }

    fn test(&self, word: &str) -> Result<Test, String> {
        if let Some(wanted) = word.strip_prefix('$') {
            let mut words = self.settings.values().flat_map(|value| value.split(';'));
            return Ok(Test::Setting(words.any(|word| word == wanted)));
        }
        for (sign, order) in [('<', Ordering::Less), ('>', Ordering::Greater)] {
            if let Some((name, limit)) = word.split_once(sign) {
                return Ok(Test::Compare(kind(name)?, order, number(limit)?));
            }
        }
        if word.contains('=') || ["CKO_", "CKK_", "CKM_"].iter().any(|prefix| word.starts_with(prefix)) {
            return attribute(word).map(|(kind, value)| Test::Equal(kind, value));
        }
        kind(word).map(Test::Present)
    }
}

pub(crate) fn template(words: &[&str]) -> Result<Template, String> {
    words.iter().copied().map(attribute).collect()
}

fn attribute(word: &str) -> Result<(u64, Vec<u8>), String> {
    let (kind, value) = match (word.split_once('='), word.get(..4)) {
        (Some((name, value)), _) => (kind(name)?, value),
        (None, Some("CKO_")) => (CKA_CLASS, word),
        (None, Some("CKK_")) => (CKA_KEY_TYPE, word),
        (None, Some("CKM_")) => (profile::MECHANISM, word),
        (None, _) => return Err(format!("'{word}' needs a value, as in CKA_SIGN=true")),
    };
    let value = match value.strip_prefix("hex:") {
        Some(hex) => {
            let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
            bytes.collect::<Option<_>>().ok_or(format!("'{hex}' is not hexadecimal"))?
        }
        None => value.parse::<bool>().map(|flag| vec![flag.into()]).or_else(|_| number(value).map(ulong))?,
    };
    Ok((kind, value))
}

fn kind(word: &str) -> Result<u64, String> {
    match word {
        "mechanism" => Ok(profile::MECHANISM),
        "parameter" => Ok(profile::PARAMETER),
        "blob-length" => Ok(profile::BLOB_LENGTH),
        "der-point" => Ok(profile::DER_POINT),
        "duplicate-id" => Ok(profile::DUPLICATE_ID),
        _ => number(word),
    }
}
