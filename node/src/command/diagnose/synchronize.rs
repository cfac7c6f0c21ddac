//! Invitations, `recovery-mode` and `synchronize`.

use crate::cli::{RecoveryKind, RecoveryMode};
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{AutoRecovery, GroupOption, ServingRole};
use keyraft_protocol::{ClientRequest, typed};
use serde_json::json;

/// The request for an invitation.
pub(crate) fn invite(life: u64, is_standby: bool) -> typed::TypedRequest<String> {
    typed::invite(life, if is_standby { ServingRole::Standby } else { ServingRole::Active })
}

/// The output of an invitation.
pub(super) fn invitation(text: &str) -> CommandOutput {
    CommandOutput::line(text, json!({"invitation": text}))
}

/// `recovery-mode`.
pub(super) async fn recovery_mode(
    client: Requests<'_>,
    options: &RecoveryMode,
) -> Result<CommandOutput, CommandError> {
    let retries = match options.mode {
        RecoveryKind::Manual => 0,
        RecoveryKind::Auto if options.retries == 0 => {
            let remedy = "use another number, or 'keyraft option set auto_recovery 0'";
            return Err(CommandError::usage("recovery-mode auto cannot have --retries 0", remedy));
        }
        RecoveryKind::Auto => options.retries,
    };
    let recovery = AutoRecovery { retries, interval_seconds: options.interval };
    client.change(ClientRequest::SetOption(GroupOption::AutoRecovery(recovery))).await?;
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
