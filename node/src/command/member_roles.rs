//! Commands for the roles and the recovery of members, and `synchronize`.

use super::member_lookup::find_member;
use super::run_change;
use crate::cli::{Member, RecoveryKind, RecoveryMode};
use crate::exit::{CommandError, Exit};
use crate::member_client::{MemberClient, request};
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{AutoRecovery, GroupOption, ServingRole};
use keyraft_protocol::{ClientRequest, typed};
use serde_json::json;
use std::time::Duration;

/// Executes the commands of `member`, except for its list and removal.
pub(super) async fn member(
    client: &dyn MemberClient,
    limit: Duration,
    command: &Member,
) -> Result<CommandOutput, CommandError> {
    match command {
        Member::AddStandby(options) => {
            let life_seconds = options.life;
            Ok(invitation(&request(client, limit, typed::invite_standby(life_seconds)).await?))
        }
        Member::Activate(one) => {
            let (member, serving_role) =
                (find_member(client, limit, &one.member).await?, ServingRole::Active);
            run_change(client, limit, ClientRequest::SetServingRole { member, serving_role }).await?;
            Ok(CommandOutput::done(format!("{member} is active: it serves while it is in sync")))
        }
        Member::Standby(one) => {
            let (member, serving_role) =
                (find_member(client, limit, &one.member).await?, ServingRole::Standby);
            run_change(client, limit, ClientRequest::SetServingRole { member, serving_role }).await?;
            Ok(CommandOutput::done(format!(
                "{member} is a standby: it serves only while no active member does"
            )))
        }
        Member::Recover(one) => {
            let member = find_member(client, limit, &one.member).await?;
            run_change(client, limit, ClientRequest::RecoverMember(member)).await?;
            Ok(CommandOutput::done(format!("{member} rejoins as soon as it is reachable and has caught up")))
        }
        other => Err(CommandError::usage(format!("{other:?} is handled by another function"), "")),
    }
}

/// The output of an invitation.
pub(super) fn invitation(text: &str) -> CommandOutput {
    CommandOutput::line(text, json!({"invitation": text}))
}

/// `recovery-mode`.
pub(super) async fn recovery_mode(
    client: &dyn MemberClient,
    limit: Duration,
    options: &RecoveryMode,
) -> Result<CommandOutput, CommandError> {
    let retries = match options.mode {
        RecoveryKind::Manual => 0,
        RecoveryKind::Auto if options.retries == 0 => {
            let remedy = "use another number, or 'keyraft recovery-mode manual'";
            return Err(CommandError::usage("recovery-mode auto cannot have --retries 0", remedy));
        }
        RecoveryKind::Auto => options.retries,
    };
    let recovery = AutoRecovery { retries, interval_seconds: options.interval };
    run_change(client, limit, ClientRequest::SetOption(GroupOption::AutoRecovery(recovery))).await?;
    Ok(CommandOutput::line(output::recovery_text(&recovery), output::recovery_json(&recovery)))
}

/// The report of `synchronize`. It is printed even if something failed, which is an error.
pub(super) fn synchronized(answer: typed::Synchronized, json: bool) -> Result<CommandOutput, CommandError> {
    let (rows, totals, more) = answer;
    let view = output::synchronized(&rows, &totals, more);
    let failures: u64 = totals.iter().map(|(_, totals)| totals.cannot).sum();
    if failures == 0 && rows.iter().all(|row| row.action.urgency() > 0) {
        return Ok(view);
    }
    super::print(&view, json)?;
    Err(CommandError::new(
        Exit::CheckFailed,
        "some members or objects could not be synchronized",
        "the output above shows the reasons. Everything else was synchronized",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_mode_is_parsed_from_numbers() {
        let expected = |retries, interval_seconds| Some(AutoRecovery { retries, interval_seconds });
        assert_eq!(AutoRecovery::parse("-1"), expected(-1, 1));
        assert_eq!(AutoRecovery::parse("0"), expected(0, 1));
        assert_eq!(AutoRecovery::parse("5,60"), expected(5, 60));
        for invalid in ["", "x", "-2", "501", "5,", "5,0", "5,x", "5,60,7", "5,86401"] {
            assert_eq!(AutoRecovery::parse(invalid), None, "{invalid}");
        }
    }
}
