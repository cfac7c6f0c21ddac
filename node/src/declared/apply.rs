//! `apply`. It reports success only after it has read the group again and found no difference.

use super::execute::{ClientFiles, Executor};
use super::file::{Declared, Fault, Source};
use super::plan::{Chain, Change, Context, Pass, Plan, Step, Turn, Verb, plan};
use super::present::Present;
use crate::command::client::group_facts::GroupFacts;
use crate::command::prelude::*;
use crate::command::streams;
use crate::member_client::REQUESTS_AT_ONCE_MAX;
use futures::StreamExt;
use keyraft_core::domain::ApprovalId;
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Make partitions, keys, clients, grants, quotas, options and host configurations match a file. No key is ever deleted
/// or replaced
#[derive(Debug, Args)]
pub struct Apply {
    /// TOML file in the format of 'keyraft export', or - for standard input
    file: StreamPath,
    /// Show the difference, and change nothing. The exit code is 15 if there is one
    #[arg(long)]
    dry_run: bool,
    /// Also remove the clients, grants, quotas, host configurations and empty partitions that the file lacks
    #[arg(long)]
    prune: bool,
    /// Directory in which each new client gets a folder. A client with a csr or a certificate needs none
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

impl Action for Apply {
    const TASK: Task = Task::ManageGroup(0);
    const EXAMPLES: &[&str] = &["apply group.toml --dry-run", "apply group.toml --prune --out clients/"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (from, name) = streams::open(Some(&self.file))?;
        let source = Source::read(name, from)?;
        let file = source.parse()?;
        if self.prune && file == Declared::default() {
            let what = "the file declares nothing, so --prune would remove all that it can";
            return Err(CommandError::usage(
                what,
                "if you mean that, write [partitions.default] into the file",
            ));
        }
        let executor =
            Executor::new(client, global, self.file.parent().unwrap_or(Path::new("")), self.out.as_deref());
        let mut run = Run::new(&source, &file, self.prune, executor);
        run.compare().await?;
        let differs = !run.plan.steps.is_empty() || !run.plan.faults.is_empty();
        let mut stop = None;
        if self.dry_run {
            run.changes.extend(run.plan.steps.drain(..).map(|step| step.change));
            let help = "without --dry-run, the command makes these changes";
            stop = (differs && run.plan.faults.is_empty())
                .then(|| CommandError::new(Exit::Differs, "the group differs from the file", help));
        } else if let Err(error) = run.converge(self.prune && global.should_ask()).await {
            stop = Some(error);
        }
        let remainders = run.take_remainders();
        let mut report = Report {
            dry_run: self.dry_run,
            differs,
            changes: run.changes,
            remaining: remainders.iter().map(Remaining::new).collect(),
            prunable: run.plan.prunable,
            clients: run.executor.files.into_inner(),
            warnings: run.warnings.into_iter().chain(run.step_warnings).collect(),
        };
        let mut problem = summary(stop, &remainders);
        if problem.is_some() && !self.dry_run && !(report.changes.is_empty() && report.clients.is_empty()) {
            // An unavailable group would only delay the error.
            if !problem.as_ref().is_some_and(is_temporary) {
                report.warnings.extend(client.confirm_final().await.err().map(|error| error.message));
            }
            problem = problem.map(|error| error.about("the file was applied only in part"));
        }
        let mut view = CommandOutput::new(report.text(problem.is_none(), self.out.as_deref()), report);
        show_requests(client, &approvals(&remainders), &mut view, global.json).await;
        match problem {
            Some(problem) if view.text.is_empty() && !global.json => Err(problem),
            problem => with_problem(view, problem, global.json),
        }
    }
}

fn approvals(remainders: &[Remainder]) -> BTreeSet<ApprovalId> {
    remainders.iter().filter_map(|it| it.approval).collect()
}

/// Shows the requests as other commands show their only one. The JSON gets the fields of the first.
async fn show_requests(
    client: Requests<'_>,
    ids: &BTreeSet<ApprovalId>,
    view: &mut CommandOutput,
    json: bool,
) {
    for id in ids.iter().take(if json { 1 } else { usize::MAX }) {
        let Ok(row) = client.approval(*id).await else { continue };
        let request = output::approval::request(&row);
        if json { add_fields(&mut view.json, request.json) } else { eprintln!("{}", request.text) }
    }
}

/// One error that lists all that remains. It begins with the one that decides the exit code: what a repetition may mend
/// comes first, and the wait for approval last, so that the code 16 means that nothing else is wrong.
fn summary(stop: Option<CommandError>, remainders: &[Remainder]) -> Option<CommandError> {
    let errors = stop.iter().chain(remainders.iter().filter_map(|it| it.error.as_ref()));
    let first =
        errors.clone().min_by_key(|error| (!is_temporary(error), error.exit == Exit::NeedsApproval))?;
    let mut problem = first.clone();
    let others = errors.filter(|error| !std::ptr::eq(*error, first)).map(|error| match error.help.as_str() {
        help if help.is_empty() || help == first.help => error.message.clone(),
        help => format!("{} ({help})", error.message),
    });
    let untried = remainders.iter().filter(|it| it.error.is_none()).filter_map(|it| it.change.as_ref());
    let untried = untried.map(|change| format!("{change} ({NOT_TRIED})"));
    problem.message.extend(others.chain(untried).map(|line| format!("\n  also remains: {line}")));
    if problem.exit == Exit::NeedsApproval {
        problem.help = format!(
            "each approver runs 'keyraft --operator FOLDER approval approve NUMBER' for {}, also you if you are one. \
             Then run this command again",
            keyraft_core::domain::listed(approvals(remainders))
        );
    }
    Some(problem)
}

const NOT_TRIED: &str = "it waits for an earlier change";

fields! {
    struct Report {
        dry_run: bool,
        differs: bool,
        changes: Vec<Change>,
        remaining: Vec<Remaining>,
        prunable: Vec<Change>,
        clients: ClientFiles,
        warnings: Vec<String>,
    }
    struct Remaining(it: &Remainder) {
        change: Option<Change> = it.change.clone(),
        reason: String = it.error.as_ref().map_or(NOT_TRIED.into(), |error| error.message.clone()),
        request: Option<u64> = it.approval.map(|id| id.0),
    }
}

impl Report {
    fn text(&self, matches: bool, out: Option<&Path>) -> String {
        let mut lines = output::names(&self.changes);
        lines.extend(self.prunable.iter().map(|change| format!("note: --prune would {change}")));
        lines.extend(self.warnings.iter().map(|warning| format!("warning: {}", printable(warning))));
        for (client, files) in self.clients.iter().filter(|_| out.is_none() || !matches) {
            lines.extend(files.iter().map(|(name, text)| format!("==> {client}/{name} <==\n{text}")));
        }
        if !self.dry_run && self.changes.iter().any(|change| change.action == Verb::Create) {
            lines.push("note: no backup has these changes yet: run 'keyraft backup create'".into());
        }
        lines.extend(matches.then(|| match self.changes.is_empty() {
            true => "there is nothing to change".into(),
            false => "the changes were made".into(),
        }));
        lines.join("\n")
    }
}

// Plans and executes until nothing differs, or until all that is left has failed or waits for something.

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
    #[new(default)]
    step_warnings: Vec<String>,
    /// No step is tried twice after it has failed.
    #[new(default)]
    failures: BTreeMap<Change, Remainder>,
}

/// How far a pass through the plan has come.
struct Progress {
    pass: Pass,
    /// The timeouts since the last other result.
    timeouts: usize,
}

/// What a pass has done about a step.
enum Outcome {
    /// With its warnings.
    Made(Vec<String>),
    NotTried,
    /// This machine lacks something for it.
    Unprepared(Fault),
    Failed(Remainder),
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
        let progress = Mutex::new(Progress { pass: Pass::through(&self.plan), timeouts: 0 });
        let mut outcomes = Vec::new();
        for stage in self.plan.stages() {
            // An earlier stage may have created a partition.
            let facts = GroupFacts::default();
            let chains = stage.into_iter().map(|chain| self.execute_chain(chain, &facts, &progress));
            let chains: Vec<_> = futures::stream::iter(chains).buffered(REQUESTS_AT_ONCE_MAX).collect().await;
            outcomes.extend(chains.into_iter().flatten());
        }
        let source = self.source;
        let locate = source.locator();
        for (step, outcome) in std::mem::take(&mut self.plan.steps).into_iter().zip(outcomes) {
            let failure = match outcome {
                Outcome::Made(warnings) => {
                    self.step_warnings.extend(warnings);
                    self.changes.push(step.change);
                    continue;
                }
                Outcome::NotTried => None,
                Outcome::Unprepared(fault) => Some(Remainder {
                    change: Some(step.change.clone()),
                    error: Some(locate(fault)),
                    approval: None,
                }),
                Outcome::Failed(failure) => Some(failure),
            };
            self.failures.extend(failure.map(|failure| (step.change.clone(), failure)));
            self.plan.steps.push(step);
        }
        progress.into_inner().timeouts
    }

    async fn execute_chain(
        &self,
        chain: Chain<'_>,
        facts: &GroupFacts,
        progress: &Mutex<Progress>,
    ) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for step in chain {
            let outcome = self.try_step(step, facts, progress).await;
            let failure = match &outcome {
                Outcome::Failed(failure) => Some(failure),
                _ => self.failures.get(&step.change),
            };
            if !matches!(outcome, Outcome::Made(_)) {
                progress.lock().pass.leave(step, failure.is_some_and(|it| it.approval.is_some()));
            }
            outcomes.push(outcome);
        }
        outcomes
    }

    async fn try_step(&self, step: &Step, facts: &GroupFacts, progress: &Mutex<Progress>) -> Outcome {
        let turn = progress.lock().pass.turn_of(step);
        if turn == Turn::Later
            || progress.lock().timeouts >= TIMEOUTS_MAX
            || self.failures.contains_key(&step.change)
        {
            return Outcome::NotTried;
        }
        if let Err(fault) = self.executor.prepare(&step.request) {
            return Outcome::Unprepared(fault);
        }
        // The steps that one outage catches together count as one.
        let before = progress.lock().timeouts;
        let result = self.executor.execute(step, facts).await;
        let timeouts = &mut progress.lock().timeouts;
        *timeouts = if result.as_ref().is_err_and(is_temporary) { (before + 1).max(*timeouts) } else { 0 };
        result.map_or_else(|error| self.failure(step, turn, error), Outcome::Made)
    }

    /// No other step has run since the error, so the newest request for approval is that of this one.
    fn failure(&self, step: &Step, turn: Turn, error: CommandError) -> Outcome {
        let approval = self.executor.client.member.take_unapproved();
        // Such a step is approved already, and its client is not.
        if turn == Turn::RequestOnly && error.exit == Exit::NotFound {
            return Outcome::NotTried;
        }
        let Change { action, kind, name, .. } = &step.change;
        // A member says that of its one request, but a reader would take it for the whole file.
        let why = error.message.replace(". Nothing was changed", "").replace(". Nothing was created", "");
        let error = Some(CommandError { message: format!("cannot {action} {kind} {name}: {why}"), ..error });
        Outcome::Failed(Remainder { change: Some(step.change.clone()), error, approval })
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
