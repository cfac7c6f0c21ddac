//! Plans and executes until nothing differs, or until all that is left has failed or waits for something.

use super::execute::Executor;
use super::file::{Declared, Source};
use super::plan::{Change, Context, Pass, Plan, Step, Turn, Verb, plan};
use super::present::Present;
use crate::command::prelude::*;
use keyraft_core::domain::ApprovalId;
use std::collections::BTreeSet;

/// How often a plan may be no shorter than an earlier one, before the command gives way to whatever undoes its changes.
const SETBACKS_MAX: usize = 3;
/// After this many timeouts in a row, the cause is the group and not a step. Each further step would take as long.
const TIMEOUTS_MAX: usize = 2;

/// Something that the file asks for, and that the group still lacks.
#[derive(Clone)]
pub(super) struct Remainder {
    /// None for a part of the file that has no plan.
    pub change: Option<Change>,
    /// None if it was not tried.
    pub error: Option<CommandError>,
    /// The request that it waits for.
    pub approval: Option<ApprovalId>,
}

#[derive(derive_new::new)]
pub(super) struct Run<'a> {
    source: &'a Source,
    file: &'a Declared,
    prune: bool,
    pub executor: Executor<'a>,
    /// The newest plan, without the steps that were executed since.
    #[new(default)]
    pub plan: Plan,
    #[new(default)]
    pub changes: Vec<Change>,
    #[new(default)]
    pub warnings: BTreeSet<String>,
    /// No step is tried twice after it has failed.
    #[new(default)]
    failures: BTreeMap<Change, Remainder>,
}

pub(super) fn is_temporary(error: &CommandError) -> bool {
    matches!(error.exit, Exit::TryAgain | Exit::Unreachable)
}

impl Run<'_> {
    /// Reads the group, and makes a new plan.
    pub async fn compare(&mut self) -> Result<()> {
        let group =
            Present::read(self.executor.client, Some(self.file)).await.map_err(CommandError::of_query)?;
        let unfinished =
            group.clients.keys().filter(|name| self.executor.is_unfinished(name)).cloned().collect();
        let context =
            Context { prune: self.prune, may_shorten_audit_log: self.prune, now: Clock.unix(), unfinished };
        self.plan = plan(self.file, &group, &context).map_err(self.source.locator())?;
        self.warnings.extend(self.plan.warnings.drain(..));
        // The group also refuses a change that a simultaneous run has just made, and makes some whose answers are lost.
        let planned = BTreeSet::from_iter(self.plan.steps.iter().map(|step| &step.change));
        for (change, failure) in self.failures.extract_if(.., |change, _| !planned.contains(change)) {
            self.changes.extend(failure.error.is_some_and(|error| is_temporary(&error)).then_some(change));
        }
        // A user of sockets that has lost its last grant seems to have its first one, until it gets another.
        if !self.failures.is_empty() || !self.plan.faults.is_empty() {
            let removals = BTreeSet::from_iter(self.changes.iter().filter(|it| it.action == Verb::Remove));
            self.plan.steps.retain(|step| !removals.contains(&step.change));
        }
        Ok(())
    }

    pub async fn converge(&mut self, should_ask: bool) -> Result<()> {
        let (mut shortest, mut setbacks) = (usize::MAX, 0);
        loop {
            let due = self.due_changes();
            let Some(first) = due.first() else { return Ok(()) };
            setbacks += usize::from(due.len() >= shortest);
            shortest = shortest.min(due.len());
            if setbacks > SETBACKS_MAX {
                let what = format!("the group keeps changing, and still needs this: {first}");
                return Err(CommandError::new(
                    Exit::TryAgain,
                    what,
                    "check whether another file is applied too",
                ));
            }
            if should_ask && due.iter().any(|change| change.action != Verb::Create) {
                due.iter().for_each(|change| eprintln!("{change}"));
                confirm("This makes the changes above. A removal cannot be undone.")?;
            }
            if self.execute().await >= TIMEOUTS_MAX {
                return Ok(());
            }
            self.compare().await?;
        }
    }

    /// The changes that the next pass tries, if they all succeed.
    fn due_changes(&self) -> Vec<&Change> {
        let (mut pass, mut due) = (Pass::through(&self.plan), Vec::new());
        for step in &self.plan.steps {
            if pass.turn_of(step) == Turn::Now && !self.failures.contains_key(&step.change) {
                due.push(&step.change);
            } else {
                pass.leave(step, false);
            }
        }
        due
    }

    /// Passes through the plan once. Returns the number of timeouts at its end.
    async fn execute(&mut self) -> usize {
        let (mut pass, mut timeouts, source) = (Pass::through(&self.plan), 0, self.source);
        let mut faults = Vec::new();
        for step in std::mem::take(&mut self.plan.steps) {
            let turn = pass.turn_of(&step);
            if turn != Turn::Later && timeouts < TIMEOUTS_MAX && !self.failures.contains_key(&step.change) {
                if let Err(fault) = self.executor.prepare(&step.request) {
                    faults.push((step.change.clone(), fault));
                } else if let Err(error) = self.executor.execute(&step).await {
                    timeouts = if is_temporary(&error) { timeouts + 1 } else { 0 };
                    self.record_failure(&step, turn, error);
                } else {
                    timeouts = 0;
                    self.changes.push(step.change);
                    continue;
                }
            }
            pass.leave(&step, self.failures.get(&step.change).is_some_and(|it| it.approval.is_some()));
            self.plan.steps.push(step);
        }
        let locate = source.locator();
        self.failures.extend(faults.into_iter().map(|(change, fault)| {
            (change.clone(), Remainder { change: Some(change), error: Some(locate(fault)), approval: None })
        }));
        timeouts
    }

    fn record_failure(&mut self, step: &Step, turn: Turn, error: CommandError) {
        let approval = self.executor.client.member.take_unapproved();
        // Such a step is approved already, and its client is not.
        if turn == Turn::RequestOnly && error.exit == Exit::NotFound {
            return;
        }
        let Change { action, kind, name, .. } = &step.change;
        // A member says that of its one request, but a reader would take it for the whole file.
        let why = error.message.replace(". Nothing was changed", "").replace(". Nothing was created", "");
        let error = Some(CommandError { message: format!("cannot {action} {kind} {name}: {why}"), ..error });
        self.failures
            .insert(step.change.clone(), Remainder { change: Some(step.change.clone()), error, approval });
    }

    /// The faults of the file, and the steps of the plan. It leaves both empty.
    pub fn take_remainders(&mut self) -> Vec<Remainder> {
        let faults = self.plan.faults.drain(..).map(self.source.locator());
        let faults = faults.map(|error| Remainder { change: None, error: Some(error), approval: None });
        let failures = &self.failures;
        let steps = self.plan.steps.drain(..).map(|Step { change, .. }| {
            failures.get(&change).cloned().unwrap_or(Remainder {
                change: Some(change),
                error: None,
                approval: None,
            })
        });
        faults.chain(steps).collect()
    }
}
