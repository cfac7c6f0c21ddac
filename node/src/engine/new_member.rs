//! Reads what a new member needs, before anything is created, and explains why it could not be brought up.

use super::errors::{data_dir_error, start_error, storage_error};
use super::{CreatedMember, new_token_pin};
use crate::config::Config;
use crate::config::inputs::Inputs;
use crate::exit::{CommandError, Exit, Result};
use keyraft::operations::ensure::{self, Ensured, NewToken, Origin, SetupError};
use keyraft_custody::admission::Invitation;
use keyraft_engine::member::{MemberConfig, StartError, data_dir, setup_attempt};
use keyraft_token::{Pin, TokenError};
use std::io::ErrorKind;
use std::net::SocketAddr;

/// A member that can be created: everything in its configuration was read.
pub struct NewMember {
    member: MemberConfig,
    new_token: Option<NewToken>,
}

impl NewMember {
    /// Reads the configured files and secrets, and records missing or invalid ones in `inputs`. Changes
    /// nothing.
    pub fn read(config: &Config, so_pin: Option<&str>, inputs: &mut Inputs) -> Option<Self> {
        let member = config.read_member(inputs);
        if so_pin.is_some() && config.token_pin.is_none() {
            inputs.take(new_token_pin(None));
        }
        inputs.take(check_address_free(config, "member.listen", config.member.listen));
        Some(Self { member: member?, new_token: so_pin.map(|pin| new_token(config, pin)) })
    }

    /// See [`ensure::ensure_member`].
    pub async fn ensure(self, origin: Origin) -> Result<Ensured> {
        let is_invited = matches!(origin, Origin::Invitation(_));
        let ensured = Box::pin(ensure::ensure_member(&self.member, self.new_token.as_ref(), origin)).await;
        ensured.map_err(|error| {
            let help = match &error {
                SetupError::Start(StartError::NoMemberReachable(_)) if is_invited => {
                    "these addresses are from the invitation. Check that a member runs there, and that this machine \
                     can connect to the address in its member.advertise. Then create a new invitation"
                }
                SetupError::Start(StartError::Token(TokenError::WrongPin) | StartError::PinRefusedBefore(_))
                    if self.new_token.is_some() =>
                {
                    "an earlier run of this command created the token with another PIN: configure that PIN again"
                }
                _ => return setup_error(error),
            };
            CommandError { help: help.into(), ..setup_error(error) }
        })
    }
}

impl From<Ensured> for CreatedMember {
    fn from(Ensured { group, member, joined, .. }: Ensured) -> Self {
        let needs_ceremony = joined.as_ref().is_some_and(|report| report.needs_ceremony);
        Self {
            group,
            member,
            recoverable: true,
            needs_ceremony,
            dependencies: joined.map(|report| report.dependencies),
        }
    }
}

/// The error of a member that could not be created, or of its token.
pub(super) fn setup_error(error: SetupError) -> CommandError {
    match error {
        SetupError::Start(error) => start_error(error),
        SetupError::Storage(error) => storage_error(error),
        SetupError::IdentityMissing(_) => {
            let remedy = "restore the file, or use another data directory. See 'A data directory is lost' in \
                          docs/how-to/recover.md";
            CommandError::refused(error, remedy)
        }
    }
}

/// The token that a command has to create.
pub(super) fn new_token(config: &Config, so_pin: &str) -> NewToken {
    NewToken { label: config.new_token_label(), so_pin: Pin::new(so_pin.to_string()) }
}

/// The member that an interrupted run of this command has already created. An error if the data directory
/// contains another member, None if it contains none.
pub fn already_created(config: &Config, joins: bool) -> Result<Option<CreatedMember>> {
    if !ensure::was_interrupted(&config.member.dir, joins).map_err(setup_error)? {
        return Ok(None);
    }
    existing_member(config).map(Some)
}

/// An error if the interrupted run has joined another group than that of this invitation.
pub fn confirm_join(config: &Config, invitation: &Invitation) -> Result<()> {
    keyraft_engine::member::confirm_join(&config.member.dir, invitation.group).map_err(start_error)
}

/// True if the member was removed, and its configuration lets it join again.
pub async fn must_rejoin(config: &Config) -> Result<bool> {
    let Some(peers) = config.read_formation()? else { return Ok(false) };
    ensure::must_rejoin(&config.member.dir, &peers).await.map_err(setup_error)
}

/// The member in the data directory.
pub fn existing_member(config: &Config) -> Result<CreatedMember> {
    let identity = data_dir::load(&config.member.dir).map_err(data_dir_error)?;
    Ok(CreatedMember {
        group: identity.group,
        member: identity.member,
        needs_ceremony: false,
        recoverable: true,
        dependencies: None,
    })
}

/// Called after the command has printed its result: repeating it would create another member.
pub fn clear_attempt(config: &Config) -> Result<()> {
    setup_attempt::remove(&config.member.dir).map_err(data_dir_error)
}

/// Checks the port that `serve` will use, to report a conflict early. `serve` may have the permission for a
/// low port that this command lacks.
pub(super) fn check_address_free(config: &Config, key: &str, address: SocketAddr) -> Result<()> {
    match std::net::TcpListener::bind(address) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(error) => {
            let what = format!("{}: {key} = \"{address}\": {error}", config.path.display());
            let remedy = match keyraft_engine::transport::is_address_missing(&error) {
                true => {
                    format!("this machine does not have the address: bring its interface up, or change {key}")
                }
                false => format!("stop the process that uses the address, or change {key}"),
            };
            Err(CommandError::new(Exit::Config, what, remedy))
        }
    }
}
