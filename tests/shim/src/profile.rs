//! What a vendor's device does with a call, according to its profile. Pure.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

// Properties of a call, which conditions test like attributes.
pub(crate) const MECHANISM: u64 = u64::MAX;
pub(crate) const PARAMETER: u64 = u64::MAX - 1;
pub(crate) const BLOB_LENGTH: u64 = u64::MAX - 2;
pub(crate) const DER_POINT: u64 = u64::MAX - 3;
pub(crate) const DUPLICATE_ID: u64 = u64::MAX - 4;

pub(crate) type Template = Vec<(u64, Vec<u8>)>;

/// How a device differs from SoftHSM.
#[derive(Default)]
pub(crate) struct Profile {
    pub manufacturer: Option<String>,
    pub model: Option<String>,
    /// The description of the library.
    pub library: Option<String>,
    pub library_manufacturer: Option<String>,
    /// SoftHSM's mechanism for each of the device's numbers. None if the device lacks it.
    pub mechanisms: BTreeMap<u64, Option<u64>>,
    /// The smallest and largest key that a mechanism reports.
    pub sizes: BTreeMap<u64, (u64, u64)>,
    /// Rules that delay or refuse a function whatever its arguments are.
    pub function_rules: Vec<CallRule>,
    pub argument_rules: Vec<CallRule>,
}

pub(crate) struct CallRule {
    pub text: String,
    pub functions: Vec<String>,
    pub conditions: Vec<Condition>,
    pub action: Action,
}

pub(crate) struct Condition {
    pub is_negated: bool,
    pub alternatives: Vec<Test>,
}

pub(crate) enum Test {
    Present(u64),
    Equal(u64, Vec<u8>),
    Compare(u64, Ordering, u64),
    /// Whether a setting contains a word, which is known once the profile is read.
    Setting(bool),
}

pub(crate) enum Action {
    Fail(u64),
    Delay(Duration),
    Set(Template),
    Default(Template),
    Drop(Vec<u64>),
    GenerateIv,
}

/// What becomes of a call.
#[derive(Default)]
pub(crate) struct Decision<'a> {
    /// The return code, and the rule that demands it.
    pub refusal: Option<(u64, &'a str)>,
    pub delay: Duration,
    /// The template that SoftHSM gets.
    pub template: Template,
    pub dropped: Vec<u64>,
    pub generates_iv: bool,
}

impl Profile {
    /// SoftHSM's mechanism for a number of the device.
    pub(crate) fn real_mechanism(&self, number: u64) -> Option<u64> {
        self.mechanisms.get(&number).copied().unwrap_or(Some(number))
    }

    /// The device's mechanisms, given SoftHSM's.
    pub(crate) fn list_mechanisms(&self, real: &[u64]) -> Vec<u64> {
        let added = self.mechanisms.keys().filter(|number| !real.contains(number));
        let exists = |number: &u64| self.real_mechanism(*number).is_some_and(|number| real.contains(&number));
        real.iter().chain(added).copied().filter(exists).collect()
    }
}

/// Applies rules in their order, up to the first refusal. `lookup` supplies what the template does not say.
pub(crate) fn decide<'a>(
    rules: &'a [CallRule],
    function: &str,
    template: Template,
    lookup: impl Fn(u64) -> Option<Vec<u8>>,
) -> Decision<'a> {
    let mut decision = Decision { template, ..Decision::default() };
    for rule in rules.iter().filter(|rule| rule.functions.iter().any(|name| name == function || name == "*"))
    {
        let template = &mut decision.template;
        let value = |kind| find(template, kind).or_else(|| lookup(kind));
        if !rule.conditions.iter().all(|condition| condition.holds(value)) {
            continue;
        }
        match &rule.action {
            Action::Fail(code) => return Decision { refusal: Some((*code, &rule.text)), ..decision },
            Action::Delay(delay) => decision.delay += *delay,
            Action::Set(values) => {
                template.retain(|(kind, _)| find(values, *kind).is_none());
                template.extend_from_slice(values);
            }
            Action::Default(values) => {
                let mut missing = values.clone();
                missing.retain(|(kind, _)| find(template, *kind).is_none());
                template.extend(missing);
            }
            Action::Drop(kinds) => {
                template.retain(|(kind, _)| !kinds.contains(kind));
                decision.dropped.extend(kinds);
            }
            Action::GenerateIv => decision.generates_iv = true,
        }
        if matches!(rule.action, Action::Set(_) | Action::Default(_)) {
            // SoftHSM refuses what follows CKA_MODIFIABLE=false, and no vendor's rule says so.
            decision.template.sort_by_key(|(kind, _)| *kind == cryptoki_sys::CKA_MODIFIABLE);
        }
    }
    decision
}

impl Condition {
    fn holds(&self, value: impl Fn(u64) -> Option<Vec<u8>>) -> bool {
        let passes = |test: &Test| match test {
            Test::Present(kind) => value(*kind).is_some(),
            Test::Equal(kind, expected) => value(*kind).as_ref() == Some(expected),
            Test::Compare(kind, order, limit) => value(*kind)
                .and_then(|bytes| bytes.try_into().ok())
                .is_some_and(|bytes| u64::from_ne_bytes(bytes).cmp(limit) == *order),
            Test::Setting(is_contained) => *is_contained,
        };
        self.alternatives.iter().any(passes) != self.is_negated
    }
}

pub(crate) fn find(template: &Template, kind: u64) -> Option<Vec<u8>> {
    template.iter().find(|(other, _)| *other == kind).map(|(_, value)| value.clone())
}

/// A CK_ULONG as the value of an attribute.
pub(crate) fn ulong(number: u64) -> Vec<u8> {
    number.to_ne_bytes().to_vec()
}
