//! Collects the problems of all inputs of `init` and `join` before anything is created, so that they are
//! reported together.

use crate::exit::{CommandError, Result};

/// The problems of inputs that are read one after the other.
#[derive(Debug, Default)]
pub struct Inputs {
    problems: Vec<CommandError>,
}

impl Inputs {
    /// Returns the value of an input. None if it is missing or invalid, which is recorded.
    pub fn take<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|problem| self.problems.push(problem)).ok()
    }

    /// The value that was made from these inputs, which is only missing if one of them has a problem.
    pub fn finish<T>(mut self, value: Option<T>) -> Result<T> {
        self.check()?;
        value.ok_or_else(|| CommandError::unexpected("an input was not read"))
    }

    /// Returns an error with all recorded problems. The first one determines the exit code.
    fn check(&mut self) -> Result<()> {
        let problems = std::mem::take(&mut self.problems);
        let Some(first) = problems.first() else { return Ok(()) };
        if problems.len() == 1 {
            return Err(first.clone());
        }
        let lines: Vec<String> = problems.iter().map(|problem| format!("\n- {problem}")).collect();
        let what = format!("{} inputs are missing or wrong{}", problems.len(), lines.concat());
        Err(CommandError::new(first.exit, what, ""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn all_input_problems_are_reported_together() {
        let mut inputs = Inputs::default();
        assert_eq!(inputs.take(Ok(1)), Some(1));
        assert_eq!(inputs.check(), Ok(()));
        let missing = CommandError::new(Exit::Config, "no file pin", "make it");
        assert_eq!(inputs.take::<()>(Err(missing.clone())), None);
        assert_eq!(inputs.check(), Err(missing.clone()));
        inputs.take::<()>(Err(missing));
        inputs.take::<()>(Err(CommandError::usage("no key", "openssl genrsa")));
        let both = inputs.check().expect_err("two are missing");
        assert_eq!(both.exit, Exit::Config);
        for text in ["2 inputs", "- no file pin\n  help: make it", "- no key\n  help: openssl genrsa"] {
            assert!(both.message.contains(text), "{both}");
        }
    }
}
