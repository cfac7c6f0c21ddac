//! The project's goals for speed and size, each with what was measured for it in this run.

use crate::table;
use std::sync::Mutex;

/// The limit that a figure has to keep.
#[derive(Clone, Copy, Debug)]
pub enum Limit {
    AtLeast(f64),
    AtMost(f64),
}

/// A goal, and its measurement.
pub struct Goal {
    /// What was measured.
    pub what: String,
    /// keyraft's figure, with its unit.
    pub measured: String,
    /// The other side's figure from the same run, with its name. Empty if there is none.
    pub other_side: String,
    /// The goal in words.
    pub goal: &'static str,
    /// Numbers and their limits. The goal is met if all are kept. NaN is a number that was not measured.
    pub checks: Vec<(f64, Limit)>,
}

static GOALS: Mutex<Vec<Goal>> = Mutex::new(Vec::new());

impl Goal {
    /// The goal of being `least` times as fast as the other side. `rate` and `ratio` are keyraft's.
    pub fn of_ratio(what: String, rate: &str, other_side: String, ratio: f64, least: f64) -> Self {
        let (measured, checks) = (format!("{rate}: {ratio:.2}"), vec![(ratio, Limit::AtLeast(least))]);
        // Goals are kept until the program ends.
        Self { what, measured, other_side, goal: format!("a ratio of at least {least}").leak(), checks }
    }

    /// Adds the goal to the table that [`print()`] prints at the end of the run.
    pub fn record(self) {
        GOALS.lock().expect("nothing panics under this lock").push(self);
    }

    fn result(&self) -> &'static str {
        match self.is_met() {
            true => "met",
            false if self.checks.iter().all(|(value, _)| value.is_nan()) => "**not measured**",
            false => "**missed**",
        }
    }

    fn is_met(&self) -> bool {
        self.checks.iter().all(|(value, limit)| match limit {
            Limit::AtLeast(limit) => value >= limit,
            Limit::AtMost(limit) => value <= limit,
        })
    }
}

/// Prints the goals that this run has measured.
pub fn print() {
    let row = |goal: &Goal| {
        [&goal.what, &goal.measured, &goal.other_side, goal.goal, goal.result()].map(String::from).to_vec()
    };
    let rows: Vec<_> = GOALS.lock().expect("nothing panics under this lock").iter().map(row).collect();
    if !rows.is_empty() {
        table::print("Goals", &["what", "keyraft", "in the same run", "goal", "result"], &rows);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goal_is_met_only_if_every_limit_is_kept() {
        let is_met = |checks: &[(f64, Limit)]| {
            let text = String::new;
            Goal { what: text(), measured: text(), other_side: text(), goal: "", checks: checks.to_vec() }
                .is_met()
        };
        assert!(is_met(&[(0.7, Limit::AtLeast(0.7)), (2.0, Limit::AtMost(2.0))]));
        assert!(!is_met(&[(0.7, Limit::AtLeast(0.7)), (2.1, Limit::AtMost(2.0))]));
        assert!(!is_met(&[(f64::NAN, Limit::AtLeast(0.7))]));
    }
}
