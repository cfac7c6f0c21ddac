//! Lives as text, and the search for a shorter script that fails too. Pure.

use super::operations::named;
use super::step::Step;
use std::fmt;
use std::str::FromStr;

impl FromStr for Step {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default();
        let operation = named(name).ok_or_else(|| format!("'{line}': there is no operation '{name}'"))?;
        let (words, kinds) = (Vec::from_iter(words.map(String::from)), operation.arguments);
        if words.len() != kinds.len() || !kinds.iter().zip(&words).all(|(kind, word)| kind.accepts(word)) {
            return Err(format!("'{line}': the arguments of '{name}' are {kinds:?}"));
        }
        Ok(Self { name: operation.name, words })
    }
}

/// A life that can be repeated. Its text has the line `seed N`, and a line for each step. `#` begins a comment.
#[derive(Clone)]
pub struct Script {
    /// It determines the timing in the simulation.
    pub seed: u64,
    /// The steps. Those that do not apply are skipped.
    pub steps: Vec<Step>,
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}", self.seed)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl FromStr for Script {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lines = text.trim_start_matches('\u{feff}').lines().filter_map(|line| line.split('#').next());
        let mut lines = lines.map(str::trim).filter(|line| !line.is_empty());
        let seed = lines.next().and_then(|line| line.strip_prefix("seed ")?.trim().parse().ok());
        let seed = seed.ok_or("a script begins with a line such as 'seed 1'")?;
        Ok(Self { seed, steps: lines.map(str::parse).collect::<Result<_, _>>()? })
    }
}

/// Leaves out ever smaller parts of a script, as long as it still fails, until no single step can be left out.
pub fn shrink(mut script: Script, mut fails: impl FnMut(&Script) -> bool) -> Script {
    let mut size = script.steps.len().div_ceil(2);
    while size > 0 {
        let before = script.steps.len();
        // From the end, because later steps depend on earlier ones.
        for start in (0..before).step_by(size).rev() {
            let mut shorter = script.clone();
            shorter.steps.drain(start..(start + size).min(script.steps.len()));
            if fails(&shorter) {
                script = shorter;
            }
        }
        if size > 1 || script.steps.len() == before {
            size /= 2;
        }
    }
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_is_read_back_and_checked() {
        let text = "seed 7\nkill m0,m2\nprotect m1 default/k3\n";
        let read = |text: &str| text.parse::<Script>().map(|script| script.to_string());
        assert_eq!(read(&format!("\u{feff}# why\n\n{text}").replace('\n', "\r\n")).as_deref(), Ok(text));
        for wrong in ["kill m0", "seed 1\nkill m9", "seed 1\nkill", "seed 1\nfly", "seed 1\nprotect m1 k3"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn shrinking_keeps_only_the_steps_that_matter() {
        let steps = (0..40).map(|number| format!("snapshot {number}").parse().expect("is a step")).collect();
        let has = |script: &Script, number| script.steps.iter().any(|step| step.number(0) == number);
        let short = shrink(Script { seed: 1, steps }, |script| has(script, 3) && has(script, 31));
        assert_eq!(short.to_string(), "seed 1\nsnapshot 3\nsnapshot 31\n");
    }
}
