//! Makes the plan. All inputs are read and checked here, before anything is written.

use super::arguments::Setup;
use super::files::{self, Installation};
use super::invitation::{SetupInvitation, peers, read_invitation};
use super::plan::{
    DEFAULT_NAME, Group, INVITATION_VARIABLE, Mode, Plan, RecoveryKey, host_name, invitation_variable,
    random_hex, random_pin,
};
use super::{address, questions, restore};
use crate::command::install::init::InitLock;
use crate::config::Config;
use crate::encoding::to_pem;
use crate::exit::{CommandError, Result};
use crate::recovery_key::files::{check_absent, generate};
use crate::recovery_key::{PrivateKeySource, read_public};
use crate::secret::{SecretPurpose, SecretSource};
use keyraft_token::TokenSettings;
use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

const DOMAIN_SECRET_BYTES: usize = 32;

/// Reads the options, the environment and the files that they name. Asks on a terminal if they name no mode.
pub(super) fn read_plan(options: &Setup, installation: &Installation) -> Result<Plan> {
    let mut options = options.clone();
    let invitation = match (Mode::requested(&options)?, options.join.clone(), invitation_variable()) {
        (Some(_), Some(path), _) => Some(read_invitation(&path)?),
        (Some(_), _, Some(text)) => Some(SetupInvitation::parse(&text)?),
        (Some(_), None, None) => None,
        (None, ..) if std::io::stdin().is_terminal() => questions::ask_all(&mut options)?,
        (None, ..) => {
            let help = format!(
                "use --new-group, --join FILE or --restore FILE, or set KEYRAFT_NEW_GROUP=true or {INVITATION_VARIABLE}"
            );
            return Err(CommandError::usage("setup has to create a group or join one", help));
        }
    };
    let config = config_text(&options, invitation.as_ref(), installation)?;
    let parsed = Config::parse(&installation.config, &config).map_err(|problem| {
        let what = format!("the options give an invalid configuration: {}", problem.message);
        CommandError::usage(what, problem.help)
    })?;
    let lock = lock(&options, invitation.is_some(), &parsed)?;
    let read = |path: &Option<PathBuf>, purpose| {
        path.clone().map(|path| SecretSource::File(path).read(purpose)).transpose()
    };
    let token_pin = read(&options.token_pin_file, SecretPurpose::SetupTokenPin)?;
    let domain_secret = read(&options.domain_secret_file, SecretPurpose::SetupDomainSecret)?;
    let user_pin = read(&options.group_pin_file, SecretPurpose::GroupPin)?;
    let Some(invitation) = invitation else {
        let (group, user_pin) = if let Some(backup) = &options.restore {
            (restore::verify(&options, backup)?, user_pin)
        } else {
            let label = options.label.clone().unwrap_or_else(|| DEFAULT_NAME.into());
            let group =
                Group::New { label, so_pin: random_pin()?, recovery_key: recovery_key(&options)?, lock };
            (group, Some(user_pin.map_or_else(random_pin, Ok)?))
        };
        let generate =
            || installation.read(files::GENERATED_SECRET).or_else(|_| random_hex(DOMAIN_SECRET_BYTES));
        return Ok(Plan {
            config,
            token_pin,
            is_secret_generated: domain_secret.is_none(),
            domain_secret: domain_secret.map_or_else(generate, Ok)?,
            user_pin,
            group,
        });
    };
    if options.label.is_some() || !options.recovery_key.is_empty() || options.no_recovery_key {
        let what = "the label and the recovery key are chosen when a group is created";
        return Err(CommandError::usage(what, "omit --label, --recovery-key and --no-recovery-key"));
    }
    let domain_secret = domain_secret.or(invitation.domain_secret).ok_or_else(|| {
        let help = "create it with 'keyraft invite --with-secrets', or add --domain-secret-file";
        CommandError::usage("the invitation does not contain the secret of the cloning domain", help)
    })?;
    let user_pin = user_pin.or(invitation.user_pin);
    let group = Group::Existing(invitation.invitation);
    Ok(Plan { config, token_pin, domain_secret, is_secret_generated: false, user_pin, group })
}

fn config_text(
    options: &Setup,
    invitation: Option<&SetupInvitation>,
    installation: &Installation,
) -> Result<String> {
    let advertise = address::advertised(options.advertise.as_deref(), options.listen, &peers(invitation))?;
    let listen = options.listen.unwrap_or_else(|| address::listening(&advertise));
    let module = match &options.module {
        Some(path) => files::absolute(path)?.display().to_string(),
        None => "embedded".into(),
    };
    let domain = options.domain.clone().or_else(|| invitation?.domain.clone());
    let member = [
        ("name", Some(options.name.clone().unwrap_or_else(host_name))),
        ("data", Some(installation.data.display().to_string())),
        ("listen", Some(listen.to_string())),
        ("advertise", Some(advertise)),
        // Unlike the data directory, the unit's runtime directory can be entered by member.socket_users.
        ("socket", installation.uses_systemd.then(|| "/run/keyraft/keyraft.sock".into())),
        ("metrics", options.metrics.map(|address| address.to_string())),
        ("kmip", options.kmip.map(|address| address.to_string())),
        ("client_folder", Some(files::CLIENT_FOLDER.into())),
    ];
    let token = [
        ("module", Some(module)),
        ("label", options.token_label.clone()),
        ("initialize_args", options.token_initialize_args_file.as_deref().map(initialize_args).transpose()?),
        ("pin_file", Some(files::TOKEN_PIN.into())),
    ];
    let domain = [
        ("name", Some(domain.unwrap_or_else(|| DEFAULT_NAME.into()))),
        ("secret_file", Some(files::DOMAIN_SECRET.into())),
    ];
    let mut text =
        String::from("# Written by 'keyraft setup'. 'keyraft config example' explains all keys.\n");
    for (section, keys) in [("member", &member[..]), ("token", &token[..]), ("domain", &domain[..])] {
        text.push_str(&format!("\n[{section}]\n"));
        for (key, value) in keys.iter().filter_map(|(key, value)| Some((key, value.as_deref()?))) {
            text.push_str(&format!("{key} = {}\n", toml::Value::from(value)));
        }
        if section == "member" {
            let names = toml::Value::from(options.kmip_name.clone());
            text.extend((!options.kmip_name.is_empty()).then(|| format!("kmip_names = {names}\n")));
            text.extend(options.kmip_tls12.then_some("kmip_tls12 = true\n"));
        }
        if section == "token" {
            text.extend(options.token_slot.map(|slot| format!("slot = {slot}\n")));
            text.push_str(&environment_line(&options.token_env)?);
        }
    }
    Ok(text)
}

fn environment_line(variables: &[String]) -> Result<String> {
    let pairs =
        variables.iter().map(|text| text.split_once('=').map(|(name, value)| (name.into(), value.into())));
    let table: toml::Table = pairs
        .collect::<Option<_>>()
        .ok_or_else(|| CommandError::usage("a --token-env has no value", "write it as NAME=VALUE"))?;
    Ok(if table.is_empty() {
        String::new()
    } else {
        format!("environment = {}\n", toml::Value::Table(table))
    })
}

fn initialize_args(path: &Path) -> Result<String> {
    // The configuration refuses a text that is too long, so it is enough to read more than that.
    let (mut text, limit) = (String::new(), 2 * TokenSettings::INITIALIZE_ARGS_MAX_BYTES as u64);
    File::open(path).and_then(|file| file.take(limit).read_to_string(&mut text)).map_err(|e| {
        let help = "give --token-initialize-args-file a file with text in UTF-8";
        CommandError::usage(format!("cannot read {}: {e}", path.display()), help)
    })?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).into())
}

fn recovery_key(options: &Setup) -> Result<Option<RecoveryKey>> {
    match (&options.recovery_key[..], options.no_recovery_key) {
        ([_, ..], true) => Err(CommandError::usage(
            "--recovery-key and --no-recovery-key exclude each other",
            "use one of them",
        )),
        ([], true) => Ok(None),
        ([path], false) => {
            Ok(Some(RecoveryKey { public: to_pem("PUBLIC KEY", &read_public(path)?), private: None }))
        }
        ([], false) => {
            let key = generate()?;
            let private = Some(Zeroizing::new(to_pem("PRIVATE KEY", &key)));
            let public = to_pem("PUBLIC KEY", PrivateKeySource::Pkcs8(key).open()?.public());
            Ok(Some(RecoveryKey { public, private }))
        }
        (_, false) => {
            Err(CommandError::usage("a new group has one --recovery-key", "give only the public key"))
        }
    }
}

fn lock(options: &Setup, joins: bool, config: &Config) -> Result<InitLock> {
    let lock = InitLock { locked: options.locked, accept_token: options.accept_token.clone() };
    let (what, help) = if !lock.locked && (lock.accept_token.is_none() || options.restore.is_some()) {
        return Ok(lock);
    } else if joins || options.restore.is_some() {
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
        check_absent(&config.path)?;
        return lock.check_name(&config.name).map(|()| lock);
    };
    Err(CommandError::usage(what, help))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn token_options_reach_the_configuration_as_they_are() {
        let line = environment_line(&["A.B=x=\"1\"\n[log]".into()]).expect("is valid");
        let table: toml::Table = line.parse().expect("is TOML");
        assert_eq!(table["environment"]["A.B"].as_str(), Some("x=\"1\"\n[log]"));
        assert_eq!(environment_line(&["A".into()]).expect_err("has no value").exit, Exit::Usage);
        let file = tempfile::NamedTempFile::new().expect("is created");
        std::fs::write(&file, "\u{feff}configdir='sql:/a' \r\n").expect("writes");
        assert_eq!(initialize_args(file.path()).expect("reads"), "configdir='sql:/a' ");
    }
}
