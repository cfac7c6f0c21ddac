//! The scrub, which verifies a member's envelopes and the copies in its token.

use crate::declaration::{diagnostic, read, requests};
use crate::{Answer, RequestInfo};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{MemberId, ObjectId};
use serde::{Deserialize, Serialize};
use std::fmt;

requests! {
    /// A request about scrubs. The order of the variants is the wire format.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ScrubRequest -> RequestInfo<'_>, within ClientRequest::Scrub {
        /// Asks all members for their status.
        Status => diagnostic(Base),
            fn scrub_status -> Vec<(MemberId, Option<ScrubStatus>)> { Answer::Scrub(ScrubAnswer::Status(rows)) => rows };

        /// Lets this member verify everything from the beginning.
        Begin {
            /// True for the pace of a regular scrub, false for full speed.
            is_background: bool,
        } => read(Base).without_quorum().audited("check --deep", ""),
            fn begin_scrub -> u64 { Answer::Scrub(ScrubAnswer::Begun(number)) => number };

        /// Waits briefly for the end of the scrub with this number.
        Wait(number: u64) => read(Base).without_quorum(),
            fn wait_for_scrub -> Result<ScrubReport, ScrubProgress> {
                Answer::Scrub(ScrubAnswer::Ended(report)) => Ok(*report),
                Answer::Scrub(ScrubAnswer::Running(at)) => Err(at)
            };
    }
}

/// Its answer. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScrubAnswer {
    /// One entry for each member that could be asked, with None if it did not answer.
    Status(Vec<(MemberId, Option<ScrubStatus>)>),
    /// The number of the scrub.
    Begun(u64),
    /// It has not ended yet.
    Running(ScrubProgress),
    /// It has ended.
    Ended(Box<ScrubReport>),
}

/// How far a scrub is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubProgress {
    /// The objects that are verified.
    pub done: u64,
    /// The objects at its beginning.
    pub total: u64,
}

/// What a member knows about its scrubs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// When it last finished one, by its own clock.
    pub finished: Option<UnixMillis>,
    /// The one that it has begun.
    pub running: Option<ScrubProgress>,
    /// Why that one does not continue now.
    pub interrupted: Option<String>,
    /// The number of repairs since the member's start.
    pub repaired: u64,
    /// The number of findings that are not repaired.
    pub unrepaired: u64,
    /// One of them.
    pub example: Option<Damage>,
}

/// The result of one scrub.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubReport {
    /// The envelopes that were read.
    pub envelopes: u64,
    /// The keys whose copies in the token were compared by use.
    pub compared: u64,
    /// The keys that permit no such use, and were imported again instead.
    pub reimported: u64,
    /// The keys that are not in the token: excluded, imported on demand, or being changed.
    pub not_in_token: u64,
    /// The number of repairs.
    pub repaired_count: u64,
    /// The first of them.
    pub repaired: Vec<Damage>,
    /// The number of findings that are not repaired.
    pub unrepaired_count: u64,
    /// The first of them.
    pub unrepaired: Vec<Damage>,
    /// Why it has not verified everything.
    pub interrupted: Option<String>,
}

/// What can be damaged. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DamagedPart {
    /// The envelope of an object.
    Envelope(ObjectId),
    /// The token's copy of a key.
    TokenCopy(ObjectId),
    /// A file of envelopes, outside of those that are in use.
    File,
}

/// A finding of a scrub.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    pub part: DamagedPart,
    /// The object's label, if it is known.
    pub label: Option<String>,
    /// What is wrong.
    pub problem: String,
    /// How it was repaired, or why not and what helps.
    pub outcome: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            DamagedPart::Envelope(object) => write!(f, "the envelope of object {object}")?,
            DamagedPart::TokenCopy(object) => write!(f, "the token's copy of object {object}")?,
            DamagedPart::File => f.write_str("a file of envelopes")?,
        }
        if let Some(label) = &self.label {
            write!(f, " ('{}')", keyraft_core::escape::line(label))?;
        }
        write!(f, ": {}. {}", self.problem, self.outcome)
    }
}
