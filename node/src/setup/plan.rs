//! What will be set up. All inputs are read and checked here, before anything is written.

use super::files::{self, Installation};
use super::invitation::SetupInvitation;
use super::{address, questions};
use crate::cli::Setup;
use crate::config::Config;
use crate::encoding::{hex, to_pem};
use crate::engine::Invitation;
use crate::exit::{CommandError, Exit};
use crate::secret::{SecretPurpose, SecretSource};
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::{KeySize, PrivateDecryptingKey};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The environment variable with an invitation. It has no option, because it is a secret.
pub(super) const INVITATION_VARIABLE: &str = "KEYRAFT_INVITATION";
/// The default of the token's label, and of the cloning domain's name.
pub(super) const DEFAULT_NAME: &str = "keyraft";
/// Random bytes in a PIN, which has twice as many digits. OpenSSL's engine (libp11) reads at most 31 from a file.
const PIN_BYTES: usize = 12;
const DOMAIN_SECRET_BYTES: usize = 32;

/// How the member gets its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    NewGroup,
    Join,
}

impl Mode {
    /// The mode that the options and the environment ask for, if any.
    pub fn requested(options: &Setup) -> Result<Option<Self>, CommandError> {
        match (options.new_group, options.join.is_some(), invitation_variable().is_some()) {
            (false, false, false) => Ok(None),
            (true, false, false) => Ok(Some(Self::NewGroup)),
            (false, true, false) | (false, false, true) => Ok(Some(Self::Join)),
            _ => Err(CommandError::usage(
                format!("--new-group, --join and {INVITATION_VARIABLE} exclude each other"),
                "use one of them",
            )),
        }
    }

    /// Its option.
    pub fn flag(self) -> &'static str {
        match self {
            Self::NewGroup => "--new-group",
            Self::Join => "--join",
        }
    }
}

/// A member that can be created.
pub(super) struct Plan {
    /// The content of the configuration file.
    pub config: String,
    /// The PIN of an existing token. None if the token has to be created.
    pub token_pin: Option<Zeroizing<String>>,
    pub domain_secret: Zeroizing<String>,
    /// None if a joining machine was not told the group's user PIN.
    pub user_pin: Option<Zeroizing<String>>,
    pub group: Group,
}

/// The group of the new member.
pub(super) enum Group {
    New { label: String, so_pin: Zeroizing<String>, recovery_key: Option<RecoveryKey> },
    Existing(Invitation),
}

/// A recovery key in PEM.
pub(super) struct RecoveryKey {
    pub public: String,
    /// None if the operator has created the key.
    pub private: Option<Zeroizing<String>>,
}

impl Plan {
    /// Reads the options, the environment and the files that they name. Asks on a terminal if they name no mode.
    pub fn read(options: &Setup, installation: &Installation) -> Result<Self, CommandError> {
        let mut options = options.clone();
        let invitation = match (Mode::requested(&options)?, options.join.clone(), invitation_variable()) {
            (Some(_), Some(path), _) => Some(read_invitation(&path)?),
            (Some(_), _, Some(text)) => Some(SetupInvitation::parse(&text)?),
            (Some(_), None, None) => None,
            (None, ..) if std::io::stdin().is_terminal() => questions::ask_all(&mut options)?,
            (None, ..) => {
                let help = format!(
                    "use --new-group or --join FILE, or set KEYRAFT_NEW_GROUP=true or {INVITATION_VARIABLE}"
                );
                return Err(CommandError::usage("setup has to create a group or join one", help));
            }
        };
        let config = config_text(&options, invitation.as_ref(), installation)?;
        Config::parse(&installation.config, &config).map_err(|problem| {
            let what = format!("the options give an invalid configuration: {}", problem.message);
            CommandError::usage(what, problem.help)
        })?;
        let read = |path: &Option<PathBuf>, purpose| {
            path.clone().map(|path| SecretSource::File(path).read(purpose)).transpose()
        };
        let token_pin = read(&options.token_pin_file, SecretPurpose::SetupTokenPin)?;
        let domain_secret = read(&options.domain_secret_file, SecretPurpose::SetupDomainSecret)?;
        let user_pin = read(&options.group_pin_file, SecretPurpose::GroupPin)?;
        let Some(invitation) = invitation else {
            let label = options.label.clone().unwrap_or_else(|| DEFAULT_NAME.into());
            return Ok(Self {
                config,
                token_pin,
                domain_secret: domain_secret.map_or_else(|| random_hex(DOMAIN_SECRET_BYTES), Ok)?,
                user_pin: Some(user_pin.map_or_else(random_pin, Ok)?),
                group: Group::New { label, so_pin: random_pin()?, recovery_key: recovery_key(&options)? },
            });
        };
        if options.label.is_some() || options.recovery_key.is_some() || options.no_recovery_key {
            let what = "the label and the recovery key are chosen when a group is created";
            return Err(CommandError::usage(what, "omit --label, --recovery-key and --no-recovery-key"));
        }
        let domain_secret = domain_secret.or(invitation.domain_secret).ok_or_else(|| {
            CommandError::usage(
                "the invitation does not contain the secret of the cloning domain",
                "create it with 'keyraft invite --with-secrets', or add --domain-secret-file",
            )
        })?;
        let user_pin = user_pin.or(invitation.user_pin);
        Ok(Self { config, token_pin, domain_secret, user_pin, group: Group::Existing(invitation.invitation) })
    }

    /// Its mode.
    pub fn mode(&self) -> Mode {
        match self.group {
            Group::New { .. } => Mode::NewGroup,
            Group::Existing(_) => Mode::Join,
        }
    }
}

/// An empty variable counts as missing, because templates of containers set variables without a value.
fn invitation_variable() -> Option<Zeroizing<String>> {
    let value = std::env::var_os(INVITATION_VARIABLE).filter(|value| !value.is_empty())?;
    Some(Zeroizing::new(value.to_string_lossy().into_owned()))
}

/// Reads an invitation from a file, or from standard input if the path is `-`.
pub(super) fn read_invitation(path: &Path) -> Result<SetupInvitation, CommandError> {
    SetupInvitation::parse(&crate::engine::read_invitation_text(path)?)
}

/// The addresses of the members in an invitation.
pub(super) fn peers(invitation: Option<&SetupInvitation>) -> Vec<&str> {
    invitation.iter().flat_map(|all| &all.invitation.members).map(|(address, _)| address.as_str()).collect()
}

/// The name of this machine without its domain.
pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().split('.').next().unwrap_or_default().to_string()
}

fn config_text(
    options: &Setup,
    invitation: Option<&SetupInvitation>,
    installation: &Installation,
) -> Result<String, CommandError> {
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
    }
    Ok(text)
}

fn recovery_key(options: &Setup) -> Result<Option<RecoveryKey>, CommandError> {
    match (&options.recovery_key, options.no_recovery_key) {
        (Some(_), true) => Err(CommandError::usage(
            "--recovery-key and --no-recovery-key exclude each other",
            "use one of them",
        )),
        (None, true) => Ok(None),
        (Some(path), false) => {
            let public = to_pem("PUBLIC KEY", &crate::inputs::recovery_key(path)?);
            Ok(Some(RecoveryKey { public, private: None }))
        }
        (None, false) => {
            let failed =
                |_| CommandError::new(Exit::Unexpected, "no recovery key was generated", "try again");
            let key = PrivateDecryptingKey::generate(KeySize::Rsa3072).map_err(failed)?;
            let public: PublicKeyX509Der = key.public_key().as_der().map_err(failed)?;
            let private: Pkcs8V1Der = key.as_der().map_err(failed)?;
            let private = Some(Zeroizing::new(to_pem("PRIVATE KEY", private.as_ref())));
            Ok(Some(RecoveryKey { public: to_pem("PUBLIC KEY", public.as_ref()), private }))
        }
    }
}

/// A new PIN.
pub(super) fn random_pin() -> Result<Zeroizing<String>, CommandError> {
    random_hex(PIN_BYTES)
}

fn random_hex(length: usize) -> Result<Zeroizing<String>, CommandError> {
    let mut bytes = Zeroizing::new(vec![0; length]);
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| {
        CommandError::new(Exit::Unexpected, "the operating system returned no random bytes", "try again")
    })?;
    Ok(Zeroizing::new(hex(&bytes)))
}
