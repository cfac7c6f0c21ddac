//! What shows the state of a group.
//!
//! These requests matter most when the group does not work. So most of them are answered by any member, from its own
//! state and from what the others tell it in time: without a quorum, and while its history conflicts with the
//! group's. An answer therefore names the members that were silent, instead of failing.

pub(crate) mod coverage; // which members have which objects
pub(crate) mod status; // the status of a group, and whether a member shares its state
pub(crate) mod telemetry; // the health and the recent activity of members

use std::collections::BTreeMap;
use std::fmt;

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{ApplicationName, ClientDetails, MemberId, ObjectId, PartitionId};
use serde::{Deserialize, Serialize};

use crate::declaration::{diagnostic, read, requests};
use crate::{Answer, ClientRow, RequestInfo};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// The status of the group. Any member answers immediately.
    Status = 0 => diagnostic(Base).sent_by(Senders::All),
        fn status -> GroupStatus { Answer::Status(status) => *status };

    /// Like Status, but includes everything that was acknowledged before. Needs a quorum.
    StatusAtReadIndex = 30 => listing(Base),
        fn status_at_read_index -> GroupStatus { Answer::Status(status) => *status };

    /// What waits for a person, as far as the member's own state shows it.
    OpenItems = 61 =>
        RequestInfo { works_during_upgrade: true, ..diagnostic(keyraft_core::domain::Feature::OpenItems) },
        fn open_items -> crate::OpenItems { Answer::OpenItems(items) => items };

    /// Asks whether a primary confirms the member now.
    Standing = 51 => diagnostic(Base).sent_by(Senders::All),
        fn standing -> Standing { Answer::Standing(standing) => standing };

    /// Asks a member whose history conflicts with the group's what only it knows.
    ConflictReport = 52 => diagnostic(Base),
        fn conflict_report -> Option<Box<ConflictReport>> { Answer::ConflictReport(report) => report };

    /// The health of all members, as reported by themselves.
    HealthReports = 19 => diagnostic(Base),
        fn health_reports -> Vec<MemberHealth> { Answer::HealthReports(rows) => rows };

    /// The names of members that others cannot look up.
    FailedLookups = 50 => diagnostic(Base),
        fn failed_lookups -> Vec<FailedLookup> { Answer::FailedLookups(rows) => rows };

    /// The member checks itself: its token, its configuration and its state in the group.
    Check = 8 => diagnostic(Base),
        fn check -> Vec<String> { Answer::Findings(lines) => lines };

    /// Begins or observes the verification of envelopes and tokens.
    Scrub(request: ScrubRequest) = 53 => request.info();

    /// Lists which member has which objects.
    Coverage {
        /// Continue after this object.
        after: Option<ObjectId>,
    } = 1 => listing(Base),
        fn coverage -> (Vec<CoverageRow>, bool) { Answer::Coverage { rows, more } => (rows, more) };

    /// The objects that are not on every member. Unlike Coverage, it needs no quorum.
    CoverageGaps = 37 => diagnostic(Base),
        fn coverage_gaps -> CoverageGaps { Answer::CoverageGaps(gaps) => gaps };

    /// Finds objects by name, or those that a member lacks.
    FindObjects(query: ObjectQuery) = 60 => query.info(),
        fn find_objects -> FoundObjects { Answer::FoundObjects(found) => *found };

    /// Asks what depends on some of the members.
    Dependencies = 54 => diagnostic(Base),
        fn dependencies -> Dependencies { Answer::Dependencies(all) => all };

    /// A list from the member's own state, if it has no quorum.
    // An isolated member may have missed the removal of an operator, so those with a certificate need a quorum.
    OwnList(request: OwnListRequest) = 49 => listing(Base),
        fn own_list -> Option<(MemberId, OwnList)> { Answer::OwnList(list) => list };

    /// The latest operations of clients at all members.
    Explain {
        /// Only operations of this client: `client:NAME` or `uid:N`.
        client: Option<String>,
        /// The maximum number.
        last: u32,
    } = 20 => diagnostic(Base),
        fn explain -> (Vec<Operation>, Vec<MemberId>) { Answer::Operations { rows, silent } => (rows, silent) };

    /// The recent activity of all members: latencies, clients and log events.
    Activity = 36 => diagnostic(Base),
        fn activity -> Vec<(MemberId, Option<MemberActivity>)> { Answer::Activity(rows) => rows };

    /// Asks which members serve the processes of each client.
    Callers = 26 => diagnostic(Base),
        fn callers -> Callers { Answer::Callers(callers) => callers };

    /// An application reports that its configuration allows this member only.
    FixedMember = 40 => read(Base).sent_by(Senders::AllButSocketUsers);

    /// Asks all members which connected applications could use no other one.
    DependentApplications = 41 => diagnostic(Base),
        fn dependent_applications -> Vec<DependentApplication> { Answer::DependentApplications(rows) => rows };
}}}
pub(crate) use client_requests;

// The keys and mechanisms that only some members have.

/// What depends on some of the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependencies {
    /// Those with the fewest members first.
    pub rows: Vec<Dependency>,
    /// The members that hold key types which they cannot create.
    pub importing: Vec<MemberId>,
    /// The number of all secret and private keys. 0 if equal tokens hold all of them.
    pub keys: u64,
    /// The members that did not say in time which keys they have refused. The rows may count them wrongly.
    pub silent: Vec<MemberId>,
}

/// Everything of one kind that the same members have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// What they have.
    pub kind: DependencyKind,
    /// The members, whether they serve now or not.
    pub members: Vec<MemberId>,
    /// The number of keys, mechanisms or key types.
    pub count: usize,
    /// Their names. Of keys, only the first ones.
    pub names: Vec<String>,
}

/// What is lost with the members of a [`Dependency`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DependencyKind {
    /// Secret and private keys.
    Keys,
    /// Mechanisms or parameters that an existing key permits.
    Mechanisms,
    /// Creating and rewrapping keys of the types that exist.
    Creation,
    /// Keys in a member's own slot, which are neither replicated nor in backups.
    OwnKeys,
    /// Mechanisms, parameters and key types that no existing key needs.
    #[serde(other)]
    Unused,
}

// Lists from a member's own state, for the time without a quorum, and the names that it cannot look up.

/// What to list. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OwnListRequest {
    /// The objects of a partition.
    Objects {
        partition: PartitionId,
        /// Only those with this label.
        label: Option<String>,
        /// Continue after this object.
        after: Option<ObjectId>,
    },
    /// The applications that have a certificate.
    Clients,
}

/// A list that no quorum has confirmed. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum OwnList {
    /// The answer to Objects.
    Objects {
        /// Their ids, ascending.
        objects: Vec<ObjectId>,
        /// True if there are more.
        more: bool,
    },
    /// The answer to Objects in a group with fencing, whose isolated members say nothing about keys.
    Fenced,
    /// The answer to Clients.
    Clients(Vec<ClientRow>, BTreeMap<ApplicationName, ClientDetails>),
}

/// A member has no connection to another one, whose name it cannot look up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedLookup {
    /// The member that has tried.
    pub by: MemberId,
    /// The member that it wants to reach.
    pub member: MemberId,
    /// That member's `host:port`.
    pub address: String,
    pub reason: String,
}

// The scrub, which verifies a member's envelopes and the copies in its token.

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
