//! `apply`. It reports success only after it has read the group again and found no difference.

use super::execute::{ClientFiles, Executor};
use super::file::{Declared, Source};
use super::plan::{Change, Context, Plan, Verb, plan};
use super::present::Present;
use crate::command::prelude::*;
use crate::command::streams;

/// Room for about 100,000 keys.
const FILE_MAX_BYTES: usize = 16 << 20;
/// How often a plan may be no shorter than an earlier one, before the command gives way to whatever undoes its changes.
const SETBACKS_MAX: usize = 3;

/// Make partitions, keys, clients, grants, quotas, options and host configurations match a file. No key is ever deleted
/// or replaced
#[derive(Debug, Args)]
pub struct Apply {
    /// TOML file in the format of 'keyraft export', or - for standard input
    file: PathBuf,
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
        let bytes =
            streams::read_or_advise(Some(&self.file), FILE_MAX_BYTES, "leave out keys: they stay anyway")?;
        let source = Source::new(
            streams::file(Some(&self.file)).unwrap_or("standard input".as_ref()).display(),
            &bytes,
        );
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
        let report = Report { dry_run: self.dry_run, ..Report::default() };
        let mut run = Run { source, file, prune: self.prune, executor, report };
        let plan = run.compare().await?;
        run.report.differs = !plan.steps.is_empty();
        let problem = if self.dry_run {
            run.report.changes.extend(plan.steps.into_iter().map(|step| step.change));
            let help = "without --dry-run, the command makes these changes";
            run.report
                .differs
                .then(|| CommandError::new(Exit::Differs, "the group differs from the file", help))
        } else {
            match run.converge(plan, self.prune && global.should_ask()).await {
                Err(error) if run.report.changes.is_empty() && run.executor.files.is_empty() => {
                    return Err(error);
                }
                result => result.err().map(|error| error.about("the file was applied only in part")),
            }
        };
        run.report.clients = run.executor.files;
        run.report.warnings.extend(run.executor.warnings);
        let text = run.report.text(problem.is_none(), self.out.as_deref());
        with_problem(CommandOutput::new(text, run.report), problem, global.json)
    }
}

struct Run<'a> {
    source: Source,
    file: Declared,
    prune: bool,
    executor: Executor<'a>,
    report: Report,
}

impl Run<'_> {
    async fn compare(&mut self) -> Result<Plan> {
        let group =
            Present::read(self.executor.client, Some(&self.file)).await.map_err(CommandError::of_query)?;
        let unfinished =
            group.clients.keys().filter(|name| self.executor.is_unfinished(name)).cloned().collect();
        let context = Context { prune: self.prune, now: Clock.unix(), unfinished };
        let mut plan = plan(&self.file, &group, &context).map_err(|fault| self.source.locate(fault))?;
        plan.warnings.retain(|warning| !self.report.warnings.contains(warning));
        self.report.warnings.append(&mut plan.warnings);
        self.report.prunable = std::mem::take(&mut plan.prunable);
        Ok(plan)
    }

    async fn converge(&mut self, mut plan: Plan, should_ask: bool) -> Result<()> {
        let (mut shortest, mut setbacks) = (usize::MAX, 0);
        while let Some(first) = plan.steps.first() {
            setbacks += usize::from(plan.steps.len() >= shortest);
            shortest = shortest.min(plan.steps.len());
            if setbacks > SETBACKS_MAX {
                let what = format!("the group keeps changing, and still needs this: {}", first.change);
                return Err(CommandError::new(
                    Exit::TryAgain,
                    what,
                    "check whether another file is applied too",
                ));
            }
            for step in &plan.steps {
                self.executor.prepare(&step.request).map_err(|fault| self.source.locate(fault))?;
            }
            if should_ask && plan.steps.iter().any(|step| step.change.action != Verb::Create) {
                plan.steps.iter().for_each(|step| eprintln!("{}", step.change));
                confirm("This makes the changes above. A removal cannot be undone.")?;
            }
            plan = self.execute(plan).await?;
        }
        Ok(())
    }

    /// Returns what remains to be done.
    async fn execute(&mut self, plan: Plan) -> Result<Plan> {
        for step in plan.steps {
            let Err(error) = self.executor.execute(&step.request).await else {
                self.report.changes.push(step.change);
                continue;
            };
            // The group also refuses a change that a simultaneous run has just made.
            if matches!(error.exit, Exit::Refused | Exit::NotFound)
                && let Ok(rest) = self.compare().await
                && rest.steps.iter().all(|other| other.change != step.change)
            {
                return Ok(rest);
            }
            let Change { action, kind, name, .. } = step.change;
            // A member says that of its one request, but a reader would take it for the whole file.
            let why = error.message.replace(". Nothing was changed", "").replace(". Nothing was created", "");
            return Err(CommandError { message: format!("cannot {action} {kind} {name}: {why}"), ..error });
        }
        self.compare().await
    }
}

fields! {
    #[derive(Default)]
    struct Report {
        dry_run: bool,
        differs: bool,
        changes: Vec<Change>,
        prunable: Vec<Change>,
        clients: ClientFiles,
        warnings: Vec<String>,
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
