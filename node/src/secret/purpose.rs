//! What a secret is for, so that an error names its option and says how to create it.

use super::{SecretSource, shell_quote};
use std::path::Path;

/// The purpose of a secret, for error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretPurpose {
    /// The user PIN of the member's token.
    TokenPin,
    /// The PIN of the device of `token.pin_key`.
    DevicePin,
    /// The secret of the cloning domain.
    DomainSecret,
    /// The secret for `domain add`.
    AddedDomainSecret,
    /// The security officer's PIN for a new token.
    NewTokenSoPin,
    /// The user's PIN of the group, for `init`.
    GroupPin,
    /// The security officer's PIN of the group, for `init`.
    GroupSoPin,
    /// The new PIN for `pin set`.
    NewPin,
    /// The security officer's PIN for `partition create`.
    PartitionSoPin,
    /// The security officer's PIN for `key trust`.
    PresentSoPin,
    /// The private recovery key, for `recover`.
    RecoveryKey,
    /// The PIN of the token with the recovery key.
    RecoveryKeyPin,
    /// The user PIN of an existing token, for `setup`.
    SetupTokenPin,
    /// The secret of the cloning domain, for `setup` and `token seal-pin`.
    SetupDomainSecret,
    /// The secret of a group that forms itself.
    JoinSecret,
}

impl SecretPurpose {
    /// The configuration key or option of this source.
    pub(super) fn option_name(self, source: &SecretSource) -> String {
        let kind = match source {
            SecretSource::File(_) => "file",
            SecretSource::Environment(_) => "env",
            SecretSource::Credential(_) => "credential",
            SecretSource::Sealed { .. } => "key",
        };
        match self {
            Self::TokenPin => format!("token.pin_{kind}"),
            Self::DevicePin => "pin-source of token.pin_key".into(),
            Self::DomainSecret => format!("domain.secret_{kind}"),
            Self::AddedDomainSecret => format!("--secret-{kind}"),
            Self::NewTokenSoPin => format!("--token-so-pin-{kind}"),
            Self::PartitionSoPin | Self::PresentSoPin => format!("--so-pin-{kind}"),
            Self::GroupPin => format!("--group-pin-{kind}"),
            Self::GroupSoPin => format!("--group-so-pin-{kind}"),
            Self::NewPin => format!("--pin-{kind}"),
            Self::SetupTokenPin => format!("--token-pin-{kind}"),
            Self::SetupDomainSecret => format!("--domain-secret-{kind}"),
            Self::RecoveryKeyPin => "the PIN of --recovery-key".into(),
            Self::JoinSecret => "the join secret".into(),
            Self::RecoveryKey => "--recovery-key".into(),
        }
    }

    pub(super) fn is_new_pin(self) -> bool {
        matches!(self, Self::NewPin | Self::GroupPin | Self::GroupSoPin | Self::PartitionSoPin)
    }

    /// The command that creates a missing file.
    pub(super) fn creation_advice(self, path: &Path) -> String {
        let path = shell_quote(path);
        match self {
            Self::DomainSecret | Self::AddedDomainSecret | Self::SetupDomainSecret | Self::JoinSecret => {
                format!(
                    "for the first member: (umask 077; openssl rand -hex 32 > {path}); for all others, copy the \
                 first member's file"
                )
            }
            Self::TokenPin | Self::SetupTokenPin => format!(
                "for a new token: (umask 077; openssl rand -hex 16 > {path}); for an existing one, write its \
                 user PIN to the file"
            ),
            Self::DevicePin | Self::RecoveryKeyPin => {
                format!("write the device's user PIN to {path}, with mode 600")
            }
            Self::PresentSoPin => format!("write the security officer's PIN to {path}, with mode 600"),
            Self::RecoveryKey => format!("copy the private key that was kept offline to {path}"),
            // OpenSSL's PKCS#11 engine reads at most 31 characters from a PIN file.
            _ => format!("(umask 077; openssl rand -hex 12 > {path})"),
        }
    }
}
