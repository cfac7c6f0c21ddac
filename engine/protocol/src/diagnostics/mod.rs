//! What shows the state of a group.
//!
//! These requests matter most when the group does not work. So most of them are answered by any member, from its own
//! state and from what the others tell it in time: without a quorum, and while its history conflicts with the
//! group's. An answer therefore names the members that were silent, instead of failing.

pub(crate) mod coverage; // which members have which objects, and what depends on them
pub(crate) mod own_state; // lists without a quorum, and failed lookups
pub(crate) mod scrub; // the verification of envelopes and tokens
pub(crate) mod status; // the status of a group, and whether a member shares its state
pub(crate) mod telemetry; // the health and the recent activity of members

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// The status of the group. Any member answers immediately.
    Status = 0 => diagnostic(Base).sent_by(Senders::All),
        fn status -> GroupStatus { Answer::Status(status) => *status };

    /// Like Status, but includes everything that was acknowledged before. Needs a quorum.
    StatusAtReadIndex = 30 => listing(Base),
        fn status_at_read_index -> GroupStatus { Answer::Status(status) => *status };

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
