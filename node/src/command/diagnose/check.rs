//! `check`, of a running member or of a stopped one.

use crate::command::prelude::*;
use crate::command::report::spinner;
use crate::engine;
use crate::secret::SecretSource;
use crate::serve::deployment;
use keyraft::operations::status::Attention;
use keyraft_protocol::{Damage, DamagedPart, ScrubReport};

/// The status waits for a primary, and then for silent members.
const STATUS_WAIT: Duration = Duration::from_secs(4);

/// Test the capabilities of the token with temporary keys, and look for problems
#[derive(Debug, Args)]
pub struct Check {
    /// Also let the running member read every envelope from its disk, compare each key in its token with that key's
    /// envelope, and repair what is damaged
    #[arg(long)]
    pub deep: bool,
    /// With --deep: run the check in the background, at the slow pace of the daily scrub, and do not wait for it
    #[arg(long, requires = "deep")]
    pub background: bool,
}

impl Action for Check {
    const TASK: Task = Task::Diagnose(1);
    const EXAMPLES: &[&str] = &["check", "check --deep"];

    fn scope(&self) -> Scope {
        Scope::OneMember
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if global.is_member_running()? {
            warn_about_short_pin(global);
            return self.at_member(global);
        }
        let config = self.prepare_offline(global)?;
        let mut findings = runtime(true)?.block_on(engine::check_stopped(&config))?;
        let not_deep =
            "no key was compared, because --deep needs a running member: start it, and check again";
        findings.errors.extend(self.deep.then(|| not_deep.into()));
        if findings.errors.is_empty() && keyraft_engine::member::data_dir::load(&config.member.dir).is_ok() {
            let start = global.invocation().start_advice(&deployment::of_stopped_member(&config));
            findings.notes.push(format!(
                "the member is not running, so only its files and its token were checked: {start}"
            ));
        }
        let notes = findings.notes.iter().map(|n| format!("note: {n}"));
        let lines: Vec<String> = findings.errors.iter().map(|e| format!("error: {e}")).chain(notes).collect();
        let fields = StoppedMember { errors: findings.errors.clone(), notes: findings.notes };
        with_findings(&findings.errors, CommandOutput::new(show_findings(&lines).text, fields), global.json)
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        // Dependencies, repaired damage and what needs attention do not change the exit code.
        if self.background {
            client.request(typed::begin_scrub(true)).await?;
            return Ok(CommandOutput::done(
                "the member has begun a scrub: 'keyraft status' shows its progress",
            ));
        }
        let report = if self.deep { Some(scrub(client, global.json).await?) } else { None };
        // The findings must be shown even if the status fails.
        let status = tokio::time::timeout(STATUS_WAIT, client.status_report(global.invocation()));
        let status = async { Ok(status.await.ok().and_then(Result::ok)) };
        let (mut lines, status) = tokio::try_join!(client.request(typed::check()), status)?;
        let interruption = report.as_ref().and_then(|report| report.interrupted.as_ref());
        lines.extend(interruption.map(|why| format!("not everything was verified: {why}")));
        let mut view = show_findings(&lines);
        if let Some(status) = status {
            let warnings = Vec::from_iter(status.attention.iter().map(Attention::sentence));
            view = view.with_dependencies(&status.facts.dependencies).with_warnings(&warnings);
        }
        if let Some(report) = &report {
            view.text = format!("{}\n{}", scrub_report(report), view.text);
            view = view.with(Deep { deep: Scrub::new(report) });
        }
        with_findings(&lines, view, global.json)
    }
}

/// The deadline applies to each request, because the time of a scrub grows with the number of keys.
async fn scrub(client: Requests<'_>, json: bool) -> Result<ScrubReport> {
    let number = client.request(typed::begin_scrub(false)).await?;
    let spinner = spinner("verifying the envelopes and the token", json);
    loop {
        match client
            .request(typed::wait_for_scrub(number))
            .await
            .inspect_err(|_| spinner.finish_and_clear())?
        {
            Ok(report) => {
                spinner.finish_and_clear();
                return Ok(report);
            }
            Err(at) => spinner.set_message(format!("{} of {} objects are verified", at.done, at.total)),
        }
    }
}

/// The check of a running member reads its PIN too, if that is in a file that this user may read.
fn warn_about_short_pin(global: &Global) {
    if global.socket.is_none()
        && global.operator.is_none()
        && let Ok(config) = Config::load(&global.config)
        && matches!(config.token_pin, Some(SecretSource::File(_)))
        && let Ok(pin) = config.read_token_pin()
        && let Some(note) = keyraft_engine::member::short_pin_note(&config.token_config(pin))
    {
        eprintln!("note: {}", printable(&note));
    }
}

/// The findings of a member about itself.
pub(crate) fn show_findings(lines: &[String]) -> CommandOutput {
    let healthy = "this member, its token and its place in the group are healthy; 'keyraft status' shows \
                   the others";
    let text = if lines.is_empty() { healthy.to_string() } else { lines.join("\n") };
    CommandOutput::new(text, Findings { findings: lines.into() })
}

/// What a scrub has verified and repaired. The findings of `check` have what it has not.
fn scrub_report(report: &ScrubReport) -> String {
    let mut summary = format!(
        "envelopes read: {}; keys compared with the token by use: {}",
        report.envelopes, report.compared
    );
    for (count, what) in [
        (report.reimported, "imported again, because no use can compare them"),
        (report.not_in_token, "not in this token now"),
    ] {
        if count > 0 {
            summary += &format!("; {what}: {count}");
        }
    }
    let mut lines = vec![summary];
    lines.extend(report.repaired.iter().map(|damage| format!("repaired: {damage}")));
    let more = report.repaired_count.saturating_sub(report.repaired.len() as u64);
    lines.extend((more > 0).then(|| format!("repaired: {more} more, which the member's log names")));
    lines.join("\n")
}

fields! {
    struct Scrub(report: &ScrubReport) {
        complete: bool = report.interrupted.is_none(),
        envelopes: u64 = report.envelopes,
        keys_compared: u64 = report.compared,
        keys_reimported: u64 = report.reimported,
        keys_not_in_token: u64 = report.not_in_token,
        repaired_count: u64 = report.repaired_count,
        repaired: Vec<DamageFields> = report.repaired.iter().map(DamageFields::new).collect(),
        unrepaired_count: u64 = report.unrepaired_count,
        unrepaired: Vec<DamageFields> = report.unrepaired.iter().map(DamageFields::new).collect(),
    }
    struct DamageFields(damage: &Damage) {
        part: &'static str = match damage.part {
            DamagedPart::Envelope(_) => "envelope",
            DamagedPart::TokenCopy(_) => "token",
            DamagedPart::File => "file",
        },
        object: Option<ObjectId> = match damage.part {
            DamagedPart::Envelope(object) | DamagedPart::TokenCopy(object) => Some(object),
            DamagedPart::File => None,
        },
        label: Option<String> = damage.label.clone(),
        problem: String = damage.problem.clone(),
        outcome: String = damage.outcome.clone(),
    }
    struct Findings { findings: Vec<String> }
    struct StoppedMember { errors: Vec<String>, notes: Vec<String> }
    struct Deep { deep: Scrub }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_golden() {
        assert!(show_findings(&[]).text.starts_with("this member, its token"));
        assert_eq!(show_findings(&["a".into(), "b".into()]).text, "a\nb");
    }
}
