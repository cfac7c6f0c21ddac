//! Command line for locked groups: `lock`, `ceremony` and `recovery-key`.

use super::{MemberName, durations};
use crate::exit::CommandError;
use clap::{Args, Subcommand};
use keyraft_core::limits;
use std::path::PathBuf;

/// The options of `init` for a locked group.
#[derive(Debug, Args)]
pub struct InitLock {
    /// Create a locked group, whose keys cannot be taken from a member's token. New members and tokens then need a
    /// ceremony with the recovery key. It cannot be changed later
    #[arg(long, requires = "recovery_key")]
    pub locked: bool,
    /// This member's name: accept its token even if keys can be taken from it, as from the embedded token
    #[arg(long, value_name = "NAME", requires = "locked")]
    pub accept_token: Option<String>,
}

impl InitLock {
    /// An error if another token is accepted than that of the member with this name.
    pub fn check_name(&self, member: &str) -> Result<(), CommandError> {
        match &self.accept_token {
            Some(name) if name != member => Err(CommandError::usage(
                format!("--accept-token names '{name}', but this member is '{member}'"),
                "use the member's name",
            )),
            _ => Ok(()),
        }
    }
}

/// Options of the commands that begin a ceremony.
#[derive(Debug, Args)]
pub struct RequestOptions {
    /// File for the request, which must not exist
    #[arg(long, value_name = "FILE", default_value = "ceremony.request")]
    pub out: PathBuf,
    /// How long the members wait for the answer
    #[arg(long, value_name = "DURATION",
        default_value_t = u32::try_from(limits::CEREMONY_LIFE_DEFAULT.as_secs()).unwrap_or(u32::MAX),
        value_parser = durations::seconds::<u32>(1..=limits::CEREMONY_LIFE_MAX.as_secs()))]
    pub life: u32,
    /// A member that takes no part, and needs a ceremony of its own later. Can be repeated
    #[arg(long, value_name = "MEMBER")]
    pub without: Vec<MemberName>,
}

const WHAT_IS_KNOWN: &str = "\
Keys that derive or are extractable stay unlocked until 'keyraft key lock'.

No device is known to keep locked keys. Emulations keep them only because they run on SoftHSM 2.6.1,
whose PKCS#11 calls give none away. SoftHSM 2.7.0 can be a full member, but derives from locked
keys. Run 'keyraft token check', and ask your vendor:
  - Does the device enforce CKA_UNWRAP_TEMPLATE and CKA_ALLOWED_MECHANISMS of an unwrapped AES key?
  - Can either be changed later?
  - Does every derivation respect CKA_DERIVE?
  - Does one of the vendor's own functions, or the security officer, export keys?";

/// Options of `lock`.
#[derive(Debug, Args)]
#[command(after_help = WHAT_IS_KNOWN)]
pub struct Lock {
    /// The request.
    #[command(flatten)]
    pub request: RequestOptions,
    /// A member's name: accept its token even if keys can be taken from it. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub accept_token: Vec<String>,
}

/// The commands of `ceremony`.
#[derive(Debug, Subcommand)]
pub enum CeremonyCommand {
    /// Begin a ceremony for all running members whose tokens lack the locked SMK, and write its request
    Request {
        /// The request.
        #[command(flatten)]
        request: RequestOptions,
        /// Replace the locked SMK in all tokens
        #[arg(long)]
        rotate: bool,
    },
    /// Show the running ceremony with this member's own fingerprint, or what a file contains
    Show {
        /// A request, an answer or a share. Needs no member
        file: Option<PathBuf>,
        /// Print only this member's fingerprint
        #[arg(long, conflicts_with = "file")]
        fingerprint: bool,
    },
    /// Answer a request with the recovery key. Needs no member, network or configuration
    Answer(AnswerOptions),
    /// Give an answer to the members
    Apply {
        /// File written by 'keyraft ceremony answer'
        answer: PathBuf,
        /// Wait until the ceremony has ended and its members are in sync, at most for --timeout
        #[arg(long)]
        wait: bool,
    },
    /// End the running ceremony. The members destroy their transport keys, which makes its answer useless
    Cancel,
}

/// Options of `ceremony answer`.
#[derive(Debug, Args)]
pub struct AnswerOptions {
    /// File with the request
    pub request: PathBuf,
    /// The private recovery key: a file (mode 600), a pkcs11: URI or, repeated, the files of its shares
    #[arg(long, value_name = "KEY", required = true)]
    pub recovery_key: Vec<PathBuf>,
    /// File for the answer, which must not exist
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// What 'keyraft ceremony show' prints on a receiving member's machine, or its first 32 digits. Repeat it for
    /// each. Missing ones are asked for on a terminal. --yes confirms none
    #[arg(long, value_name = "FINGERPRINT", value_delimiter = ',')]
    pub confirm: Vec<String>,
}

/// The commands of `recovery-key`.
#[derive(Debug, Subcommand)]
pub enum RecoveryKeyCommand {
    /// Create a recovery key (RSA-3072): the public recovery.pem, and either recovery.key or shares
    Create(KeyFiles),
    /// Write new shares of a recovery key. The key and its earlier shares stay valid
    #[command(mut_arg("shares", |arg| arg.required(true)))]
    Split {
        /// File (mode 600) with the private key, or the files of enough shares
        #[arg(required = true)]
        key: Vec<PathBuf>,
        /// What is written.
        #[command(flatten)]
        files: KeyFiles,
    },
}

/// The files of a recovery key.
#[derive(Debug, Args)]
pub struct KeyFiles {
    /// Directory for the files
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// Number of shares, one for each holder
    #[arg(long, value_name = "N", requires = "threshold", value_parser = clap::value_parser!(u8).range(2..))]
    pub shares: Option<u8>,
    /// Number of shares that give the key
    #[arg(long, value_name = "N", requires = "shares", value_parser = clap::value_parser!(u8).range(2..))]
    pub threshold: Option<u8>,
}
