//! The rules: their syntax, and which one applies to a call. Pure.

use std::fmt;
use std::time::Duration;

/// The effect of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Waits before the call.
    Delay(Duration),
    /// Takes this time, one call at a time.
    Serve(Duration),
    /// Takes this time, during which other calls run. The real module still gets one at a time.
    Overlap(Duration),
    /// Appends the name of the function to a file.
    Record,
    /// Returns this CKR_ constant without executing the call.
    Fail(u64),
    /// Loses the connection: all calls return this CKR_ constant until C_Initialize.
    Disconnect(u64),
    /// Executes the call, and returns this CKR_ constant.
    Lie(u64),
    /// Resets the device before the call.
    Reset,
    /// Counts the session keys that may unwrap, before the call.
    Count,
    /// Waits until the rule is removed.
    Hang,
    /// Ends the process.
    Abort,
    /// Ends the process with this exit status.
    Exit(u8),
}

/// One line of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The function. None for all.
    pub function: Option<String>,
    /// Its effect.
    pub effect: Effect,
    /// The first call that it applies to, from 1.
    pub from: u64,
    /// The number of calls. None for no limit.
    pub times: Option<u64>,
}

/// An invalid line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRule {
    /// The line, from 1.
    pub line: usize,
    /// The reason.
    pub reason: String,
}

impl fmt::Display for BadRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.reason)
    }
}

/// Parses a file.
///
/// # Errors
/// The first invalid line.
pub fn parse(text: &str) -> Result<Vec<Rule>, BadRule> {
    let lines = text.lines().map(str::trim).enumerate();
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines.map(|(at, line)| rule(line).map_err(|reason| BadRule { line: at + 1, reason })).collect()
}

fn rule(line: &str) -> Result<Rule, String> {
    let mut words = line.split_whitespace();
    let function = words.next().unwrap_or_default();
    if function != "*" && !function.starts_with("C_") {
        return Err(format!("'{function}' is no function: write a name like C_Sign, or *"));
    }
    let number = |option: &str, words: &mut std::str::SplitWhitespace<'_>| {
        let word = words.next().unwrap_or_default();
        let parsed = match word.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16),
            None => word.parse(),
        };
        parsed.map_err(|_| format!("'{option}' needs a number, not '{word}'"))
    };
    let effect = match words.next().unwrap_or_default() {
        "delay" => Effect::Delay(Duration::from_millis(number("delay", &mut words)?)),
        "serve" => Effect::Serve(Duration::from_millis(number("serve", &mut words)?)),
        "overlap" => Effect::Overlap(Duration::from_millis(number("overlap", &mut words)?)),
        "record" => Effect::Record,
        "fail" => Effect::Fail(number("fail", &mut words)?),
        "disconnect" => Effect::Disconnect(number("disconnect", &mut words)?),
        "lie" => Effect::Lie(number("lie", &mut words)?),
        "reset" => Effect::Reset,
        "count" => Effect::Count,
        "hang" => Effect::Hang,
        "abort" => Effect::Abort,
        "exit" => {
            Effect::Exit(number("exit", &mut words)?.try_into().map_err(|_| "a status is at most 255")?)
        }
        other => {
            return Err(format!(
                "'{other}' is none of delay, serve, overlap, record, fail, disconnect, lie, reset, count, hang, abort, exit"
            ));
        }
    };
    let (mut from, mut times) = (1, None);
    while let Some(word) = words.next() {
        match word {
            "from" => from = number("from", &mut words)?,
            "times" => times = Some(number("times", &mut words)?),
            other => return Err(format!("'{other}' is neither from nor times")),
        }
    }
    let function = (function != "*").then(|| function.to_string());
    Ok(Rule { function, effect, from, times })
}

/// Rules with the number of calls that each has counted.
#[derive(Debug, Default)]
pub struct Rules(Vec<(Rule, u64)>);

impl Rules {
    /// Rules that have not counted any calls.
    pub fn new(rules: Vec<Rule>) -> Self {
        Self(rules.into_iter().map(|rule| (rule, 0)).collect())
    }

    /// Counts a call, and returns the rule that applies to it. Matching rules after that one count the call
    /// as well.
    pub fn count(&mut self, function: &str) -> Option<Rule> {
        let mut applied = None;
        for (rule, calls) in &mut self.0 {
            if rule.function.as_deref().is_some_and(|named| named != function) {
                continue;
            }
            *calls += 1;
            let since = calls.checked_sub(rule.from);
            if since.is_some_and(|since| rule.times.is_none_or(|times| since < times)) && applied.is_none() {
                applied = Some(rule.clone());
            }
        }
        applied
    }

    /// True if the file still contains this rule.
    pub fn has(&self, rule: &Rule) -> bool {
        self.0.iter().any(|(existing, _)| existing == rule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_rule_types_are_parsed() {
        let text = "# a slow device\nC_Sign serve 5\n\n * fail 0x30 from 3 times 2\nC_UnwrapKey lie 48\n\
                    C_Encrypt delay 200\nC_Sign hang\nC_Sign abort";
        let rules = parse(text).expect("is valid");
        let effects: Vec<Effect> = rules.iter().map(|rule| rule.effect).collect();
        let millis = Duration::from_millis;
        let expected = [
            Effect::Serve(millis(5)),
            Effect::Fail(0x30),
            Effect::Lie(0x30),
            Effect::Delay(millis(200)),
            Effect::Hang,
            Effect::Abort,
        ];
        assert_eq!(effects, expected);
        assert_eq!((rules[1].function.as_deref(), rules[1].from, rules[1].times), (None, 3, Some(2)));
        assert_eq!((rules[0].function.as_deref(), rules[0].from, rules[0].times), (Some("C_Sign"), 1, None));
    }

    #[test]
    fn invalid_rule_is_reported_with_its_line() {
        for (text, line, word) in [
            ("Sign hang", 1, "Sign"),
            ("C_Sign hang\nC_Sign sleep 3", 2, "sleep"),
            ("C_Sign fail", 1, "fail"),
            ("C_Sign fail 0xZZ", 1, "0xZZ"),
            ("C_Sign hang until 3", 1, "until"),
            ("C_Sign", 1, "none of"),
        ] {
            let bad = parse(text).expect_err(text);
            assert_eq!(bad.line, line, "{text}");
            assert!(bad.to_string().contains(word), "{bad}");
        }
    }

    #[test]
    fn rule_applies_to_a_range_of_calls() {
        let mut rules =
            Rules::new(parse("C_Sign fail 1 from 2 times 2\nC_Sign hang\n* abort").expect("is valid"));
        let mut effect_of = |function: &str| rules.count(function).map(|rule| rule.effect);
        let signs: Vec<Option<Effect>> = (0..4).map(|_| effect_of("C_Sign")).collect();
        let fail = Some(Effect::Fail(1));
        assert_eq!(signs, [Some(Effect::Hang), fail, fail, Some(Effect::Hang)]);
        assert_eq!(effect_of("C_Login"), Some(Effect::Abort));
        let mut none = Rules::new(parse("C_Sign hang").expect("is valid"));
        assert_eq!(none.count("C_Login"), None);
    }
}
