//! Makes the plan. All inputs are read and checked here, before anything is written. On a terminal, questions complete the
//! options, and those that were given are the suggested answers.

use super::arguments::Setup;
use super::files::{self, Installation};
use super::invitation::{SetupInvitation, peers, read_invitation};
use super::plan::{
    DEFAULT_NAME, Group, INVITATION_VARIABLE, Mode, Plan, host_name, invitation_variable, random_pin,
};
use super::{recovery_key, restore, settings};
use crate::cli::global::typed_line;
use crate::command::install::init::InitLock;
use crate::config::{Config, address};
use crate::exit::{CommandError, Exit, Result};
use crate::recovery_key::files::check_absent;
use crate::secret::{SecretPurpose, SecretSource, random_hex};
use keyraft_custody::admission::JoinSecret;
use keyraft_engine::virtual_slot::pin;
use keyraft_protocol::SecretBytes;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

const DOMAIN_SECRET_BYTES: usize = 32;

/// Reads the options, the environment and the files that they name. Asks on a terminal if they name no mode.
pub(super) fn read_plan(options: &Setup, installation: &Installation) -> Result<Plan> {
    check_absent(&installation.config)?;
    let mut options = options.clone();
    let invitation = match (Mode::requested(&options)?, options.join.clone(), invitation_variable()) {
        (Some(_), Some(path), _) => Some(read_invitation(&path)?),
        (Some(_), _, Some(text)) => Some(SetupInvitation::parse(&text)?),
        (Some(Mode::NewGroup), None, None) if std::io::stdin().is_terminal() => {
            ask_for_recovery_key(&mut options).map(|()| None)?
        }
        (Some(_), None, None) => None,
        (None, ..) if std::io::stdin().is_terminal() => ask_all(&mut options)?,
        (None, ..) => {
            let help = format!(
                "use --new-group, --join FILE, --peers LIST or --restore FILE, or set KEYRAFT_NEW_GROUP=true or {INVITATION_VARIABLE}"
            );
            return Err(CommandError::usage("setup has to create a group or join one", help));
        }
    };
    if !options.peers.is_empty() && invitation.is_none() {
        check_peer_options(&options, installation)?;
    }
    let (config, recorded) = config_text(&options, invitation.as_ref(), installation)?;
    let parsed = check_config(installation, &config)?;
    let lock = lock(&options, invitation.is_some(), &parsed)?;
    let read = |path: &Option<PathBuf>, purpose| {
        path.clone().map(|path| SecretSource::File(path).read(purpose)).transpose()
    };
    let token_pin = read(&options.token_pin_file, SecretPurpose::SetupTokenPin)?;
    let domain_secret = read(&options.domain_secret_file, SecretPurpose::SetupDomainSecret)?;
    let user_pin = read(&options.group_pin_file, SecretPurpose::GroupPin)?;
    let join_secret =
        options.join_secret_file.clone().map(|path| SecretSource::File(path).read_join_secret());
    let (join_secret, join_key) = join_secret.transpose()?.unzip();
    let Some(invitation) = invitation else {
        let domain_secret =
            domain_secret.or_else(|| join_key.as_ref().map(JoinSecret::default_domain_secret));
        let user_pin = user_pin.or_else(|| join_key.as_ref().map(JoinSecret::default_user_pin));
        let (group, user_pin) = if let Some(backup) = &options.restore {
            (restore::verify(&options, backup, &parsed, lock)?, user_pin)
        } else {
            let label = options.label.clone().unwrap_or_else(|| DEFAULT_NAME.into());
            let so_pin =
                read(&options.group_so_pin_file, SecretPurpose::GroupSoPin)?.map_or_else(random_pin, Ok)?;
            for (option, pin) in
                [("--group-pin-file", user_pin.as_ref()), ("--group-so-pin-file", Some(&so_pin))]
            {
                let checked =
                    pin.map_or(Ok(()), |pin| pin::check_new(&SecretBytes(pin.as_bytes().to_vec().into())));
                checked.map_err(|why| CommandError::usage(format!("{option}: {why}"), "use another PIN"))?;
            }
            let recovery_key = recovery_key::plan(&options, installation)?;
            (Group::New { label, so_pin, recovery_key, lock }, Some(user_pin.map_or_else(random_pin, Ok)?))
        };
        let generate =
            || installation.read(files::GENERATED_SECRET).or_else(|_| random_hex(DOMAIN_SECRET_BYTES));
        return Ok(Plan {
            config,
            token_pin,
            is_secret_generated: domain_secret.is_none(),
            domain_secret: domain_secret.map_or_else(generate, Ok)?,
            join_secret,
            options: recorded,
            user_pin,
            group,
        });
    };
    check_join_options(&options)?;
    let domain_secret = domain_secret.or(invitation.domain_secret).ok_or_else(|| {
        let help = "create it with 'keyraft invite --with-secrets', or add --domain-secret-file";
        CommandError::usage("the invitation does not contain the secret of the cloning domain", help)
    })?;
    let user_pin = user_pin.or(invitation.user_pin);
    let group = Group::Existing(invitation.invitation);
    Ok(Plan {
        config,
        token_pin,
        domain_secret,
        is_secret_generated: false,
        join_secret,
        options: recorded,
        user_pin,
        group,
    })
}

/// An error if the options have led to an invalid configuration.
pub(super) fn check_config(installation: &Installation, text: &str) -> Result<Config> {
    Config::parse(&installation.config, text).map_err(|problem| {
        let what = format!("the options give an invalid configuration: {}", problem.message);
        CommandError::usage(what, problem.help)
    })
}

/// The configuration, and those of its keys that options have set.
fn config_text(
    options: &Setup,
    invitation: Option<&SetupInvitation>,
    installation: &Installation,
) -> Result<(String, toml::Table)> {
    let name = options.name.clone().unwrap_or_else(host_name);
    let advertise = match (options.advertise.as_deref(), &options.peers[..]) {
        (None, all @ [_, ..]) => address::own_peer(&address::of_peers(all, options.listen), &name)?,
        (given, _) => address::advertised(given, options.listen, &peers(invitation))?,
    };
    let domain = invitation.and_then(|invitation| invitation.domain.as_deref());
    let mut all: settings::Settings = vec![
        ("member.name", Some(name.into())),
        ("member.data", Some(installation.data.display().to_string().into())),
        ("member.listen", Some(address::listening(&advertise).to_string().into())),
        ("member.advertise", Some(advertise.into())),
        // Unlike the data directory, the unit's runtime directory can be entered by member.socket_users.
        ("member.socket", installation.uses_systemd.then(|| "/run/keyraft/keyraft.sock".into())),
        ("member.client_folder", Some(files::CLIENT_FOLDER.into())),
        ("token.module", Some("embedded".into())),
        ("token.pin_file", Some(files::TOKEN_PIN.into())),
        ("domain.name", Some(domain.unwrap_or(DEFAULT_NAME).into())),
        ("domain.secret_file", Some(files::DOMAIN_SECRET.into())),
    ];
    let mut recorded = toml::Table::new();
    all.extend(settings::changes(settings::given(options)?, &mut recorded, false, false));
    settings::record_secrets(options, &mut recorded);
    let heading = "# Written by 'keyraft setup'. 'keyraft config example' explains all keys.\n\n[member]\n";
    Ok((settings::edit(heading, all)?.0, recorded))
}

fn check_join_options(options: &Setup) -> Result<()> {
    if options.label.is_none() && recovery_key::choices(options) == 0 {
        return Ok(());
    }
    let what = "the label and the recovery key are chosen when a group is created";
    Err(CommandError::usage(what, "omit --label, --recovery-key, --recovery-key-out and --no-recovery-key"))
}

/// Refuses what would differ between the peers, or would let them wait for ever.
fn check_peer_options(options: &Setup, installation: &Installation) -> Result<()> {
    let (what, help) =
        if options.recovery_key.is_empty() && !options.no_recovery_key && options.restore.is_none() {
            (
                "--peers needs the public --recovery-key, so that no member ever has the private one",
                "run 'keyraft recovery-key create --out DIR' on another machine, and bring recovery.pem here",
            )
        } else if options.domain_secret_file.is_some() && options.group_pin_file.is_none() {
            (
                "with --peers, --domain-secret-file needs --group-pin-file",
                "give both, or neither to derive them from the join secret",
            )
        } else if !installation.uses_systemd && !options.serve {
            (
                "without systemd, --peers needs --serve, because the member must keep running for its peers",
                "add --serve",
            )
        } else {
            return Ok(());
        };
    Err(CommandError::usage(what, help))
}

fn lock(options: &Setup, joins: bool, config: &Config) -> Result<InitLock> {
    let lock = InitLock { locked: options.locked, accept_token: options.accept_token.clone() };
    let (what, help) = if options.restore.is_some() || !lock.locked && lock.accept_token.is_none() {
        return Ok(lock);
    } else if joins {
        (
            "only the group itself decides that it is locked, and which tokens may join it",
            "omit --locked. For --accept-token, run 'keyraft token accept NAME' on a member",
        )
    } else if !lock.locked {
        ("--accept-token is for a locked group", "add --locked")
    } else if options.recovery_key.is_empty() {
        (
            "--locked needs --recovery-key, because the private key must never be on a member's machine",
            "run 'keyraft recovery-key create --out DIR' on a machine without a network, and bring recovery.pem here",
        )
    } else {
        return lock.accepted_names(config).map(|_| lock);
    };
    Err(CommandError::usage(what, help))
}

/// Completes the options, and returns the invitation if the machine joins a group.
fn ask_all(options: &mut Setup) -> Result<Option<SetupInvitation>> {
    let mode = choose(
        "Create a new group, join one, or restore one from a backup?",
        &["new", "join", "restore"],
        "",
    )?;
    if mode == "restore" {
        eprintln!("Stop all old members of the group first.");
        options.restore = Some(ask("File of 'keyraft backup create'", "")?.as_str().into());
        let given = options.recovery_key.first().cloned().unwrap_or_default().display().to_string();
        if options.recovery_key.len() < 2 {
            options.recovery_key = vec![ask("File with the private recovery key", &given)?.as_str().into()];
        }
    }
    let invitation = if mode == "join" {
        let answer = ask("Output of 'keyraft invite --with-secrets' on a member, or a file with it", "")?;
        Some(match SetupInvitation::has_prefix(&answer) {
            true => SetupInvitation::parse(&answer)?,
            false => read_invitation(Path::new(answer.as_str()))?,
        })
    } else {
        None
    };
    let name = options.name.clone().unwrap_or_else(host_name);
    options.name = Some(ask("Name of this member", &name)?.to_string());
    let peers = peers(invitation.as_ref());
    // Without a suggestion, the question is repeated until it has an answer.
    let address =
        address::advertised(options.advertise.as_deref(), options.listen, &peers).unwrap_or_default();
    options.advertise = Some(ask("Address at which the other members reach it", &address)?.to_string());
    if mode == "new" {
        let label = options.label.as_deref().unwrap_or(DEFAULT_NAME);
        options.label = Some(ask("Label of the token that applications see", label)?.to_string());
        ask_for_recovery_key(options)?;
    }
    Ok(invitation)
}

/// Asks where the recovery key of a new group comes from, unless the options say so.
fn ask_for_recovery_key(options: &mut Setup) -> Result<()> {
    if recovery_key::choices(options) > 0 {
        return Ok(());
    }
    let answer = if options.locked {
        "existing"
    } else {
        eprintln!("Backups need a recovery key, whose private half must not stay on this machine.");
        let question =
            "Print a new one here, write it to a file, use an existing public key, or have no backups?";
        choose(question, &["print", "file", "existing", "none"], "")?
    };
    let ask_path = |question| ask(question, "").map(|path| PathBuf::from(path.as_str()));
    match answer {
        "print" => options.recovery_key_out = Some(recovery_key::STANDARD_OUTPUT.into()),
        "file" => {
            options.recovery_key_out =
                Some(ask_path("New file for the private key, on a removable disk")?.into())
        }
        "existing" => options.recovery_key = vec![ask_path("File with the public recovery key")?],
        _ => options.no_recovery_key = true,
    }
    Ok(())
}

/// Asks until the answer is one of the choices, or its beginning.
fn choose(question: &str, choices: &[&'static str], suggestion: &str) -> Result<&'static str> {
    loop {
        let answer = ask(&format!("{question} ({})", choices.join("/")), suggestion)?.to_lowercase();
        if let Some(choice) = choices.iter().copied().find(|choice| choice.starts_with(&answer)) {
            return Ok(choice);
        }
    }
}

/// Asks until there is an answer. An empty line accepts the suggestion, if there is one.
fn ask(question: &str, suggestion: &str) -> Result<Zeroizing<String>> {
    loop {
        if suggestion.is_empty() {
            eprint!("{question}: ");
        } else {
            eprint!("{question} [{suggestion}]: ");
        }
        let line = typed_line().map_err(|e| CommandError::io("reading the answer", &e))?;
        if line.is_empty() {
            return Err(CommandError::new(Exit::Interrupted, "there was no answer. Nothing was changed", ""));
        }
        if let Some(answer) = [line.trim(), suggestion].into_iter().find(|text| !text.is_empty()) {
            return Ok(Zeroizing::new(answer.to_string()));
        }
    }
}
