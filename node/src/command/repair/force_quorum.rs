//! `force-quorum`: shows what will be lost, asks for confirmation, and starts a new cluster epoch with one
//! survivor.

use crate::command::prelude::*;
use crate::engine::open_member_storage;
use keyraft_core::bounded_read;
use keyraft_engine::member::{RecoveryCheck, RecoveryPlan};
use std::io::BufRead;

/// Continue with this member alone, after a majority of the members is permanently lost. The
/// member must be stopped
#[derive(Debug, Args)]
pub struct ForceQuorum {
    /// Confirm without typing the group's id (--yes is not enough). The other members are removed, and data that only
    /// they have is lost
    #[arg(long)]
    pub discard_other_members: bool,
}

impl Action for ForceQuorum {
    const TASK: Task = Task::Dangerous(3);
    const EXAMPLES: &[&str] = &["force-quorum"];

    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let config = self.prepare_offline(global)?;
        runtime(true)?.block_on(force(&config, self.discard_other_members))
    }
}

async fn force(config: &Config, is_confirmed: bool) -> Result<CommandOutput> {
    let (storage, member) = (open_member_storage(config).await?, config.member_config()?);
    let survivor = RecoveryPlan::examine(&member, storage.log, storage.store).await?;
    let check = survivor.check().clone();
    if is_confirmed {
        eprint!("{check}");
    } else {
        eprint!("If you continue, {check}");
        confirm_group(&check.group.to_string(), std::io::stdin().lock())?;
    }
    let result = survivor.force_new_cluster(&member).await?;
    let text = format!(
        "{} is now the only member of group {} (epoch {}). Start it with 'keyraft serve'. To use the other \
         machines again, empty their data directories and let them join with new invitations",
        result.member, result.group, result.next
    );
    let lost = result.lost.iter().cloned();
    let lost = lost.map(|(id, name, address, answers)| LostMember {
        member: id.to_string(),
        name,
        address,
        answers,
    });
    Ok(CommandOutput::new(text, NewEpoch::new(&result)).with(Lost { lost: lost.collect() }))
}

/// Asks the operator to type the group's id.
pub(crate) fn confirm_group(group: &str, input: impl BufRead) -> Result<()> {
    eprint!("Nothing has been changed yet. To continue, type the group's id: ");
    let typed = bounded_read::line(input, limits::TYPED_LINE_MAX_BYTES)
        .map_err(|e| CommandError::io("reading standard input", &e))?;
    if typed.trim() == group {
        return Ok(());
    }
    let what = "wrong group id. Nothing was changed";
    Err(CommandError::refused(what, "run the command again and type the id exactly"))
}

fields! {
    pub(crate) struct NewEpoch(result: &RecoveryCheck) {
        group: String = result.group.to_string(),
        member: String = result.member.to_string(),
        epoch: u32 = result.next.0,
        objects: usize = result.objects,
        warnings: Vec<String> = result.warnings.clone(),
    }
    struct Lost { lost: Vec<LostMember> }
    struct LostMember { member: String, name: String, address: String, answers: bool }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmation_accepts_only_the_group_id() {
        assert_eq!(confirm_group("00ff", &b"00ff\n"[..]), Ok(()));
        for typed in ["", "\n", "yes\n", "00fe\n"] {
            let problem = confirm_group("00ff", typed.as_bytes()).expect_err(typed);
            assert!(problem.exit == Exit::Refused && problem.message.contains("Nothing was changed"));
        }
    }
}
