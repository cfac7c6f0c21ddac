//! `member`: the roles of members, and their removal, which leaves vacant places.

mod leave; // removes members without losing the quorum
mod remove; // removes a member, and asks about its machine

use super::member_lookup::{find_member, vacant_places};
use super::prelude::*;
use keyraft::operations::status;
use keyraft_core::domain::{ManagementChange, Place, ServingRole};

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
    Remove(remove::Remove),
    /// Remove members as 'member remove' does. Transfers the role of the primary if necessary, and refuses if the others
    /// would have no quorum
    Leave(leave::Leave),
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
                if group.members.iter().any(|member| !member.in_sync && member.reason.is_none()) {
                    reports = client.request_if_allowed(&group, typed::health_reports()).await?;
                }
                Ok(output::members(&output::with_refused_keys(group, &reports.unwrap_or_default())))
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
