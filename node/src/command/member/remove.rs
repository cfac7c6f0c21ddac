//! `member remove`, and what an operator states about the machine of a removed member.

use crate::command::member_lookup::{find_member, warn_if_last};
use crate::command::prelude::*;
use crate::command::repair::force_quorum::confirm_group;
use keyraft::operations::{Removed, last_removed_named, removed_named};
use keyraft_core::domain::{Feature, LogIndex, MachineState, ManagementChange};
use std::io::stdin;

/// Options of `member remove`.
#[derive(Debug, Args)]
pub struct Remove {
    /// Name or id of the member. With --machine, also of one that was removed before
    pub member: MemberName,
    #[command(flatten)]
    machine: Statement,
}

/// What an operator states about a member's machine.
#[derive(Debug, Args)]
pub(super) struct Statement {
    /// State what has become of its machine. A member that does not answer may still serve, so without this, its removal
    /// and later revocations are not final
    #[arg(long, value_enum, value_name = "STATE")]
    machine: Option<Machine>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Machine {
    /// It is switched off, and this member will never run again
    Off,
    /// Its files are erased too, so the secrets that it knew need not be replaced
    Wiped,
}

impl Remove {
    pub(super) async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let group = client.status().await?;
        let is_open = |member| {
            group.absent_machines.iter().any(|machine| machine.member == member && !machine.lacks.is_empty())
        };
        let stated = self.machine.stated();
        if let Some(member) =
            removed_before(&group, &self.member).filter(|id| stated.is_some() || is_open(*id))
        {
            let text = match stated {
                Some(machine) => format!("the machine of the removed member {member} counts as {machine}"),
                None => format!("{member} was removed before"),
            };
            let verdict = self.machine.repeat(client, &group, member).await?;
            return with_problem(CommandOutput::done(text), verdict, global.json);
        }
        let member = find_member(client, &self.member).await?;
        self.check_statement(&group, member)?;
        let mut warnings = ask(client, &group, member, global).await?;
        let (removed, verdict) = self.machine.remove(client, group, member, global).await?;
        warnings.extend(removed.warnings);
        let clients =
            String::from_iter(removed.clients.iter().map(|name| format!(", with the client {name}")));
        let text = format!(
            "{member} is removed permanently{clients}. The SMK is being rotated: see 'keyraft smk show'"
        );
        let view =
            CommandOutput::done(text).with_vacancies(&removed.vacated, |_| true).with_warnings(&warnings);
        with_problem(view, verdict, global.json)
    }

    /// A statement about an old machine must not remove the member that has taken its name.
    fn check_statement(&self, group: &GroupStatus, member: MemberId) -> Result<()> {
        let MemberName::Name(name) = &self.member else { return Ok(()) };
        let is_in_sync = group.members.iter().any(|row| row.member == member && row.in_sync);
        if self.machine.stated().is_none() || !is_in_sync {
            return Ok(());
        }
        let Some(old) = last_removed_named(group, name) else { return Ok(()) };
        Err(CommandError::usage(
            format!(
                "'{name}' is the name of {member}, which is in sync, and of the removed member {old}. Nothing was changed"
            ),
            "give the id instead of the name",
        ))
    }
}

/// The id of this member if the group does not have it any more.
pub(super) fn removed_before(group: &GroupStatus, member: &MemberName) -> Option<MemberId> {
    match member {
        MemberName::Id(id) => group.members.iter().all(|row| row.member != *id).then_some(*id),
        MemberName::Name(name) => removed_named(group, name),
    }
}

/// Returns the warnings about what is lost with the member.
async fn ask(
    client: Requests<'_>,
    group: &GroupStatus,
    member: MemberId,
    global: &Global,
) -> Result<Vec<String>> {
    let name = group.members.iter().find(|row| row.member == member).map(|row| &row.name);
    let mut warnings = warn_if_last(client, group, member).await;
    // The group refuses to remove its primary or an unknown member, and says why.
    let is_removable = name.is_some() && group.primary != Some(member);
    if is_removable && let Ok(Some(warning)) = client.quorum_lost_with(group, member).await {
        eprintln!("warning: {warning}");
        warnings.push(warning);
    }
    if global.should_ask() && !warnings.is_empty() {
        eprintln!("If you continue, {member} is removed from group {}.", group.group);
        confirm_group(&group.group.to_string(), stdin().lock())?;
    } else if let Some(name) = name.filter(|_| global.should_ask()) {
        confirm(&format!(
            "This removes {member} ('{name}'). It can return only as a new member, and must not be started as it is."
        ))?;
    }
    Ok(warnings)
}

impl Statement {
    fn stated(&self) -> Option<MachineState> {
        self.machine.map(|machine| match machine {
            Machine::Off => MachineState::Off,
            Machine::Wiped => MachineState::Wiped,
        })
    }

    /// For a member that was removed before. Returns the error for a removal that is still not final.
    pub(super) async fn repeat(
        &self,
        client: Requests<'_>,
        group: &GroupStatus,
        member: MemberId,
    ) -> Result<Option<CommandError>> {
        if let Some(machine) = self.stated().filter(|_| group.supports(Feature::Finality)) {
            client.manage(ManagementChange::DeclareMachine(member, machine)).await?;
        }
        Ok(client.confirm_after(LogIndex(0)).await.err().map(Into::into))
    }

    /// Removes a member, and returns the error for a removal that is not final. The removal never waits for the statement,
    /// because the machine may be in the wrong hands.
    pub(super) async fn remove(
        &self,
        client: Requests<'_>,
        group: GroupStatus,
        member: MemberId,
        global: &Global,
    ) -> Result<(Removed, Option<CommandError>)> {
        let mut removed = client.remove_member(group, member).await?;
        if let Some(machine) = self.stated() {
            declare(client, &mut removed, member, machine).await?;
        }
        let mut verdict = removed.confirm(client).await;
        let is_silent =
            verdict.as_ref().is_err_and(|failure| failure.lacking.iter().any(|(id, _)| *id == Some(member)));
        let question = format!(
            "{member} is removed, but it did not answer, so it may still serve. Continue only if its machine is off, and \
             this member will never run again."
        );
        if is_silent && global.should_ask() && confirm(&question).is_ok() {
            declare(client, &mut removed, member, MachineState::Off).await?;
            verdict = removed.confirm(client).await;
        }
        Ok((removed, verdict.err().map(Into::into)))
    }
}

async fn declare(
    client: Requests<'_>,
    removed: &mut Removed,
    member: MemberId,
    machine: MachineState,
) -> Result<()> {
    if removed.accept_statement() {
        return Ok(client.manage(ManagementChange::DeclareMachine(member, machine)).await?);
    }
    removed.warnings.push(format!(
        "the group cannot record now that the machine is {machine}. If 'keyraft status' names it later, run 'keyraft member \
         remove {member} --machine {machine}'"
    ));
    Ok(())
}
