//! The steps of setup that need a running member.

use super::arguments::Setup;
use super::files::{self, Installation};
use super::plan::Mode;
use super::processes::StartedMember;
use super::{repetition, restore};
use crate::command::client::enrollment::add_client;
use crate::command::credentials::pending_key;
use crate::command::prelude::*;
use crate::member_client::SocketClient;
use crate::recovery_key::PrivateKeySource;
use crate::serve::client_folder;
use keyraft_core::domain::machine_client::{client_name, owner};
use keyraft_core::domain::{Feature, ManagementChange};
use keyraft_core::staged_file::directory_of;
use keyraft_engine::member::FIRST_MEMBER;
use keyraft_protocol::{ClientRow, LockStatus};
use std::collections::BTreeSet;

/// How long a new member may take to get in sync. One with peers waits for them without a limit.
const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(180);
/// How often setup says why it waits.
const NOTE_INTERVAL: Duration = Duration::from_secs(15);

/// The group as the running member knows it.
pub(super) async fn describe(config: &Config) -> Result<(GroupStatus, Option<LockStatus>)> {
    let client = SocketClient::for_person(config.member.socket.clone());
    let client = Requests::new(&client, limits::ATTEMPT);
    let status = client.status().await?;
    if status.is_from_removed_member && !config.rejoins() {
        return Err(CommandError::refused(
            format!("{}, whose files are on this machine, was removed from its group", status.answered_by),
            format!(
                "stop it, and move {} and {} away. Then set up a new member",
                directory_of(&config.path).display(),
                config.member.dir.display()
            ),
        ));
    }
    // After a start, the state may still be from before the member's admission.
    if status.members.iter().all(|row| row.member != status.answered_by) {
        return Err(not_ready("its group does not list it"));
    }
    let lock = client.lock_status(&status).await?;
    Ok((status, lock))
}

fn not_ready(why: &str) -> CommandError {
    CommandError::new(Exit::TryAgain, why, "")
}

/// True if this member has created its group.
pub(super) fn is_founder(mode: Mode, member: MemberId) -> bool {
    mode == Mode::NewGroup || mode == Mode::Peers && member == FIRST_MEMBER
}

/// An older group gets the record with its upgrade.
async fn record_machine(client: Requests<'_>, name: &Name, member: MemberId) -> Result<()> {
    let is_recorded = client.request(typed::status_at_read_index()).await?.supports(Feature::ClientOrigins);
    if is_recorded {
        client.manage(ManagementChange::SetMachine(name.clone(), Some(member))).await?;
    }
    Ok(())
}

pub(super) struct Steps<'a> {
    pub installation: &'a Installation,
    pub config: &'a Config,
    pub options: &'a Setup,
    /// None if an earlier setup has finished.
    pub mode: Option<Mode>,
    /// The key with which the group was restored.
    pub recovery_key: Option<PrivateKeySource>,
    /// The timeout of a request.
    pub limit: Duration,
}

impl Steps<'_> {
    /// Waits until the member is in sync, and gives the applications of this machine a certificate and a configuration.
    pub async fn run(&self, member: &mut StartedMember) -> Result<(GroupStatus, Option<LockStatus>)> {
        let client = SocketClient::for_person(self.config.member.socket.clone());
        let client = Requests::new(&client, self.limit);
        let (status, lock) = self.wait(member, async || describe(self.config).await).await?;
        if self.mode != Some(Mode::Rejoin) {
            repetition::check_group(self.installation, self.options, &status, lock.as_ref())?;
        }
        if self.mode == Some(Mode::Peers)
            && !is_founder(Mode::Peers, status.answered_by)
            && self.options.group_so_pin_file.is_none()
        {
            // The group has the random PIN of its founder. The file is gone if this step is repeated.
            let _ = std::fs::remove_file(self.installation.path(files::SO_PIN));
        }
        let (status, lock) = self.wait(member, async || self.check_in_sync(client).await).await?;
        match self.mode {
            Some(Mode::Peers | Mode::Rejoin) => {
                self.wait(member, async || self.add_client(client, &status).await).await?
            }
            Some(_) => self.add_client(client, &status).await.map_err(|problem| CommandError {
                help: "check 'keyraft status', then run 'keyraft setup' again".into(),
                ..problem
            })?,
            None => {}
        }
        if self.mode.is_some_and(|mode| mode != Mode::NewGroup) {
            self.check_user_pin().await?;
        }
        Ok((status, lock))
    }

    /// A member of a locked group passes if it cannot get in sync without a ceremony.
    async fn check_in_sync(&self, client: Requests<'_>) -> Result<(GroupStatus, Option<LockStatus>)> {
        let standing = client.request_if_allowed(&client.status().await?, typed::standing()).await?;
        if let Some(why) = standing.and_then(|standing| standing.unconfirmed) {
            return Err(not_ready(&why));
        }
        let (status, lock) = describe(self.config).await?;
        let me = status.answered_by;
        let awaits_ceremony =
            status.primary.is_some() && lock.as_ref().is_some_and(|lock| lock.waiting.contains(&me));
        if !awaits_ceremony && !status.members.iter().any(|row| row.member == me && row.in_sync) {
            return Err(not_ready("it is not in sync"));
        }
        Ok((status, lock))
    }

    async fn add_client(&self, client: Requests<'_>, status: &GroupStatus) -> Result<()> {
        let (installation, me) = (self.installation, status.answered_by);
        let name = self.free_client_name(&client.request(typed::clients()).await?, me)?;
        if self.mode == Some(Mode::Restore) {
            restore::write_folders(client, installation, &name, self.recovery_key.as_ref()).await?;
        }
        let (staged, listed) = (installation.staged_client(), client.request(typed::clients()).await?);
        let installed = installation.client_key();
        // The applications of a machine that joins again keep their client, with its grants.
        if let Some(kept) = listed.iter().find(|row| Some(row.tls) == installed && row.name != name) {
            // Any other client may be shared with other machines.
            let is_from_setup = owner(&kept.name, &self.config.member.name).is_some();
            return if is_from_setup { record_machine(client, &kept.name, me).await } else { Ok(()) };
        }
        if !staged.join(keyraft_client::operator_folder::KEY).exists() {
            let add = async || add_client(client, &name, &staged, None).await;
            restore::run_approved(client, &name, self.recovery_key.as_ref(), add).await?;
        }
        record_machine(client, &name, me).await?;
        if self.config.rejoins() && self.mode.is_some_and(Mode::has_peers) {
            client.remove_unrecorded_clients(&client.status().await?, &self.config.member.name).await?;
        }
        let topology = client_folder::committed_topology(client).await?;
        installation.install_client(&topology, &client.kmip_authorities().await?)
    }

    /// The usual name of the machine's client, or the next one if somebody else has given that to a client.
    fn free_client_name(&self, listed: &[ClientRow], me: MemberId) -> Result<Name> {
        let staged = self.installation.staged_client();
        let own_keys = [self.installation.client_key(), self.installation.staged_client_key()];
        let is_foreign = |row: &&ClientRow| {
            !own_keys.contains(&Some(row.tls))
                && !pending_key(&staged, &format!("client-{}", row.name)).exists()
        };
        let taken = BTreeSet::from_iter(listed.iter().filter(is_foreign).map(|row| &row.name));
        let prefixes = [String::new()].into_iter().chain((2..).map(|number: usize| format!("{number}-")));
        let mut names = prefixes.map(|prefix| client_name(&(prefix + &self.config.member.name), me));
        let free = names.find(|name| !name.as_ref().is_ok_and(|name| taken.contains(name)));
        free.expect("the names never end").map_err(CommandError::unexpected)
    }

    /// The group's PIN may have changed since it was formed. Applications would lock their client with the old one.
    async fn check_user_pin(&self) -> Result<()> {
        let Ok(pin) = self.installation.read(files::USER_PIN) else { return Ok(()) };
        let login = keyraft::ConnectOptions::new()
            .member(&self.config.member.socket)
            .pin(pin.as_str())
            .timeout(limits::ATTEMPT);
        let tried = async { keyraft::Group::connect_with(login)?.find("setup").await };
        if let Err(keyraft::Error::WrongPin(_)) = tried.await {
            let (path, aside) =
                (self.installation.path(files::USER_PIN), self.installation.path("user-pin.refused"));
            std::fs::rename(&path, aside).map_err(|e| files::file_error("renaming", &path, &e))?;
            eprintln!(
                "warning: the group has another user PIN: run 'keyraft setup' again with it as --group-pin-file"
            );
        }
        Ok(())
    }

    /// Repeats a step while the member runs, and the step may still succeed.
    async fn wait<T>(&self, member: &mut StartedMember, step: impl AsyncFn() -> Result<T>) -> Result<T> {
        let limit = if self.mode.is_some() { IN_SYNC_TIMEOUT } else { self.limit };
        let (end, mut next_note) = (Clock.now() + limit, Clock.now() + NOTE_INTERVAL);
        loop {
            member.check_running(&self.config.member.socket)?;
            let reason = match step().await {
                Err(problem) if matches!(problem.exit, Exit::TryAgain | Exit::Unreachable) => problem.message,
                // In a container, the member would end with this command.
                Err(problem)
                    if problem.exit == Exit::NeedsApproval && self.mode.is_some_and(Mode::has_peers) =>
                {
                    tokio::time::sleep(NOTE_INTERVAL).await;
                    problem.message
                }
                result => return result,
            };
            if Clock.now() >= end && !self.mode.is_some_and(Mode::has_peers) {
                let what = format!("the member is not ready after {} s: {reason}", limit.as_secs());
                let help = "check that the other members can connect to its member.advertise, and read its log. \
                            Then run 'keyraft setup' again";
                return Err(CommandError::new(Exit::TryAgain, what, help));
            }
            if Clock.now() >= next_note {
                eprintln!("waiting for the member: {reason}");
                next_note = Clock.now() + NOTE_INTERVAL;
            }
            tokio::time::sleep(limits::RECONNECT_MIN).await;
        }
    }
}
