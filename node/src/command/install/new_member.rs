//! The options for a new token, which `init`, `join` and the recoveries share, and the member that they create.

use crate::command::prelude::*;
use crate::engine::CreatedMember;
use crate::secret::{self, SecretPurpose, SecretSource};
use zeroize::Zeroizing;

/// Creation of a new token.
#[derive(Debug, Args)]
pub struct CreateToken {
    /// Create the token if it does not exist
    #[arg(long)]
    pub create_token: bool,
    /// File (mode 600) with the security officer's PIN for the new token
    #[arg(long = "token-so-pin-file")]
    #[arg(value_name = "FILE", requires = "create_token", conflicts_with = "so_pin_env")]
    pub so_pin_file: Option<PathBuf>,
    /// Environment variable with the security officer's PIN for the new token
    #[arg(long = "token-so-pin-env", value_name = "NAME", requires = "create_token")]
    pub so_pin_env: Option<String>,
}

pub(crate) fn so_pin_source(options: &CreateToken) -> Option<SecretSource> {
    secret::first_source(options.so_pin_file.as_ref(), options.so_pin_env.as_ref(), None)
}

/// The security officer's PIN for a new token. None if no token has to be created.
pub(crate) fn new_token_so_pin(options: &CreateToken) -> Result<Option<Zeroizing<String>>> {
    if !options.create_token {
        return Ok(None);
    }
    let source = so_pin_source(options).ok_or_else(|| {
        let help = "use --token-so-pin-file or --token-so-pin-env, and keep the PIN in a safe place";
        CommandError::usage("a new token requires a security officer's PIN", help)
    })?;
    source.read(SecretPurpose::NewTokenSoPin).map(Some)
}

pub(crate) fn secrets_not_read() -> CommandError {
    CommandError::new(Exit::Unexpected, "the configuration's secrets were not read", "try again")
}

pub(crate) fn created_member_output(mut text: String, created: &CreatedMember) -> CommandOutput {
    if created.needs_ceremony {
        text += &format!("\n{}:\n    {}", output::CEREMONY_IS_NEXT, output::REQUEST_COMMAND);
    }
    let output = CommandOutput::new(text, MemberFields::new(created));
    match &created.dependencies {
        Some(dependencies) => output.with_dependencies(&output::DependencyView::new(dependencies, |_| true)),
        None => output,
    }
}

fields! {
    struct MemberFields(created: &CreatedMember) {
        group: String = created.group.to_string(),
        member: String = created.member.to_string(),
        recoverable: bool = created.recoverable,
        needs_ceremony: bool = created.needs_ceremony,
    }
}
