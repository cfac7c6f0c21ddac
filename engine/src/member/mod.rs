//! A complete member: how it is created, recovered, checked and run.
//!
//! A member has three parts, and each is useless without the others. Its token has the SMKs and the keys. Its store has
//! the Raft log and the envelopes. Its file `identity` has its TLS key, and the envelope keys, encrypted to the token.
//! One [`MemberConfig`] says where they are, whether it comes from a configuration file or from a program.
//!
//! Creating a member and running it are separate. [`init()`], [`join()`], [`find_group()`] and a new epoch leave the
//! three parts on disk, and nothing running. [`Engine::start`] is then the same at the first start as at every later one,
//! so a crash in between is no special case. It refuses parts that do not belong together, and destroys nothing in a
//! token that it does not recognize.
//!
//! The callers bring the store, and may bring the connections, so the simulator runs these same functions.

mod assembly; // connects the features
mod backup; // reads a backup with the recovery key
mod check; // checks a member before it serves
mod compat; // follows the group's feature level
mod config; // the settings
mod engine; // a running member
mod epoch; // continues a group with one member, after a majority or all tokens are lost
mod find_group; // gets a group from the peers
mod init; // creates a group
mod join; // joins a group, or gives a new token the group's keys
mod monitor; // status for monitoring
mod records; // keeps facts about the group in the data directory
mod restarts; // decides when a failed token is opened anew, and pauses between restarts
pub mod setup_attempt; // remembers unfinished commands
mod token_login; // opens and unlocks the token, and remembers refused PINs
mod unlock; // decrypts the envelope keys

use crate::admission::DomainStoreError;
pub use crate::admission::machine_secrets::{SecretFiles, private_key_finding};
pub use crate::data_dir::{self, old_data_dir};
use crate::raft::ConsensusError;
use crate::transport::pki;
pub use backup::{BackupObject, LockedTarget, RewrapError, VerifiedBackup};
pub use check::{
    Examination, Findings, StoredCertificates, check, check_store, check_with_certificates, examine,
    short_pin_note, unlock_stopped,
};
pub use config::{InvalidSetting, MemberConfig};
pub use data_dir::{DataDirError, Identity};
pub use engine::{Engine, Environment, FatalError};
pub use epoch::{RecoveryCheck, RecoveryPlan, RestoreReport};
pub use find_group::{
    Found, find_group, is_removed, join_unless_peers_are_empty, wait_until_peers_are_empty,
};
pub use init::{InitGroup, confirm_init, init};
pub use join::{JoinReport, confirm_join, join, join_through, rejoin_through, rejoin_with_new_token};
use keyraft_core::domain::{Generation, MemberId, MemberInfo, Release, TokenCapabilities, UnsupportedLevel};
use keyraft_state::State;
use keyraft_token::{MemberKeys, TokenError, TokenErrorCause};
pub use monitor::{Health, Monitor};
pub use restarts::{RestartBackoff, TokenProbe};
pub use setup_attempt::SetupAttempt;
use std::path::PathBuf;
use token_login::open_token;
pub use token_login::{PinAttempt, REFUSED_PINS_FILE, log_in_to_device, try_token, unlock_token};

pub use crate::requests::{HttpServer, Service};

/// Why a member cannot be created or started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The backup or the store is of a feature level that this release does not support.
    #[error(transparent)]
    Release(#[from] UnsupportedLevel),
    /// The changes to this member's own slot.
    #[error(
        "the list of changes in this member's own slot cannot be used: {0}. Restore the file 'direct' in the \
         data directory, or move it away to continue without these changes"
    )]
    Direct(#[from] crate::local_changes::LocalChangesError),
    /// The added cloning domains.
    #[error(
        "the added cloning domains cannot be read: {0}. Restore the file 'domains' in the data directory, or move \
         it away and repeat 'keyraft domain add'"
    )]
    Domains(#[source] DomainStoreError),
    #[error("the token: {0}")]
    Token(#[from] TokenError),
    /// The token holds no SMK of this group.
    #[error(
        "the token does not have the storage master key (SMK) {generation} of group {group}: it is new, was \
         emptied or was replaced. It was not changed. Run 'keyraft recover' to restore the group's keys to \
         it, or connect the right token"
    )]
    SmkAbsent { generation: Generation, group: keyraft_core::domain::GroupId },
    /// The token holds another group's SMK.
    #[error(
        "the token has a storage master key (SMK) {generation} that does not belong to this group: it may be \
         another group's token. It was not changed. Connect the right token, or use an empty one and run \
         'keyraft recover'"
    )]
    SmkForeign { generation: Generation },
    /// The token cannot decrypt the envelope keys.
    #[error(
        "the token cannot decrypt this data directory: {0}. Connect the token that belongs to it. If that \
         token is lost, run 'keyraft recover' with a new one"
    )]
    Locked(TokenError),
    #[error("Raft: {0}")]
    Consensus(#[from] ConsensusError),
    #[error("certificates: {0}")]
    Pki(#[from] pki::PkiError),
    /// A listener cannot be opened.
    #[error("cannot listen on {address}: {source}. {}", listen_advice(source))]
    Listen {
        /// Its address.
        address: String,
        source: std::io::Error,
    },
    /// The group refused, or did not answer.
    #[error("{0}")]
    Group(#[from] keyraft_protocol::ApiError),
    #[error("the handshake failed: {0}")]
    Handshake(#[from] keyraft_custody::admission::HandshakeError),
    /// No member at the invitation's addresses could admit this member.
    #[error("no member could be reached: {0}")]
    NoMemberReachable(String),
    /// No other member can return the keys.
    #[error(
        "{0} is the group's only member, so no other member can restore the keys to its token. If the token \
         is permanently lost, use the offline recovery key: run 'keyraft force-restore --recovery-key FILE' with \
         the private key"
    )]
    NoOtherMember(MemberId),
    /// The group was created without an offline recovery key.
    #[error(
        "this group was created without 'keyraft init --recovery-key', so no offline key can decrypt its \
         keys. Only the tokens of its members have them"
    )]
    NoRecoveryKey,
    /// The given recovery key is none of these.
    #[error(
        "this private key does not belong to the recovery key that is needed, {}. Nothing was changed. Use the right \
         file", keyraft_core::domain::list_recovery_keys(.0, "or")
    )]
    OtherRecoveryKey(Vec<Vec<u8>>),
    /// A restore would destroy keys in the token.
    #[error(
        "the token has keys of this group that the backup lacks, and the restored member would destroy them. \
         They were not changed. Restore to another token"
    )]
    TokenHasOtherKeys,
    #[error(transparent)]
    Backup(#[from] keyraft_custody::backup::BackupError),
    /// The token cannot unwrap with the recovery key.
    #[error(
        "this token refuses to unwrap the group's storage master key (SMK) with the recovery key ({0}). \
         Restore the group to the embedded token first (token.module = \"embedded\"), then let a member with \
         this token join"
    )]
    RecoveryKeyRefused(TokenError),
    /// Other members are running and may have working tokens.
    #[error(
        "other members of this group are still running: {}. If one of their tokens works, run 'keyraft \
         recover' instead, to get the keys from there: nothing is lost. If all tokens are \
         lost, shut these members down permanently first, because they do not belong to the restored group. \
         To test a restore while the group is running, add --discard-other-members", .0.iter().map(|(id, address)| format!("{id} at {address}")).collect::<Vec<_>>().join(", ")
    )]
    OtherMembersRunning(Vec<(MemberId, String)>),
    /// The configuration and the data directory belong to different members.
    #[error(
        "this data directory belongs to {owner}, but the configuration has the {what} of {other}: the data \
         directory or the configuration is that of another member. Correct 'member.data', 'member.name' or \
         'member.advertise'"
    )]
    OtherConfiguration {
        /// The owner of the data directory.
        owner: MemberId,
        /// The member with the configured name or address.
        other: MemberId,
        /// The differing setting, with its value.
        what: String,
    },
    /// No random bytes are available.
    #[error("the operating system returned no random bytes: {0}")]
    Random(String),
    /// A PIN of the virtual token.
    #[error("a PIN of the group: {0}")]
    Pin(#[from] crate::virtual_slot::pin::PinError),
    /// A value cannot be encrypted.
    #[error("encryption: {0}")]
    Envelope(#[from] keyraft_custody::envelope::EnvelopeError),
    /// The identity and the store in the data directory belong to different cluster epochs.
    #[error(
        "the identity in this data directory is from cluster epoch {identity}, but its store is from epoch \
         {store}: 'keyraft force-quorum' or 'keyraft force-restore --recovery-key' was interrupted, or a part of \
         the directory is an old copy. Run that command again to finish it, or restore the matching part"
    )]
    ClusterEpoch {
        /// The epoch in the identity.
        identity: keyraft_core::domain::ClusterEpoch,
        /// The epoch in the store.
        store: keyraft_core::domain::ClusterEpoch,
    },
    /// The store contains no group with this member.
    #[error(
        "this member does not belong to the group in its store, so the group cannot continue with it. Run \
         'keyraft force-quorum' on a member that was in sync"
    )]
    NotInGroup,
    /// There is no majority that could be lost.
    #[error("{0} is the group's only voter and does not need other members. Start it with 'keyraft serve'")]
    OnlyVoter(MemberId),
    /// The group replicates by cloning, and this member's token is too new to have all keys.
    #[error(
        "the group's keys were not yet cloned for the token of {0}. Run force-quorum at a member that was in sync, \
         or 'keyraft force-restore --recovery-key' here"
    )]
    KeysNotCloned(MemberId),
    /// The group is locked, and this member's token cannot unwrap all keys.
    #[error(
        "the token of {0} lacks the group's locked SMK. Run force-quorum at a member that was in sync, or 'keyraft \
         force-restore --recovery-key' here"
    )]
    NoLockedSmk(MemberId),
    /// The first token of a locked group has ways out.
    #[error(
        "the token of '{name}' would let a stolen host take the keys of a locked group: {}. Use another token, or \
         accept that with --accept-token{}{}", keyraft_core::domain::list_ways_out(.ways_out),
        if .name.starts_with('-') { "=" } else { " " }, keyraft_core::escape::shell_word(.name)
    )]
    TokenNotAccepted { name: String, ways_out: std::collections::BTreeSet<keyraft_core::domain::WayOut> },
    /// A majority is alive.
    #[error(
        "force-quorum is not needed: a quorum is reachable with {}. Start this member with 'keyraft serve'. \
         Remove a permanently lost member with 'keyraft member remove'", .0.iter().map(MemberId::to_string).collect::<Vec<_>>().join(", ")
    )]
    QuorumReachable(Vec<MemberId>),
    /// The token has refused this PIN before, according to this file.
    #[error(
        "the token refuses the PIN: it did so before, and the PIN was not tried again, because that would lock the \
         token. Correct the PIN. If the token's PIN was changed to this one, remove the file {}", .0.display()
    )]
    PinRefusedBefore(PathBuf),
    /// The record of refused PINs.
    #[error("the record of refused PINs cannot be read: {0}. Check the token's PIN, then remove that file")]
    RefusedPins(keyraft_core::atomic_file::AtomicFileError),
    /// The repetition of an interrupted `init` has other settings than the first run.
    #[error(
        "an interrupted attempt has created the group in {}, and this one differs from it in {setting}. Nothing has \
         used that group yet: repeat its settings, or delete the directory and begin again with an empty token",
        .dir.display()
    )]
    CreatedOtherwise {
        /// The data directory.
        dir: PathBuf,
        /// The first setting that differs.
        setting: &'static str,
    },
    /// The repetition of an interrupted `join` has the invitation of another group.
    #[error(
        "an interrupted attempt has made {} a member of group {joined}, but this invitation is from group {invited}: \
         repeat it with the first invitation. To change the group, remove the member from {joined}, delete the \
         directory, and begin again with an empty token",
        .dir.display()
    )]
    JoinedOtherGroup {
        /// The data directory.
        dir: PathBuf,
        /// The group of the first invitation.
        joined: keyraft_core::domain::GroupId,
        /// The group of the present one.
        invited: keyraft_core::domain::GroupId,
    },
}

impl From<DomainStoreError> for StartError {
    fn from(error: DomainStoreError) -> Self {
        match error {
            DomainStoreError::Token(error) => Self::of_decryption(error, |error| Self::Domains(error.into())),
            other => Self::Domains(other),
        }
    }
}

impl StartError {
    /// True if the token may only be away, so that a later start can succeed without any change.
    pub fn is_token_unavailable(&self) -> bool {
        matches!(self, Self::Token(error) if error.may_be_temporary())
    }

    /// True if the machine does not have an address to listen on. Its interface may still come up.
    pub fn is_address_missing(&self) -> bool {
        matches!(self, Self::Listen { source, .. } if crate::transport::is_address_missing(source))
    }

    /// The error of a decryption in the token. An outage must not get the advice to replace the token or the file.
    fn of_decryption(error: TokenError, otherwise: impl FnOnce(TokenError) -> Self) -> Self {
        let is_away = error.may_be_temporary() && error.cause() == TokenErrorCause::Failed;
        if is_away { Self::Token(error) } else { otherwise(error) }
    }

    fn is_pin_refused(&self) -> bool {
        matches!(self, Self::Token(TokenError::WrongPin | TokenError::PinLocked) | Self::PinRefusedBefore(_))
    }
}

fn listen_advice(error: &std::io::Error) -> &'static str {
    if crate::transport::is_address_missing(error) {
        return "This machine does not have the address: bring its interface up, or correct member.listen, member.kmip or member.http";
    }
    "Stop what uses the address, or change its setting: member.listen with member.advertise, member.kmip or member.http"
}

fn random<const N: usize>() -> Result<[u8; N], StartError> {
    crate::transport::random_bytes().map_err(|error| StartError::Random(error.to_string()))
}

/// Refuses a configuration with the name of another member. Addresses are not compared: while this member was
/// away, another one may have received its address.
fn check_member_name(config: &MemberConfig, me: MemberId, state: &State) -> Result<(), StartError> {
    // The name and address of a removed member may be in use again. The group tells it that it was removed.
    if state.member(me).is_none() {
        return Ok(());
    }
    for (other, row) in state.members().filter(|(id, _)| *id != me) {
        if row.info.name == config.name {
            let what = format!("name '{}'", config.name);
            return Err(StartError::OtherConfiguration { owner: me, other, what });
        }
    }
    Ok(())
}

/// Refuses a data directory whose identity and store have different cluster epochs.
fn check_same_epoch(identity: &Identity, state: &State) -> Result<(), StartError> {
    match state.group().map(|group| group.epoch) {
        Some(store) if store != identity.epoch => {
            Err(StartError::ClusterEpoch { identity: identity.epoch, store })
        }
        _ => Ok(()),
    }
}

/// This member's data, with the capabilities that its group can decode.
fn member_info(
    config: &MemberConfig,
    tls: keyraft_core::domain::Fingerprint,
    keys: &MemberKeys,
    mut profile: TokenCapabilities,
) -> MemberInfo {
    if config.token.pin.as_ref().is_some_and(keyraft_token::Pin::is_sealed) {
        profile.identity.model.push_str(keyraft_protocol::compat::SEALED_PIN_MARK);
    }
    MemberInfo {
        name: config.name.clone(),
        address: config.advertise.clone(),
        domains: vec![config.domain.id()],
        tls,
        transport_key: keys.transport_key.clone(),
        profile,
        release: Release::current(),
    }
}

pub const FIRST_MEMBER: MemberId = MemberId(1);
