//! The steps that only `setup --restore` has.
//!
//! An operator's old folder never works again. A client's old folder works once the client is resumed, if it reaches the
//! new member and knows the backup's CA. Setup cannot tell that, so clients keep their old keys beside the new ones. KMIP
//! clients need no new files, because the CA of their port stays.
//!
//! Approvers get no folder. Whoever found the folders of all of them on this machine could approve alone.

use super::arguments::Setup;
use super::files::{self, Installation};
use super::plan::Group;
use crate::command::approval::sign_with_recovery_key;
use crate::command::backup::file::{describe_backup, verify_with};
use crate::command::client::enrollment::certify_client;
use crate::command::install::init::InitLock;
use crate::command::operator::replace_operator;
use crate::command::prelude::*;
use crate::files::text_file::Access;
use crate::recovery_key::PrivateKeySource;
use crate::secret::shell_quote;
use crate::serve::client_folder::committed_topology;
use keyraft_client::operator_folder::KEY;
use keyraft_core::domain::machine_client::owner;
use keyraft_core::domain::{ApplicationName, ApprovalId, Certification, GuardedAction, Principal};

/// How long setup waits for the restored group to replace its CA.
const NEW_AUTHORITY_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the whole backup with the recovery key. Changes nothing. The options that have formed the group may stay in the
/// command, because they describe the backup too.
pub(super) fn verify(options: &Setup, file: &Path, config: &Config, lock: InitLock) -> Result<Group> {
    let keeps_settings = || {
        let what = "a restored group keeps its label, its recovery key and its locking";
        CommandError::usage(what, "omit --label, --locked, --recovery-key-out and --no-recovery-key")
    };
    if options.no_recovery_key || options.recovery_key_out.is_some() {
        return Err(keeps_settings());
    }
    if options.recovery_key.is_empty() {
        let what = "only the private recovery key decrypts a backup";
        return Err(CommandError::usage(what, "add --recovery-key FILE"));
    }
    let first = config.formation.as_ref().and_then(|formation| formation.peers.first());
    if let Some(first) = first.filter(|first| **first != config.member.advertise) {
        let help = format!("run this at {first}. Here, omit --restore, and give the public --recovery-key");
        return Err(CommandError::refused("only the first peer restores a group", help));
    }
    let recovery_key = PrivateKeySource::read(&options.recovery_key)?;
    let verified = verify_with(file, recovery_key.open()?)?
        .accepting_unconfirmed(options.accept_unconfirmed)
        .map_err(|error| CommandError::refused(error, ""))?;
    let (state, label) = (verified.state(), options.label.as_ref());
    if label.is_some_and(|label| state.group().is_none_or(|group| group.label != *label))
        || lock.locked && !state.is_locked()
    {
        return Err(keeps_settings());
    }
    eprintln!("the backup is intact: {}", describe_backup(&verified.summary()));
    let accepted_tokens =
        if first.is_some() { lock.accepted_names(config)? } else { Vec::from_iter(lock.accept_token) };
    Ok(Group::Restored { backup: file.into(), recovery_key, accepted_tokens })
}

/// Writes a folder for each client and operator that has none from an earlier attempt. That of the client `own` is for
/// the applications of this machine.
pub(super) async fn write_folders(
    client: Requests<'_>,
    installation: &Installation,
    own: &ApplicationName,
    recovery_key: Option<&PrivateKeySource>,
) -> Result<()> {
    wait_for_new_authority(client).await?;
    let folder = |kind: &str, name: &Name| {
        let all = installation.path(files::RESTORED_FOLDERS);
        files::create_dir(&all, Access { mode: 0o700, ..Access::PUBLIC })
            .map(|()| all.join(format!("{kind}-{name}")))
    };
    let (clients, status) = (client.request(typed::clients()).await?, client.status().await?);
    let peers = Vec::from_iter(status.members.iter().filter(|row| row.member != status.answered_by));
    for row in clients {
        // A peer that has joined meanwhile has a new client, which needs no second key.
        let is_of_peer = peers.iter().any(|peer| owner(&row.name, &peer.name) == Some(peer.member));
        if row.name != *own
            && (is_of_peer || row.tls.is_placeholder() || client.is_kmip_client(&row.name).await?)
        {
            continue;
        }
        let out = if row.name == *own { installation.staged_client() } else { folder("client", &row.name)? };
        if !out.join(KEY).exists() {
            let purpose = Certification::ReplaceClient { keep_old: true };
            let certify = async || certify_client(client, &row.name, &out, &purpose).await;
            run_approved(client, &row.name, recovery_key, certify).await?;
        }
    }
    let rules = client
        .request_if_allowed(&client.status().await?, typed::approval_rules())
        .await?
        .unwrap_or_default();
    for (name, _) in client.request(typed::operators()).await? {
        if rules.active.values().any(|rule| rule.operators.contains(&name)) {
            continue;
        }
        let out = folder("operator", &name)?;
        if !out.join(KEY).exists() {
            run_approved(client, &name, recovery_key, async || replace_operator(client, &name, &out).await)
                .await?;
        }
    }
    Ok(())
}

/// Gives the client or operator `name` a TLS key. If a rule holds that back, the recovery key approves it.
pub(super) async fn run_approved(
    client: Requests<'_>,
    name: &Name,
    recovery_key: Option<&PrivateKeySource>,
    certify: impl AsyncFn() -> Result<CommandOutput>,
) -> Result<()> {
    use GuardedAction::{AddClient, ReplaceClient, ReplaceOperator};
    let key = match (certify().await, recovery_key) {
        (Err(problem), Some(key)) if problem.exit == Exit::NeedsApproval => key.open()?,
        (result, _) => return result.map(drop),
    };
    let (me, mut last) = (Principal::of_user(rustix::process::geteuid().as_raw()), ApprovalId(0));
    while let Some(row) = client.request(typed::approval_after(last)).await? {
        let request = &row.status.request;
        let certifies = request.steps.iter().all(|step| {
            matches!(&step.action, AddClient(who, ..) | ReplaceClient(who, _) | ReplaceOperator(who, _) if who == name)
        });
        if certifies && request.requester == me {
            client.request(typed::approve(request.id, sign_with_recovery_key(request, &key)?)).await?;
        }
        last = request.id;
    }
    certify().await.map(drop)
}

/// New folders should have the new CA. Their holders also learn of it later, so a late rotation is no failure.
async fn wait_for_new_authority(client: Requests<'_>) -> Result<()> {
    let end = Clock.now() + NEW_AUTHORITY_TIMEOUT;
    while committed_topology(client).await?.is_authority_exposed && Clock.now() < end {
        tokio::time::sleep(limits::RECONNECT_MIN).await;
    }
    Ok(())
}

/// What the operator has to do before other machines join, each with its command or path.
pub(super) fn next_steps(installation: &Installation, mut step: impl FnMut(&str, &str)) {
    step(
        "Approval rules still hold. If the group has any, let the recovery key approve a new folder for each approver",
        "keyraft operator add NAME --replace --out NAME; keyraft approval approve NUMBER --recovery-key FILE",
    );
    step(
        "Repeat what was deleted, revoked or changed after the backup",
        "keyraft key list; keyraft client list; keyraft operator list",
    );
    step(
        "Resume the clients, whose old folders are refused until then. Remove the recovery key from this machine",
        "keyraft client resume --all",
    );
    let pin = installation.path(files::USER_PIN);
    if !pin.exists() {
        let group = if installation.has_own_user() {
            format!(" -g {}", files::APPLICATIONS_GROUP)
        } else {
            String::new()
        };
        step(
            "The PINs are those of the backup. Store the user PIN, without a line break, for applications and new members",
            &format!("install -m 640{group} FILE {}", shell_quote(&pin)),
        );
    }
    let folders = installation.path(files::RESTORED_FOLDERS);
    if folders.exists() {
        step(
            "Move the new folders to all operators, and to the applications that cannot connect. KMIP clients need none. Delete the rest",
            &folders.display().to_string(),
        );
        step(
            "End the old key of each application that uses its new folder",
            "keyraft client set NAME --revoke-old-keys",
        );
    }
    step(
        "On each old member that will join again, stop it and move its files away",
        "systemctl stop keyraft; mv /etc/keyraft /etc/keyraft.old; mv /var/lib/keyraft /var/lib/keyraft.old",
    );
}
