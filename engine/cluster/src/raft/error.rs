use keyraft_core::codec::CodecError;
use keyraft_core::domain::{MemberId, MissingFeature};
use keyraft_core::limits::VOTERS_MAX;
use keyraft_protocol::RetryAdvice;
use std::io;

/// Why a proposal or read failed, or why its result is unknown.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// Not executed: another member is the leader.
    #[error(
        "this member is not the primary{}",
        .leader.map(|id| format!(": the primary is {id}")).unwrap_or_default()
    )]
    NotLeader {
        /// The leader, if known.
        leader: Option<MemberId>,
    },
    /// Not executed: there is no quorum.
    #[error("no quorum of the voters is reachable: nothing can be changed until enough members are back")]
    NoQuorum,
    /// Possibly executed, now or later: the leader changed. Repeat the request with the same request id.
    #[error("the primary changed before the result was known: the change may still happen")]
    Unknown,
    /// Possibly executed: the request timed out.
    #[error("{0} took too long: check the group's state before you retry")]
    Deadline(&'static str),
    /// Not executed: the command does not fit in one log entry.
    #[error(
        "the change has {bytes} bytes, and a log entry can have at most {limit}: split it into smaller \
         changes"
    )]
    TooLarge {
        /// Its encoded length, bytes.
        bytes: usize,
        /// The limit, bytes.
        limit: usize,
    },
    /// Not executed: the leader or a majority has no space for more data.
    #[error(
        "the disk of {members} is full, so the group takes no more data. Nothing was changed. Free some space there, or \
         delete keys or values, and purge those that are kept with 'keyraft key purge'"
    )]
    DiskFull {
        /// Their names.
        members: String,
        /// True if space is being freed, or another member can become the leader.
        is_temporary: bool,
    },
    /// Not executed: the log has reached its bound.
    #[error("changes arrive faster than the primary frees its disk space. Nothing was changed: try again")]
    Reclaiming,
    /// Not executed: some members could not decode the command.
    #[error("the change needs {0}: upgrade the members that 'keyraft status' shows with an older version")]
    MissingFeature(MissingFeature),
    /// Not executed: another change of the voters is in progress.
    #[error("another change of the voters is in progress: wait until it is finished")]
    ChangeInProgress,
    /// Not executed: this is not a member of the Raft group.
    #[error("{0} does not replicate the group's log yet: admit it first")]
    NotAMember(MemberId),
    /// Not executed: this member does not vote.
    #[error("{0} is not a voter: promote it first")]
    NotAVoter(MemberId),
    /// Not executed: there are enough voters.
    #[error("the group has {max} voters, which is the maximum: demote one first", max = VOTERS_MAX)]
    TooManyVoters,
    /// Not executed: no voter would be left.
    #[error("{0} is the only voter: promote another first")]
    LastVoter(MemberId),
    /// Not executed: the member's log is not up to date.
    #[error("{member} is {entries} entries behind: wait until it has caught up")]
    Behind {
        /// The member.
        member: MemberId,
        /// The number of missing entries.
        entries: u64,
    },
    /// Not executed: the store belongs to another group.
    #[error("this member's log already belongs to a group: it cannot create another one")]
    OtherGroup,
    /// Another member sent a message that cannot be decoded, or that belongs to another sender.
    #[error("a message from {from} was rejected: {why}")]
    BadMessage {
        /// The sender.
        from: MemberId,
        /// What is wrong with it.
        why: String,
    },
    /// A member's log or vote is older than what it acknowledged before. It is excluded from the group.
    #[error(
        "the data directory of {0} is older than what it has acknowledged, as after restoring a backup or a \
         snapshot. Empty the data directory and let the member join as a new one with 'keyraft join'"
    )]
    RolledBack(MemberId),
    /// Another member has applied other entries than this one, so its request was not executed.
    #[error("{0} has another history than this member: see 'keyraft status'")]
    Diverged(MemberId),
    /// The checkpoint is missing, or older than the entries that were purged after it was written.
    #[error(
        "the log begins at entry {first}, and the checkpoint before it is missing: the data directory has \
         {checkpoint}. Nothing was changed. Restore the file snapshots/checkpoint that belongs to this log. \
         If it is lost, see 'A data directory is lost' in docs/how-to/recover.md"
    )]
    Gap {
        /// The log's first entry.
        first: u64,
        /// The checkpoint that was found.
        checkpoint: String,
    },
    /// A value could not be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The timing settings contradict each other.
    #[error("the Raft timings contradict each other: {0}")]
    Settings(String),
    /// The checkpoint could not be read.
    #[error("the store cannot be read: {0}")]
    Store(#[from] io::Error),
    /// Raft has stopped at this member, which must be restarted.
    #[error("Raft has stopped on this member ({0}): restart it")]
    Stopped(String),
    /// Possibly executed: Raft has stopped after it got the request, and other members may have its entry.
    #[error("Raft has stopped on this member ({0}), but the change may still happen: restart the member")]
    StoppedMeanwhile(String),
}

impl ConsensusError {
    /// Raft has stopped, or its storage failed.
    pub(super) fn stopped(error: impl ToString) -> Self {
        Self::Stopped(error.to_string())
    }

    /// Whether a retry can help. A new error has to be classified here.
    pub fn retry_advice(&self) -> RetryAdvice {
        match self {
            Self::NotLeader { .. } | Self::Stopped(_) | Self::StoppedMeanwhile(_) | Self::Store(_) => {
                RetryAdvice::RetryElsewhere
            }
            Self::NoQuorum
            | Self::Unknown
            | Self::Deadline(_)
            | Self::ChangeInProgress
            | Self::Reclaiming
            | Self::DiskFull { is_temporary: true, .. }
            | Self::Behind { .. } => RetryAdvice::RetrySame,
            Self::TooLarge { .. }
            | Self::DiskFull { is_temporary: false, .. }
            | Self::MissingFeature(_)
            | Self::NotAMember(_)
            | Self::NotAVoter(_)
            | Self::TooManyVoters
            | Self::LastVoter(_)
            | Self::OtherGroup
            | Self::BadMessage { .. }
            | Self::RolledBack(_)
            | Self::Diverged(_)
            | Self::Gap { .. }
            | Self::Codec(_)
            | Self::Settings(_) => RetryAdvice::Fail,
        }
    }

    /// True if the request was not executed and never will be.
    pub fn is_certain(&self) -> bool {
        !matches!(self, Self::Unknown | Self::Deadline(_) | Self::Stopped(_) | Self::StoppedMeanwhile(_))
    }
}
