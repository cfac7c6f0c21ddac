//! Commands for the group and its members.

use super::dependencies::dependencies;
use super::member_lookup::{find_member, find_optional_member};
use super::member_roles;
use super::places::{forget_member, remove_member};
use crate::cli::{Command, Global, Member, Options, PinCommand, PinRole};
use crate::confirmation::{confirm, should_ask};
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::option_warning::option_warning;
use crate::output::{self, CommandOutput, Risks};
use crate::secret;
use crate::time_format::format_utc;
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{
    DirectChanges, GroupOption, Name, OPTIONS, ObjectId, OptionInfo, PartialKeys, PartitionId, Role,
    ServiceMode, ServingRole, WeakKeys,
};
use keyraft_core::limits;
use keyraft_protocol::{ClientRequest, CoverageRow, GroupStatus, typed};
use serde_json::json;
use std::io::IsTerminal;
use std::time::Duration;

pub(super) async fn run(
    client: Requests<'_>,
    command: &Command,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    match command {
        Command::Invite { options, standby, accept_token, .. } => {
            if let Some(name) = accept_token {
                super::ceremony::accept_token(client, name).await?;
            }
            Ok(member_roles::invitation(&client.request(member_roles::invite(options.life, *standby)).await?))
        }
        Command::Check(options) => super::check::run(client, options, json).await,
        Command::Synchronize => {
            let spinner = spinner("comparing the group's state with every member's token", json);
            let answer = client.request(typed::synchronize()).await;
            spinner.finish_and_clear();
            member_roles::synchronized(answer?, json)
        }
        Command::Coverage => Ok(output::coverage(&coverage(client, json).await?)),
        Command::StepDown { to } => {
            let to = find_optional_member(client, to.as_ref()).await?;
            client.change(ClientRequest::StepDown { to }).await?;
            let primary = client.status().await?.primary.map(|m| m.to_string());
            let text = primary
                .as_ref()
                .map_or("the primary has stepped down".into(), |m| format!("the primary is now {m}"));
            Ok(CommandOutput::line(text, json!({"done": true, "primary": primary})))
        }
        Command::Recover(_) => match client.request(typed::recover()).await? {
            None => Ok(CommandOutput::done("this member rejoins as soon as it has caught up")),
            Some(lines) if lines.is_empty() => {
                Ok(CommandOutput::done("the token works: there is nothing to recover"))
            }
            Some(lines) => findings(&lines, output::findings(&lines), json),
        },
        // `run` in the crate root handles all other commands.
        other => Err(CommandError::usage(format!("{other:?} needs no running member"), "")),
    }
}

/// The output of `status`.
pub async fn status_view(client: Requests<'_>) -> Result<CommandOutput, CommandError> {
    let group = client.status().await?;
    // At the same time, because each waits for silent members.
    let (reports, callers, risks) = tokio::try_join!(
        client.request_if_allowed(&group, typed::health_reports()),
        client.request_if_allowed(&group, typed::callers()),
        risks(client, &group)
    )?;
    let group = output::with_refused_keys(group, reports.as_deref().unwrap_or_default());
    let callers = callers.unwrap_or_default();
    let addresses = if reports.is_some() { client.request(typed::addresses()).await? } else { Vec::new() };
    let mut view =
        output::status_with_risks(&group, reports.as_deref(), &addresses, &callers, &risks, Clock.unix());
    if let Some(backup) = risks.backup.map(|backup| output::backup_status(backup, Clock.unix())) {
        view.text = format!("{}\n{}", view.text, backup.text);
        view.json["backup"] = backup.json;
    }
    Ok(view)
}

/// Without what this caller has no permission for, or what a release is too old for.
pub(crate) async fn risks(client: Requests<'_>, group: &GroupStatus) -> Result<Risks, CommandError> {
    let copies = async {
        let (is_copy, copies) =
            client.request_if_allowed(group, typed::copies()).await.map_err(Err)?.unwrap_or_default();
        // A copy refuses the other requests, which would be repeated until their deadline.
        if is_copy {
            return Err(Ok(Risks { is_copy, copies, ..Risks::default() }));
        }
        // An upgrade is when this is needed most, so the group's level does not matter.
        let standing = client.request_if_supported(typed::standing()).await.map_err(Err)?;
        // All other findings of such a member are about a history that is not the group's.
        if standing.as_ref().is_some_and(|standing| standing.conflicts.contains(&group.answered_by)) {
            return Err(Ok(Risks { standing, copies, ..Risks::default() }));
        }
        Ok((copies, standing))
    };
    let dependents = client.request_if_allowed(group, typed::dependent_applications());
    // One after the other, because a command has five connections.
    let in_turn = async { (client.places(group).await, dependencies(client, group).await) };
    let others = async { Ok(tokio::join!(dependents, in_turn)) };
    let ((copies, standing), (dependents, (places, dependencies))) = match tokio::try_join!(copies, others) {
        Ok(all) => all,
        Err(result) => return result,
    };
    // Every application depends on the only member.
    let dependents = dependents?.filter(|_| group.members.len() > 1).unwrap_or_default();
    let backup = client.request_if_allowed(group, typed::backup_status()).await?;
    let (certificates, lock, failed_lookups, scrubs) = tokio::try_join!(
        client.request_if_allowed(group, typed::certificates()),
        client.lock_status(group),
        async { Ok(failed_lookups(client).await) },
        // During an upgrade, the member answers for itself if its own release can.
        client.request_if_supported(typed::scrub_status())
    )?;
    Ok(Risks {
        scrubs: scrubs.unwrap_or_default(),
        places: places?,
        backup,
        lock,
        failed_lookups,
        certificates,
        dependencies: dependencies?,
        dependents,
        copies,
        is_copy: false,
        standing,
    })
}

/// They only explain other findings, so any error leaves them out. The group's feature level does not matter, because
/// a new member that reaches nobody does not know it.
async fn failed_lookups(client: Requests<'_>) -> Vec<keyraft_protocol::FailedLookup> {
    let typed = typed::failed_lookups();
    let answer = client.member.call(typed.request, client.limit.min(limits::ATTEMPT)).await;
    answer.and_then(typed.read).unwrap_or_default()
}

/// The problems that a member found: an error if there are any.
pub(super) fn findings(
    lines: &[String],
    view: CommandOutput,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    if lines.is_empty() {
        return Ok(view);
    }
    super::print(&view, json)?;
    Err(super::found(lines))
}

/// Shows progress on a terminal.
pub(super) fn spinner(text: &str, json: bool) -> indicatif::ProgressBar {
    if json || !std::io::stderr().is_terminal() {
        return indicatif::ProgressBar::hidden();
    }
    let spinner = indicatif::ProgressBar::new_spinner().with_message(text.to_string());
    spinner.enable_steady_tick(Duration::from_millis(100));
    spinner
}

/// All rows of `coverage`, requested in several pages.
pub(crate) async fn coverage(client: Requests<'_>, json: bool) -> Result<Vec<CoverageRow>, CommandError> {
    let total = client.status().await?.objects;
    let progress = spinner("asking every member", json);
    let mut all: Vec<CoverageRow> = Vec::new();
    loop {
        let after: Option<ObjectId> = all.last().map(|row| row.object);
        let (rows, more) = client.request(typed::coverage(after)).await?;
        let end = rows.is_empty() || !more;
        all.extend(rows);
        progress.set_message(format!("{} of {total} objects", all.len()));
        if end {
            progress.finish_and_clear();
            return Ok(all);
        }
    }
}

pub(super) async fn member(
    client: Requests<'_>,
    command: &Member,
    global: &Global,
) -> Result<CommandOutput, CommandError> {
    match command {
        Member::List => {
            let (group, mut reports) = (client.status().await?, None);
            if group.members.iter().any(|member| !member.in_sync && member.reason.is_none()) {
                reports = client.request_if_allowed(&group, typed::health_reports()).await?;
            }
            Ok(output::members(&output::with_refused_keys(group, &reports.unwrap_or_default())))
        }
        Member::CanStop(one) => super::status::can_stop(client, &one.member, global.json).await,
        Member::Remove { member } => remove_member(client, member, should_ask(global.yes, global.json)).await,
        Member::Forget { member } => forget_member(client, member).await,
        Member::SetPriority { member, priority } => {
            let member = find_member(client, member).await?;
            let change = ClientRequest::SetPriority { member, priority: *priority };
            client.change(change).await?;
            Ok(CommandOutput::done(format!("{member} has priority {priority}")))
        }
        Member::SetAddress { member, address } => {
            let member = find_member(client, member).await?;
            let warnings = client.request(typed::set_member_address(member, address.clone())).await?;
            Ok(CommandOutput::done(format!("{member} is looked for at {address}")).with_warnings(&warnings))
        }
        Member::SetWeight { member, weight } => {
            let member = find_member(client, member).await?;
            client.change(ClientRequest::SetWeight { member, weight: *weight }).await?;
            Ok(CommandOutput::done(format!("{member} has weight {weight}")))
        }
        Member::AddStandby(options) => {
            Ok(member_roles::invitation(&client.request(member_roles::invite(options.life, true)).await?))
        }
        Member::Activate(one) => {
            let member = find_member(client, &one.member).await?;
            client
                .change(ClientRequest::SetServingRole { member, serving_role: ServingRole::Active })
                .await?;
            Ok(CommandOutput::done(format!("{member} is active: it serves while it is in sync")))
        }
        Member::Standby(one) => {
            let member = find_member(client, &one.member).await?;
            client
                .change(ClientRequest::SetServingRole { member, serving_role: ServingRole::Standby })
                .await?;
            Ok(CommandOutput::done(format!(
                "{member} is a standby: it serves only while no active member does"
            )))
        }
        Member::Readmit(one) => {
            let member = find_member(client, &one.member).await?;
            client.change(ClientRequest::RecoverMember(member)).await?;
            Ok(CommandOutput::done(format!("{member} rejoins as soon as it is reachable and has caught up")))
        }
    }
}

pub(super) async fn option(
    client: Requests<'_>,
    command: &Options,
    global: &Global,
) -> Result<CommandOutput, CommandError> {
    match command {
        Options::Get { name } => Ok(output::option(find_option(name)?, &client.status().await?)),
        Options::List => Ok(output::options(&client.status().await?)),
        Options::Set { name, value } => {
            let option = parse_option(name, value)?;
            let group = client.status().await?;
            let kept = group.options.audit_keep_mib.0;
            if let GroupOption::AuditKeepMib(limit) = option
                && limit.0 != 0
                && (kept == 0 || limit.0 < kept)
                && should_ask(global.yes, global.json)
            {
                confirm(&format!(
                    "This deletes each member's audit records beyond {value} MiB. That cannot be undone."
                ))?;
            }
            client.change(ClientRequest::SetOption(option)).await?;
            let text = format!("{name} is {value}{}", option_note(option));
            Ok(match option_warning(option, group.options, group.members.len()) {
                Some(warning) => CommandOutput::line(
                    format!("{text}\nwarning: {warning}"),
                    json!({"done": true, "warnings": [warning]}),
                ),
                None => CommandOutput::done(text),
            })
        }
    }
}

pub(super) async fn pin(client: Requests<'_>, command: &PinCommand) -> Result<CommandOutput, CommandError> {
    let PinCommand::Set(options) = command;
    let (role, name) = match options.role {
        PinRole::User => (Role::User, "user's"),
        PinRole::So => (Role::SecurityOfficer, "security officer's"),
    };
    let (file, environment) = (options.pin_file.as_ref(), options.pin_env.as_ref());
    let source =
        secret::first_source(file, environment, options.pin_credential.as_ref()).ok_or_else(|| {
            CommandError::usage("no PIN was specified", "use --pin-file, --pin-env or --pin-credential")
        })?;
    let pin = crate::engine::group_pin(&source, secret::SecretPurpose::NewPin)?;
    let default: Name = PartitionId::DEFAULT_NAME.parse().expect("is a valid name");
    let other = options.partition.clone().filter(|partition| *partition != default);
    let place =
        other.as_ref().map(|partition| format!(" of the partition '{partition}'")).unwrap_or_default();
    let has_space = pin.0.starts_with(b" ") || pin.0.ends_with(b" ");
    let note = if has_space { ", including the space at its beginning or end" } else { "" };
    let done = format!("the {name} PIN{place} was set{note}");
    let keep_old_seconds =
        u64::try_from(options.keep_old.unwrap_or_default().as_millis().div_ceil(1000)).unwrap_or(u64::MAX);
    client
        .change(ClientRequest::SetPin { partition: other.unwrap_or(default), role, pin, keep_old_seconds })
        .await?;
    if keep_old_seconds == 0 {
        return Ok(CommandOutput::done(done));
    }
    let until = format_utc(UnixMillis(Clock.unix().0.saturating_add(keep_old_seconds.saturating_mul(1000))));
    let mut output = CommandOutput::done(format!(
        "{done}. An old PIN and its logins stay valid until about {until}: before then, give all applications the new \
         PIN, and restart them"
    ));
    output.json["old_pin_until"] = json!(until);
    Ok(output)
}

/// The consequence of an option that its name does not reveal.
fn option_note(option: GroupOption) -> &'static str {
    match option {
        GroupOption::AllowInmemoryImport(true) => {
            ": new keys of types that some member's token cannot unwrap (on SoftHSM 2.6.1: Ed25519, \
             Ed448, X25519, X448, and secrets whose length is not a multiple of 8 bytes; on the embedded \
             token: post-quantum keys) \
             are in clear text in the memory of every member's process while they are created and imported. \
             Their encrypted envelope contains the key's value, which the group's storage master key (SMK) \
             does not protect. All other keys are created as before"
        }
        GroupOption::AllowInmemoryImport(false) => {
            ": new keys no longer pass through the members' memory. Existing keys that did are kept, and new \
             members import them too"
        }
        GroupOption::DirectChanges(DirectChanges::Adopt) => {
            ": the next 'keyraft synchronize' adds objects that were created in a member's own slot to the \
             group. Objects that were deleted there are deleted in the whole group"
        }
        GroupOption::PartialKeys(PartialKeys::Refuse) => {
            ": a member that has joined without some keys cannot rejoin after its next absence. 'keyraft status' names \
             such members"
        }
        GroupOption::AuditUses(true) => {
            ": each use adds about 250 bytes to a member's audit log, whose oldest records are deleted beyond \
             audit_keep_mib"
        }
        GroupOption::WeakKeys(WeakKeys::Allow) => {
            ": RSA keys of 1,024 to 2,047 bits can be created from now on. They can be factored with enough \
             effort: use them only for old systems that support nothing longer"
        }
        GroupOption::WeakKeys(WeakKeys::Refuse) => {
            ": new RSA keys below 2,048 bits are refused. Existing ones can still be used"
        }
        GroupOption::ServiceMode(ServiceMode::ActivePassive) => {
            ": only the primary uses keys. While there is none, the first reachable member in election order does"
        }
        GroupOption::ServiceMode(ServiceMode::Distributed) => {
            ": members distribute the calls of applications that know one address. Applications that know \
             several select members themselves, as before"
        }
        _ => "",
    }
}

fn find_option(name: &str) -> Result<&'static OptionInfo, CommandError> {
    OPTIONS.iter().find(|option| option.name == name).ok_or_else(|| {
        let names: Vec<&str> = OPTIONS.iter().map(|option| option.name).collect();
        CommandError::usage(
            format!("there is no option '{name}'"),
            format!("the options are {}", names.join(", ")),
        )
    })
}

fn parse_option(name: &str, value: &str) -> Result<GroupOption, CommandError> {
    let option = find_option(name)?;
    (option.parse)(value).ok_or_else(|| {
        CommandError::usage(format!("{name} cannot be '{value}'"), format!("use {}", option.values))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_parsed_by_name() {
        assert_eq!(parse_option("partial_keys", "allow"), Ok(GroupOption::PartialKeys(PartialKeys::Allow)));
        assert_eq!(parse_option("allow_inmemory_import", "true"), Ok(GroupOption::AllowInmemoryImport(true)));
        for (name, value, remedy) in [
            ("partial_keys", "maybe", "refuse or allow"),
            ("allow_inmemory_import", "1", "true or false"),
            ("isolated_service", "x", "serve or fence"),
            ("primary_override", "yes", "true or false"),
            ("uptime_margin_s", "86401", "from 0s to 86400s"),
            ("direct_changes", "keep", "undo or adopt"),
            ("weak_keys", "true", "refuse or allow"),
            ("service_mode", "passive", "balanced, active-passive or distributed"),
            ("x", "y", "partial_keys"),
        ] {
            let problem = parse_option(name, value).expect_err(name);
            assert!(problem.help.contains(remedy), "{problem}");
        }
    }
}
