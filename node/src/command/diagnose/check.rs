//! `check` of a running member.

use super::dependencies::dependencies;
use super::group::{findings, spinner};
use crate::cli::Check;
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::output::{self, CommandOutput, DependencyView};
use keyraft_core::limits;
use keyraft_protocol::{ScrubReport, typed};

/// Dependencies and repaired damage are notes, and do not change the exit code.
pub(super) async fn run(
    client: Requests<'_>,
    options: &Check,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    if options.background {
        client.request(typed::begin_scrub(true)).await?;
        return Ok(CommandOutput::done("the member has begun a scrub: 'keyraft status' shows its progress"));
    }
    let report = if options.deep { Some(scrub(client, json).await?) } else { None };
    let ask = async {
        let group = client.status().await.ok()?;
        Some((dependencies(client, &group).await.ok()?, group.members))
    };
    // A copy of a member refuses this until the deadline, and its finding must still be shown.
    let notes = async { Ok(tokio::time::timeout(limits::ATTEMPT, ask).await.ok().flatten()) };
    let (mut lines, notes) = tokio::try_join!(client.request(typed::check()), notes)?;
    let interruption = report.as_ref().and_then(|report| report.interrupted.as_ref());
    lines.extend(interruption.map(|why| format!("not everything was verified: {why}")));
    let mut view = output::findings(&lines);
    if let Some((dependencies, members)) = notes {
        let is_in_sync = |id| members.iter().any(|row| row.member == id && row.in_sync);
        view = DependencyView::new(&dependencies, is_in_sync).append_to(view);
    }
    if let Some(deep) = report.as_ref().map(output::scrub_report) {
        view.text = format!("{}\n{}", deep.text, view.text);
        view.json["deep"] = deep.json;
    }
    findings(&lines, view, json)
}

/// The deadline applies to each request, because the time of a scrub grows with the number of keys.
async fn scrub(client: Requests<'_>, json: bool) -> Result<ScrubReport, CommandError> {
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
