//! `member leave`: a removal that scripts can run, because it never costs the quorum and can be repeated.

use super::remove::{Statement, removed_before};
use crate::command::member_lookup::warn_if_last;
use crate::command::prelude::*;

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
    pub(super) async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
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
                (removed, not_final) = self.machine.remove(client, group, member, global).await?;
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
