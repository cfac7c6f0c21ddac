//! The exit codes, and the error type of all commands: what failed, why, and what to do.

use cryptoki_sys::{
    CKR_ACTION_PROHIBITED, CKR_ARGUMENTS_BAD, CKR_CURVE_NOT_SUPPORTED, CKR_DEVICE_MEMORY,
    CKR_SIGNATURE_INVALID, CKR_SIGNATURE_LEN_RANGE, CKR_TOKEN_NOT_PRESENT,
};
use keyraft_custody::FileError;
use keyraft_protocol::{ApiError, FailureKind};
use std::fmt;

macro_rules! exits {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $meaning:literal;)*) => {
        /// The exit code of a command.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Exit { $($(#[$doc])* $name,)* }

        impl Exit {
            /// All exit codes in ascending order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The number.
            pub fn code(self) -> u8 {
                match self { $(Self::$name => $code,)* }
            }

            /// Its description.
            pub fn meaning(self) -> &'static str {
                match self { $(Self::$name => $meaning,)* }
            }
        }
    };
}

exits! {
    /// Success.
    Done = 0, "done";
    /// An internal error of keyraft, or an error of the system.
    Unexpected = 1, "unexpected error: a bug in keyraft, or an error of the operating system";
    /// The command line is wrong.
    Usage = 2, "usage error: the command line or its input is invalid";
    /// The configuration is wrong.
    Config = 3, "configuration error: the file, a setting or a secret is invalid";
    /// The group, a token or the data directory refuses the request.
    Refused = 4, "refused by the group, by a token, or because of the data directory";
    /// The object does not exist.
    NotFound = 5, "not found";
    /// There is no quorum, or the member is overloaded.
    TryAgain = 6, "temporarily unavailable: no quorum, a timeout, or overload";
    /// No member answers.
    Unreachable = 7, "no member answers";
    /// A token has failed or is missing.
    Token = 8, "a token has failed, is missing, or is not ready";
    /// `check` found a problem, or a check of the demo failed.
    CheckFailed = 9, "a check found a problem";
    /// The signature is invalid.
    BadSignature = 10, "the signature is not valid";
    /// `status` found a problem, and keys can be used.
    Degraded = 11, "the group is degraded, but its keys can be used";
    /// `status` found that no key can be used.
    Down = 12, "the group is down: its keys cannot be used";
    /// A conditional change of values has changed nothing.
    ConditionFailed = 13, "the value was not changed, because the condition does not hold";
    /// A watch cannot continue.
    RevisionUnavailable = 14, "the revision is too old, or not from this group's present history";
    /// `apply --dry-run` has found something to change.
    Differs = 15, "the group differs from the file";
    /// The command has opened a request for approval, or its request is not approved yet.
    NeedsApproval = 16, "the command waits for approval: run it again afterwards";
    /// A deletion, revocation, removal or new PIN may be missing at a member.
    NotFinal = 17, "not final: a member that is away may still serve without a revocation";
    /// `value lock` has given up waiting.
    LockBusy = 18, "the lock was not free in time, and the command was not started";
    /// `value lock` has ended its command, or a change has required a lock that its caller does not hold.
    LockLost = 19, "the lock was lost";
    /// The member's process has to be restarted.
    Again = 75, "restart needed: the member's token library hangs, or its disk is full";
    /// Ended by a signal.
    Interrupted = 130, "interrupted";
}

impl Exit {
    /// The table for `--help`.
    pub fn table() -> String {
        let rows: Vec<String> =
            Self::ALL.iter().map(|exit| format!("  {:>3}  {}", exit.code(), exit.meaning())).collect();
        format!("Exit codes:\n{}", rows.join("\n"))
    }
}

/// The result of a step of a command.
pub type Result<T, E = CommandError> = std::result::Result<T, E>;

/// Why a command failed. Never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct CommandError {
    /// The exit code.
    pub exit: Exit,
    /// What failed, and why.
    pub message: String,
    /// The solution. Empty if `message` contains it.
    pub help: String,
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if self.help.is_empty() { Ok(()) } else { write!(f, "\n  help: {}", self.help) }
    }
}

impl From<FileError> for CommandError {
    fn from(FileError { message, help, is_internal }: FileError) -> Self {
        Self { exit: if is_internal { Exit::Unexpected } else { Exit::Usage }, message, help }
    }
}

impl CommandError {
    /// An error with a solution.
    pub fn new(exit: Exit, what: impl fmt::Display, remedy: impl fmt::Display) -> Self {
        Self { exit, message: what.to_string(), help: remedy.to_string() }
    }

    /// An error in the command line or the input.
    pub fn usage(what: impl fmt::Display, remedy: impl fmt::Display) -> Self {
        Self::new(Exit::Usage, what, remedy)
    }

    /// A refusal.
    pub fn refused(what: impl fmt::Display, remedy: impl fmt::Display) -> Self {
        Self::new(Exit::Refused, what, remedy)
    }

    /// An unexpected error without a solution.
    pub fn unexpected(what: impl fmt::Display) -> Self {
        Self::new(Exit::Unexpected, what, "")
    }

    /// An error of a file or a system call.
    pub fn io(doing: impl fmt::Display, error: &std::io::Error) -> Self {
        Self::new(Exit::Unexpected, format!("{doing}: {error}"), "")
    }

    /// Names the file or option that it concerns.
    pub(crate) fn about(self, subject: impl fmt::Display) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }

    /// For a command that changes no keys, so that the list of keys says nothing about its outcome.
    pub(crate) fn without_key_hint(self) -> Self {
        Self {
            help: self.help.replace("check 'keyraft key list'", "check its result and 'keyraft status'"),
            ..self
        }
    }

    /// For a command that changes nothing, and so leaves nothing in doubt.
    pub(crate) fn of_query(self) -> Self {
        if self.exit != Exit::TryAgain || !self.help.contains("change") {
            return self;
        }
        let help = "the answer needs a majority of the voters: see 'keyraft status', or increase --timeout";
        Self::new(self.exit, self.message.replace(". The change may still happen", ""), help)
    }

    /// Prints it on standard error.
    pub(crate) fn print(&self, json: bool) {
        if json { eprintln!("{:#}", self.to_json()) } else { eprintln!("error: {self}") }
    }

    /// The solution, also if it is the part of a member's message that names a command.
    fn remedy(&self) -> &str {
        let Some(command) = self.message.find("'keyraft ").filter(|_| self.help.is_empty()) else {
            return &self.help;
        };
        let start = [". ", ": "].iter().filter_map(|end| self.message[..command].rfind(end)).max();
        &self.message[start.map_or(0, |at| at + 2)..]
    }

    /// The error for `--json`.
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::json!({"error": {
            "code": self.exit.code(),
            "meaning": self.exit.meaning(),
            "message": self.message,
            "help": self.remedy(),
        }})
    }
}

impl From<ApiError> for CommandError {
    fn from(failure: ApiError) -> Self {
        let (exit, remedy) = match failure.kind {
            _ if failure.approval.is_some() => (Exit::NeedsApproval, ""),
            _ if failure.is_not_final() => (Exit::NotFinal, ""),
            FailureKind::BadRequest => (Exit::Usage, ""),
            FailureKind::Forbidden => (
                Exit::Refused,
                "run this command as root, or as the user that runs the member, or with --operator",
            ),
            FailureKind::NotFound => (Exit::NotFound, "'keyraft key list' shows the existing keys"),
            FailureKind::Refused | FailureKind::Unsupported => (Exit::Refused, ""),
            FailureKind::Pkcs11 { code: CKR_SIGNATURE_INVALID | CKR_SIGNATURE_LEN_RANGE } => {
                (Exit::BadSignature, "")
            }
            FailureKind::Pkcs11 { code: CKR_ARGUMENTS_BAD } => (Exit::Usage, ""),
            // These messages name their remedy, which has nothing to do with the mechanism.
            FailureKind::Pkcs11 {
                code:
                    CKR_ACTION_PROHIBITED | CKR_CURVE_NOT_SUPPORTED | CKR_DEVICE_MEMORY | CKR_TOKEN_NOT_PRESENT,
            } => (Exit::Refused, ""),
            FailureKind::Pkcs11 { .. } => (
                Exit::Refused,
                "check that the mechanism and the data suit the key: 'keyraft key show' displays its type",
            ),
            FailureKind::Expired => {
                (Exit::Refused, "the change may have happened: check 'keyraft key list' before you retry")
            }
            FailureKind::NotPrimary { .. } | FailureKind::NoQuorum => {
                (Exit::TryAgain, "changes need a majority of the voters: see 'keyraft status'")
            }
            FailureKind::Deadline | FailureKind::MemberLost => (
                Exit::TryAgain,
                "a change may still happen: check 'keyraft key list' before you retry. If this happens \
                 again, increase --timeout",
            ),
            FailureKind::Suspect => (
                Exit::Unexpected,
                "the members' logs show the request (event KR1608). A change may still happen: check \
                 'keyraft key list' before you retry",
            ),
            FailureKind::TokenFailed => (Exit::Token, "run 'keyraft check', then 'keyraft recover'"),
            FailureKind::NotInSync => (Exit::TryAgain, "'keyraft status' shows what the member waits for"),
            FailureKind::Busy => (Exit::TryAgain, "try again in a moment"),
            FailureKind::Stopping => (Exit::Unreachable, "try another member, or restart this one"),
            FailureKind::Standby => {
                (Exit::TryAgain, "use an active member, or activate this one with 'keyraft member activate'")
            }
            FailureKind::Internal => (Exit::Unexpected, "the member's log has more details"),
        };
        // Many messages already contain a solution. Another one would only cause confusion.
        let remedy = if failure.message.contains("'keyraft ") { "" } else { remedy };
        Self::new(exit, failure.message, remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_match_the_documentation() {
        let codes: Vec<u8> = Exit::ALL.iter().map(|e| e.code()).collect();
        assert_eq!(codes, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 75, 130]);
        assert!(Exit::table().lines().all(|line| line.len() <= 80));
        for exit in Exit::ALL {
            assert!(Exit::table().contains(exit.meaning()), "{exit:?}");
        }
    }

    #[test]
    fn failures_keep_their_message_and_get_an_exit_code() {
        let cases = [
            (FailureKind::BadRequest, Exit::Usage),
            (FailureKind::NotFound, Exit::NotFound),
            (FailureKind::Refused, Exit::Refused),
            (FailureKind::Pkcs11 { code: 0x70 }, Exit::Refused),
            (FailureKind::Pkcs11 { code: 0xC0 }, Exit::BadSignature),
            (FailureKind::Pkcs11 { code: 0x07 }, Exit::Usage),
            (FailureKind::NoQuorum, Exit::TryAgain),
            (FailureKind::Deadline, Exit::TryAgain),
            (FailureKind::Suspect, Exit::Unexpected),
            (FailureKind::TokenFailed, Exit::Token),
            (FailureKind::Stopping, Exit::Unreachable),
            (FailureKind::Internal, Exit::Unexpected),
        ];
        for (kind, exit) in cases {
            let problem = CommandError::from(ApiError::new(kind, "because"));
            assert_eq!((problem.exit, problem.message.as_str()), (exit, "because"));
        }
    }
}
