//! `member` and `step-down`: the roles of members, and their removal, which leaves vacant places.

use std::io::stdin;

use keyraft::operations::{Removed, Urgency, last_removed_named, removed_named, status};
use keyraft_core::domain::{Feature, LogIndex, MachineState, ManagementChange, Place, ServingRole};

use super::member_lookup::{find_member, find_optional_member, vacant_places};
use super::prelude::*;
use crate::command::member_lookup::warn_if_last;
use crate::command::repair::force_quorum::confirm_group;

/// Manage members: list, roles, recovery, removal
#[derive(Debug, Subcommand)]
pub enum Member {
    /// List the members
    List,
    /// Check that keys can still be used and changed while a member is stopped. Exits with 9 if they cannot
    CanStop(OneMember),
    /// Make a standby member active
    Activate(OneMember),
    /// Make a member a standby member, which has all keys but serves only while no active member does
    Standby(OneMember),
    /// Readmit a member to the in-sync set
    Readmit(OneMember),
    /// Remove a member permanently, with the client that setup has added for its machine. Its id is never used again.
    /// The next member that joins with the same name inherits its weight, and its places in host configurations and in
    /// the orders of virtual addresses
    Remove(Remove),
    /// Remove members as 'member remove' does. Transfers the role of the primary if necessary, and refuses if the others
    /// would have no quorum
    Leave(Leave),
    /// Drop a removed member's places in host configurations and virtual addresses. A later member with the same name
    /// then does not inherit them
    Forget {
        /// Name or id of the removed member
        member: MemberName,
    },
    /// Tell this member the new address of another member, after all members have moved. Needs no quorum
    SetAddress {
        /// Name or id of the member that has moved
        member: MemberName,
        /// New address of that member
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Set the priority of a member for the selection of the primary
    SetPriority {
        /// Name or id of the member
        member: MemberName,
        /// 0 to 255. The lowest value is preferred. The default is 128
        priority: u8,
    },
    /// Set a member's share of new application processes in the service mode 'distributed'
    SetWeight {
        /// Name or id of the member
        member: MemberName,
        /// 0 to 1000. The default is 1. With 0, the member gets calls only while no other member is healthy
        #[arg(value_parser = clap::value_parser!(u32).range(0..=i64::from(limits::WEIGHT_MAX)))]
        weight: u32,
    },
}

/// One member.
#[derive(Debug, Args)]
pub struct OneMember {
    /// Name or id of the member
    pub member: MemberName,
}

impl Action for Member {
    const TASK: Task = Task::ManageGroup(1);
    const EXAMPLES: &[&str] = &[
        "member list",
        "member can-stop berlin",
        "member standby berlin",
        "member activate berlin",
        "member readmit berlin",
        "member set-address berlin 192.0.2.7:7400",
        "member set-priority berlin 1",
        "member set-weight berlin 40",
        "member remove berlin",
        "member remove berlin --machine off",
        "member leave berlin --if-present",
        "member forget berlin",
    ];
    const VERB_TASKS: &[(&str, &str)] = &[
        ("Commands", "list can-stop standby activate readmit set-address set-priority set-weight"),
        ("Dangerous commands", "remove leave forget"),
    ];

    fn question(&self) -> Option<String> {
        let question = "drops the member's vacant places in host configurations and address orders";
        matches!(self, Self::Forget { .. }).then(|| question.into())
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::List => {
                let (group, mut reports) = (client.status().await?, None);
                if group
                    .members
                    .iter()
                    .any(|member| member.awaits_operator || !member.in_sync && member.reason.is_none())
                {
                    reports = client.request_if_allowed(&group, typed::health_reports()).await?;
                }
                Ok(output::members(&output::with_reported_reasons(group, &reports.unwrap_or_default())))
            }
            Self::CanStop(one) => can_stop(client, &one.member, global.json).await,
            Self::Remove(remove) => remove.run(client, global).await,
            Self::Leave(leave) => leave.run(client, global).await,
            Self::Forget { member } => forget_member(client, member).await,
            Self::SetPriority { member, priority } => {
                let member = find_member(client, member).await?;
                let change = ClientRequest::SetPriority { member, priority: *priority };
                client.change(change).await?;
                Ok(CommandOutput::done(format!("{member} has priority {priority}")))
            }
            Self::SetAddress { member, address } => {
                let member = find_member(client, member).await?;
                let warnings = client.request(typed::set_member_address(member, address.clone())).await?;
                Ok(CommandOutput::done(format!("{member} is looked for at {address}"))
                    .with_warnings(&warnings))
            }
            Self::SetWeight { member, weight } => {
                let member = find_member(client, member).await?;
                client.change(ClientRequest::SetWeight { member, weight: *weight }).await?;
                Ok(CommandOutput::done(format!("{member} has weight {weight}")))
            }
            Self::Activate(one) | Self::Standby(one) => {
                let (serving_role, meaning) = match self {
                    Self::Activate(_) => (ServingRole::Active, "active: it serves while it is in sync"),
                    _ => (ServingRole::Standby, "a standby: it serves only while no active member does"),
                };
                let member = find_member(client, &one.member).await?;
                client.set_serving_role(member, serving_role).await?;
                Ok(CommandOutput::done(format!("{member} is {meaning}")))
            }
            Self::Readmit(one) => {
                let member = find_member(client, &one.member).await?;
                client.change(ClientRequest::RecoverMember(member)).await?;
                Ok(CommandOutput::done(format!(
                    "{member} rejoins as soon as it is reachable and has caught up"
                )))
            }
        }
    }
}

/// An error if the group would lose its quorum, a key or an application while the member is stopped.
async fn can_stop(client: Requests<'_>, member: &MemberName, json: bool) -> Result<CommandOutput> {
    let (member, group) = (find_member(client, member).await?, client.status().await?);
    if group.members.iter().all(|row| row.member != member) {
        let remedy = "'keyraft member list' shows the names and ids of the members";
        return Err(CommandError::new(Exit::NotFound, format!("there is no member {member}"), remedy));
    }
    let result = status::can_stop(member, &client.gather_status(group).await?.with_reports()?);
    let problem =
        CommandError::new(Exit::CheckFailed, format!("{member} cannot stop now"), "see 'keyraft status'");
    with_problem(crate::status::show_can_stop(&result), (!result.can_stop).then_some(problem), json)
}

async fn forget_member(client: Requests<'_>, member: &MemberName) -> Result<CommandOutput> {
    let places = vacant_places(client).await?;
    let (former, text) = match member {
        MemberName::Id(id) => (Some(*id).filter(|id| places.is_former(*id)), id.to_string()),
        MemberName::Name(name) => (places.former_named(name), format!("'{name}'")),
    };
    let former = former.ok_or_else(|| {
        let what = format!("there is no former member {text} with a vacant place");
        CommandError::new(Exit::NotFound, what, "'keyraft status' shows the vacant places")
    })?;
    client.manage(ManagementChange::ForgetMember(former)).await?;
    Ok(CommandOutput::done(format!(
        "the vacant places of {text} were dropped: {}",
        Place::list(&places.of(former))
    )))
}

// `member remove`, and what an operator states about the machine of a removed member.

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
struct Statement {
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
    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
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
        let (removed, verdict) = self.machine.remove(client, group, member, Urgency::Urgent, global).await?;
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
fn removed_before(group: &GroupStatus, member: &MemberName) -> Option<MemberId> {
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
    async fn repeat(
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
    async fn remove(
        &self,
        client: Requests<'_>,
        group: GroupStatus,
        member: MemberId,
        urgency: Urgency,
        global: &Global,
    ) -> Result<(Removed, Option<CommandError>)> {
        let mut removed = client.remove_member(group, member, urgency).await?;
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

// `member leave`: a removal that scripts can run, because it never costs the quorum and can be repeated.

/// The members that leave.
#[derive(Debug, Args)]
pub struct Leave {
    /// Names or ids of the members. By default the member on this machine
    #[arg(value_name = "MEMBER")]
    pub members: Vec<MemberName>,
    /// Skip a member that the group does not have
    #[arg(long)]
    pub if_present: bool,
    #[command(flatten)]
    machine: Statement,
}

fields! {
    struct Left { members: Vec<String>, clients: Vec<Name> }
}

impl Leave {
    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let group = client.request(typed::status_at_read_index()).await?;
        let local = global.operator.is_none().then_some(group.answered_by);
        let mut leaving = self.select(&group, local)?;
        // A member that has left executes nothing more. One that is down does not count for the quorum of the others.
        let is_in_sync = |id| group.members.iter().any(|row| Some(row.member) == id && row.in_sync);
        leaving.sort_by_key(|(id, _)| (id.is_some() && *id == local, is_in_sync(*id)));
        let staying =
            group.members.iter().filter(|row| leaving.iter().all(|(id, _)| *id != Some(row.member)));
        let successor = staying.filter(|row| row.in_sync).max_by_key(|row| row.voter).map(|row| row.member);
        if successor.is_none() {
            return Err(CommandError::refused(
                "no member in sync would stay",
                "add or start another member first",
            ));
        }
        let (mut left, mut warnings) = (Left { members: Vec::new(), clients: Vec::new() }, Vec::new());
        let mut not_final = None;
        for member in self.members.iter().filter_map(|member| removed_before(&group, member)) {
            // A script that repeats the command must not take the second answer for finality.
            if let Some(machine) = group.absent_machines.iter().find(|machine| machine.member == member) {
                let verdict = self.machine.repeat(client, &group, member).await?;
                not_final = verdict.filter(|_| not_final.is_some() || !machine.lacks.is_empty());
            }
        }
        for (id, name) in leaving {
            let group = client.request(typed::status_at_read_index()).await?;
            if let Some(member) = id {
                if let Some(why) = client.quorum_lost_with(&group, member).await? {
                    let what = format!("{member} ('{name}') cannot leave now: {why}");
                    return Err(CommandError::refused(
                        what,
                        "start the other members, then run this command again",
                    ));
                }
                warnings.extend(warn_if_last(client, &group, member).await);
                if global.should_ask() {
                    confirm(&format!("This removes {member} ('{name}') and the client of its machine."))?;
                }
                client.request_if_allowed(&group, typed::check_removal(member)).await?;
                if group.primary == id {
                    client.step_down(successor).await?;
                }
                // A later removal covers the earlier ones, which a member that leaves next may have lacked.
                let removed;
                (removed, not_final) =
                    self.machine.remove(client, group, member, Urgency::Planned, global).await?;
                warnings.extend(removed.warnings);
                left.clients.extend(removed.clients);
                left.members.push(member.to_string());
            } else {
                left.clients.extend(client.remove_unrecorded_clients(&group, &name).await?);
            }
        }
        let mut lines: Vec<_> =
            left.members.iter().map(|member| format!("{member} has left the group")).collect();
        lines.extend(left.clients.iter().map(|name| format!("the client {name} was removed")));
        let text =
            if lines.is_empty() { "the group has none of these members".into() } else { lines.join("\n") };
        with_problem(CommandOutput::new(text, left).with_warnings(&warnings), not_final, global.json)
    }

    /// The ids and names. A name without an id may still have a client, if its member was removed during an upgrade.
    fn select(
        &self,
        group: &GroupStatus,
        local: Option<MemberId>,
    ) -> Result<Vec<(Option<MemberId>, String)>> {
        let mut wanted = self.members.clone();
        if wanted.is_empty() {
            let unnamed = || {
                CommandError::usage("with --operator, the member must be named", "see 'keyraft member list'")
            };
            wanted.push(MemberName::Id(local.ok_or_else(unnamed)?));
        }
        let mut selected = std::collections::BTreeSet::new();
        for member in wanted {
            let (row, text) = match &member {
                MemberName::Id(id) => (group.members.iter().find(|row| row.member == *id), id.to_string()),
                MemberName::Name(name) => {
                    (group.members.iter().find(|row| row.name == *name), format!("'{name}'"))
                }
            };
            selected.insert(match (row, member) {
                (Some(row), _) => (Some(row.member), row.name.clone()),
                (None, _) if !self.if_present => {
                    let help =
                        "'keyraft member list' shows the members. --if-present skips one that has left";
                    return Err(CommandError::new(
                        Exit::NotFound,
                        format!("there is no member {text}"),
                        help,
                    ));
                }
                (None, MemberName::Name(name)) => (None, name),
                (None, MemberName::Id(_)) => continue,
            });
        }
        Ok(selected.into_iter().collect())
    }
}

// `step-down`.

/// Transfer the role of the primary to another member
#[derive(Debug, Args)]
pub struct StepDown {
    /// Name or id of the new primary. The best candidate by default
    #[arg(long, value_name = "MEMBER")]
    to: Option<MemberName>,
}

impl Action for StepDown {
    const TASK: Task = Task::ManageGroup(11);
    const EXAMPLES: &[&str] = &["step-down --to berlin"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let to = find_optional_member(client, self.to.as_ref()).await?;
        let primary = client.step_down(to).await?.primary.map(|m| m.to_string());
        let text = primary
            .as_ref()
            .map_or("the primary has stepped down".into(), |m| format!("the primary is now {m}"));
        Ok(CommandOutput::done(text).with(NewPrimary { primary }))
    }
}

fields! {
    struct NewPrimary { primary: Option<String> }
}
