//! `check`, of a running member or of a stopped one.

use crate::command::dependencies::dependencies;
use crate::command::prelude::*;
use crate::command::report::{spinner, with_findings};
use crate::config::Config;
use crate::engine;
use crate::output::DependencyView;
use crate::secret::SecretSource;
use keyraft_core::limits;
use keyraft_protocol::{Damage, DamagedPart, ScrubReport};
use serde_json::Value;

/// Test the capabilities of the token with temporary keys, and look for problems
#[derive(Debug, Args)]
pub struct Check {
    /// Also let the running member read every envelope from its disk, compare every key in its token with it, and
    /// repair what is damaged
    #[arg(long)]
    pub deep: bool,
    /// Only begin that, at the slow pace of the daily scrub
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
        let notes = findings.notes.iter().map(|n| format!("note: {n}"));
        let lines: Vec<String> = findings.errors.iter().map(|e| format!("error: {e}")).chain(notes).collect();
        let mut output = show_findings(&lines);
        output.json = json!({"errors": findings.errors, "notes": findings.notes});
        with_findings(&findings.errors, output, global.json)
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        // Dependencies and repaired damage are notes, and do not change the exit code.
        if self.background {
            client.request(typed::begin_scrub(true)).await?;
            return Ok(CommandOutput::done(
                "the member has begun a scrub: 'keyraft status' shows its progress",
            ));
        }
        let report = if self.deep { Some(scrub(client, global.json).await?) } else { None };
        let ask = async {
            let group = client.status().await.ok()?;
            Some((dependencies(client, &group).await.ok()?, group.members))
        };
        // A copy of a member refuses this until the deadline, and its finding must still be shown.
        let notes = async { Ok(tokio::time::timeout(limits::ATTEMPT, ask).await.ok().flatten()) };
        let (mut lines, notes) = tokio::try_join!(client.request(typed::check()), notes)?;
        let interruption = report.as_ref().and_then(|report| report.interrupted.as_ref());
        lines.extend(interruption.map(|why| format!("not everything was verified: {why}")));
        let mut view = show_findings(&lines);
        if let Some((dependencies, members)) = notes {
            let is_in_sync = |id| members.iter().any(|row| row.member == id && row.in_sync);
            view = DependencyView::new(&dependencies, is_in_sync).append_to(view);
        }
        if let Some(deep) = report.as_ref().map(scrub_report) {
            view.text = format!("{}\n{}", deep.text, view.text);
            view.json["deep"] = deep.json;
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
        && matches!(config.token.pin, Some(SecretSource::File(_)))
        && let Ok(pin) = engine::read_token_pin(&config)
        && let Some(note) =
            engine::short_pin_note(&engine::token_config(&config, engine::slot_choice(&config), pin))
    {
        eprintln!("note: {}", printable(&note));
    }
}

/// The findings of a member about itself.
pub(crate) fn show_findings(lines: &[String]) -> CommandOutput {
    let healthy = "this member, its token and its place in the group are healthy; 'keyraft status' shows \
                   the others";
    let text = if lines.is_empty() { healthy.to_string() } else { lines.join("\n") };
    CommandOutput { text, json: json!({"findings": lines}) }
}

/// What a scrub has verified and repaired. The findings of `check` have what it has not.
fn scrub_report(report: &ScrubReport) -> CommandOutput {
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
    let json = json!({
        "complete": report.interrupted.is_none(),
        "envelopes": report.envelopes,
        "keys_compared": report.compared,
        "keys_reimported": report.reimported,
        "keys_not_in_token": report.not_in_token,
        "repaired_count": report.repaired_count,
        "repaired": report.repaired.iter().map(damage_json).collect::<Value>(),
        "unrepaired_count": report.unrepaired_count,
        "unrepaired": report.unrepaired.iter().map(damage_json).collect::<Value>(),
    });
    CommandOutput { text: lines.join("\n"), json }
}

fn damage_json(damage: &Damage) -> Value {
    let (part, object) = match damage.part {
        DamagedPart::Envelope(object) => ("envelope", Some(object.0)),
        DamagedPart::TokenCopy(object) => ("token", Some(object.0)),
        DamagedPart::File => ("file", None),
    };
    json!({"part": part, "object": object, "label": damage.label, "problem": damage.problem, "outcome": damage.outcome})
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
