use super::super::member_reports::LastReport;
use super::*;
use crate::raft::samples;
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{
    AutoRecovery, ClientId, ContentKey, Envelope, Generation, GroupOption, InviteId, KeyAlgorithm, LogIndex,
    MemberInfo, TokenCapabilities, Version,
};
use keyraft_protocol::{ObjectReport, Report};
use keyraft_state::command::RequestContext;
use keyraft_state::{Authorship, ObjectChange};
use keyraft_state::{Bootstrap, CommandResult, NewObject, RequestState};
use std::time::Duration;

mod prepared; // creations that take one entry

/// A group of three as the primary sees it. The first two members are in sync.
struct TestGroup {
    state: State,
    reports: MemberReports,
    now: Instant,
}

pub(in crate::primary) fn info(name: &str) -> MemberInfo {
    let mut info = samples::info(name.len() as u64);
    info.profile.wrap_formats.insert(keyraft_core::domain::WrapAlgorithm::Rfc5649);
    MemberInfo { name: name.into(), address: format!("{name}:1"), ..info }
}

fn request(sequence: u64) -> RequestId {
    RequestId { client: ClientId { born: LogIndex(0), nonce: 1 }, sequence }
}

fn context(sequence: u64) -> RequestContext {
    RequestContext { id: request(sequence), watermark: 0, parameters: [0; 16], generation: Generation(1) }
}

fn new_key(object: u64) -> NewObject {
    NewObject {
        content: samples::content_key(object),
        class: keyraft_core::domain::ObjectClass::SecretKey,
        not_approved: None,
        envelope: Envelope { nonce: [0; 12], sealed: vec![0; 32] },
        excluded: BTreeMap::new(),
        owner: None,
    }
}

impl TestGroup {
    fn new() -> Self {
        let now = Clock.now();
        let mut group = Self {
            state: State::default(),
            reports: MemberReports { since: Some(now), ..MemberReports::default() },
            now,
        };
        group.reports.voters = (1..=3).map(MemberId).collect();
        group.apply(Command::Bootstrap(Box::new(Bootstrap { info: info("a"), ..samples::bootstrap() })));
        group.admit(1, info("bb").into());
        group.admit(2, info("ccc").into());
        group.enter_in_sync(2);
        group.apply(Command::ReserveIds { member: MemberId(1), count: 100 });
        group
    }

    /// Only the first member has imported a new key.
    fn creating() -> Self {
        let mut group = Self::new();
        group.create_object(1, 1);
        group.report_imported(1, 1);
        group
    }

    fn apply(&mut self, command: Command) -> CommandResult {
        let index = LogIndex(self.state.applied().0 + 1);
        self.state.apply(index, command).outcome
    }

    fn apply_decisions(&mut self) {
        for command in self.decide() {
            self.apply(command);
        }
    }

    fn admit(&mut self, invite: u8, info: Box<MemberInfo>) {
        self.apply(samples::invite(invite));
        self.apply(Command::Admit { invite: InviteId([invite; 8]), at: UnixMillis(1000), info });
    }

    fn create_and_remove(&mut self) {
        self.create_object(1, 1);
        (1..=2).for_each(|member| self.report_imported(member, 1));
        self.apply_decisions();
        self.apply(Command::ChangeObjects {
            request: context(2),
            author: Authorship::Unchecked(None),
            record: None,
            change: ObjectChange::Remove {
                objects: vec![ObjectId(1)],
                at: keyraft_state::clock::UnixMillis(0),
                kind: keyraft_state::DeletionKind::Ordinary,
            },
        });
    }

    /// Takes a member through the two steps into the in-sync set.
    fn enter_in_sync(&mut self, member: u64) {
        self.receive_report(member, &[], TokenHealth::Healthy);
        let enter = Command::EnterInSync { member: MemberId(member) };
        assert!(self.decide().contains(&enter));
        self.apply(enter);
        self.receive_report(member, &[], TokenHealth::Healthy);
        let reached = self.state.applied();
        let reach = Command::ReachInSync { member: MemberId(member), reached };
        assert!(self.decide().contains(&reach));
        self.apply(reach);
        assert!(self.state.in_sync().contains(&MemberId(member)));
    }

    fn create_object(&mut self, sequence: u64, object: u64) {
        self.create_key(sequence, object, None);
    }
    fn create_key(&mut self, sequence: u64, object: u64, not_approved: Option<KeyAlgorithm>) {
        let object = NewObject { not_approved, ..new_key(object) };
        let outcome = self.apply(Command::ChangeObjects {
            request: context(sequence),
            author: Authorship::Unchecked(None),
            record: None,
            change: ObjectChange::Create { objects: vec![object], protected: false },
        });
        assert!(matches!(outcome, CommandResult::Request(RequestState::Creating(_))), "{outcome:?}");
        self.reports.update(&self.state, self.now);
    }

    fn receive_report(&mut self, member: u64, objects: &[(u64, ObjectStatus)], token: TokenHealth) {
        let objects = objects
            .iter()
            .map(|(id, status)| ObjectReport {
                object: ObjectId(*id),
                version: Version(1),
                status: status.clone(),
            })
            .collect();
        let fitness = keyraft_protocol::Fitness::default();
        let report = Report { reached: self.state.applied(), objects, token, fitness, stuck: false };
        self.reports.latest.insert(MemberId(member), LastReport::new(report, self.now));
    }

    fn report_imported(&mut self, member: u64, object: u64) {
        self.receive_report(member, &[(object, ObjectStatus::Held)], TokenHealth::Healthy);
    }

    fn advance(&mut self, time: Duration) {
        self.now += time;
    }

    /// What the primary updates before each decision.
    fn update_waiting(&mut self) {
        self.reports.update(&self.state, self.now);
    }

    fn decide(&self) -> Vec<Command> {
        decide(&self.state, &self.reports, self.now)
    }

    fn results(&self) -> Vec<FinalizationResult> {
        self.decide()
            .into_iter()
            .filter_map(|command| match command {
                Command::Finalize { finalizations } => Some(finalizations.into_iter().map(|s| s.result)),
                _ => None,
            })
            .flatten()
            .collect()
    }
}

#[test]
fn create_finishes_when_all_in_sync_members_have_the_key() {
    let mut group = TestGroup::creating();
    assert_eq!(group.results(), []);
    group.report_imported(2, 1);
    let holders = [MemberId(1), MemberId(2)].into();
    assert_eq!(group.results(), [FinalizationResult::Done { holders, excluded: BTreeMap::new() }]);
}

#[test]
fn key_that_is_not_approved_needs_a_member_outside_of_fips_mode() {
    let in_fips_mode = |name| {
        let mut info = Box::new(info(name));
        info.profile.fips = true;
        info
    };
    let mut group = TestGroup::new();
    group.apply(Command::Announce { member: MemberId(1), info: in_fips_mode("a") });
    group.create_key(1, 1, Some(KeyAlgorithm::GenericSecret { bytes: 8 }));
    group.admit(9, in_fips_mode("dddd"));
    let key = group.state.object(ObjectId(1)).expect("is pending");
    assert_eq!([1, 2, 3, 4].map(|member| key.is_held_by(MemberId(member))), [false, true, true, false]);
    let restored =
        group.state.survived_by(MemberId(2), *in_fips_mode("bb"), LogIndex(99)).expect("is a member");
    assert!(!restored.object(ObjectId(1)).expect("is kept").is_held_by(MemberId(2)), "its new token may not");

    group.report_imported(1, 1);
    assert_eq!(group.results(), []);
    group.apply(LEAVE);
    assert!(
        matches!(&group.results()[..], [FinalizationResult::Aborted(why)] if why.reason.contains("FIPS"))
    );
}

#[test]
fn token_refusal_aborts_create_unless_partial_keys_are_allowed() {
    let mut group = TestGroup::creating();
    group.receive_report(2, &[(1, ObjectStatus::Refused("full".into()))], TokenHealth::Healthy);
    let refusal = Refusal { member: MemberId(2), reason: "full".into() };
    assert_eq!(group.results(), [FinalizationResult::Aborted(refusal.clone())]);
    group.apply(Command::SetOption(GroupOption::PartialKeys(PartialKeys::Allow)));
    let (holders, excluded) = ([MemberId(1)].into(), [(MemberId(2), refusal)].into());
    assert_eq!(group.results(), [FinalizationResult::Done { holders, excluded }]);
}

#[test]
fn silent_member_leaves_the_in_sync_set_and_create_continues() {
    let mut group = TestGroup::new();
    group.create_object(1, 1);
    group.advance(limits::MEMBER_DEAD);
    group.report_imported(1, 1);
    assert_eq!(group.decide(), [LEAVE]);
    group.apply(LEAVE);
    assert_eq!(group.results().len(), 1);
}

#[test]
fn importing_member_has_the_configured_time() {
    let mut group = TestGroup::creating();
    group.reports.timeouts.write = limits::IMPORT * 2;
    for is_overdue in [false, true] {
        group.advance(limits::IMPORT);
        group.report_imported(1, 1);
        group.receive_report(2, &[], TokenHealth::Healthy);
        assert_eq!(group.decide().contains(&LEAVE), is_overdue);
    }
}

#[test]
fn pause_of_the_primary_does_not_count_as_silence() {
    let mut group = TestGroup::new();
    group.create_object(1, 1);
    let mut decide_after = |time| {
        group.advance(time);
        group.report_imported(1, 1);
        group.update_waiting();
        group.decide()
    };
    assert_eq!(decide_after(limits::IMPORT * 2), []);
    assert_eq!(decide_after(limits::MEMBER_HEARTBEAT), []);
    assert_eq!(decide_after(limits::MEMBER_HEARTBEAT), []);
    assert_eq!(decide_after(limits::MEMBER_HEARTBEAT), [LEAVE]);
}

#[test]
fn stopped_member_leaves_at_once_and_reenters_when_it_returns() {
    let mut group = TestGroup::creating();
    group.receive_report(2, &[], TokenHealth::Healthy);
    group.reports.set_absent([MemberId(2), MemberId(3)].into());
    group.receive_report(3, &[], TokenHealth::Healthy);
    assert_eq!(group.decide(), [LEAVE]);
    group.apply(LEAVE);
    assert_eq!(group.results().len(), 1);
    group.reports.set_absent([].into());
    assert!(!group.decide().contains(&ENTER), "only its former process has reported");
    group.receive_report(2, &[], TokenHealth::Healthy);
    assert!(group.decide().contains(&ENTER));
}

fn set_recovery(group: &mut TestGroup, retries: i32) {
    let recovery = AutoRecovery { retries, interval_seconds: 60 };
    group.apply(Command::SetOption(GroupOption::AutoRecovery(recovery)));
}

/// Member 2 leaves because its process has ended. Member 3 is not involved.
fn stop_second(group: &mut TestGroup) {
    group.reports.absent = [MemberId(2)].into();
    group.apply(LEAVE);
    group.update_waiting();
}

fn group_without_second(retries: i32) -> TestGroup {
    let mut group = TestGroup::new();
    set_recovery(&mut group, retries);
    stop_second(&mut group);
    group
}

fn restart_second(group: &mut TestGroup) {
    group.reports.absent.clear();
    group.receive_report(2, &[], TokenHealth::Healthy);
}

const ENTER: Command = Command::EnterInSync { member: MemberId(2) };
const LEAVE: Command = Command::LeaveInSync { member: MemberId(2), reason: LeaveReason::Unreachable };
const RETRY: Command = Command::CountRetry { member: MemberId(2) };

#[test]
fn member_without_retries_waits_for_an_operator() {
    let mut group = group_without_second(0);
    group.advance(Duration::from_secs(3600));
    assert_eq!(group.decide(), []);
    restart_second(&mut group);
    assert_eq!(group.decide(), []);
    group.apply(Command::RequestReadmission { member: MemberId(2) });
    assert_eq!(group.decide(), [ENTER]);
    // The operator's request remains valid until it is fulfilled.
    group.apply(ENTER);
    group.apply(LEAVE);
    group.update_waiting();
    assert_eq!(group.decide(), [ENTER]);
    let reached = group.state.applied();
    group.apply(ENTER);
    group.apply(Command::ReachInSync { member: MemberId(2), reached: LogIndex(reached.0 + 1) });
    stop_second(&mut group);
    restart_second(&mut group);
    assert_eq!(group.decide(), [], "the request of the operator was for the previous loss only");
}

#[test]
fn member_whose_token_accepts_no_keys_stays_out_of_sync() {
    let mut group = group_without_second(-1);
    group.apply(Command::RequestReadmission { member: MemberId(2) });
    restart_second(&mut group);
    let stuck = |group: &mut TestGroup, stuck| {
        group.reports.latest.get_mut(&MemberId(2)).expect("has reported").stuck = stuck;
        group.decide()
    };
    assert_eq!(stuck(&mut group, true), []);
    assert_eq!(stuck(&mut group, false), [ENTER]);
}

#[test]
fn absent_member_uses_up_its_retries() {
    let mut group = group_without_second(2);
    assert_eq!(group.decide(), [], "one attempt per interval");
    for _ in 0..2 {
        group.advance(Duration::from_secs(60));
        group.receive_report(1, &[], TokenHealth::Healthy);
        assert_eq!(group.decide(), [RETRY]);
        group.apply(RETRY);
        group.update_waiting();
        assert_eq!(group.decide(), []);
    }
    group.advance(Duration::from_secs(60));
    restart_second(&mut group);
    assert_eq!(group.decide(), [], "all retries are used up: an operator has to request it");
    set_recovery(&mut group, 3);
    assert_eq!(group.decide(), [ENTER], "the operator can also allow more retries");
}

#[test]
fn member_that_returns_in_time_reenters_at_once() {
    let mut group = group_without_second(2);
    restart_second(&mut group);
    assert_eq!(group.decide(), [ENTER]);
}

#[test]
fn failed_recoveries_are_repeated_after_the_interval() {
    let mut group = group_without_second(-1);
    group.advance(Duration::from_secs(600));
    group.receive_report(1, &[], TokenHealth::Healthy);
    assert_eq!(group.decide(), [], "unlimited retries are not counted");
    restart_second(&mut group);
    assert_eq!(group.decide(), [ENTER]);
    group.apply(ENTER);
    stop_second(&mut group);
    restart_second(&mut group);
    assert_eq!(group.decide(), []);
    group.advance(Duration::from_secs(60));
    restart_second(&mut group);
    group.receive_report(1, &[], TokenHealth::Healthy);
    assert_eq!(group.decide(), [ENTER]);
}

#[test]
fn member_becomes_a_voter_before_it_is_in_sync() {
    let mut group = TestGroup::new();
    group.receive_report(3, &[], TokenHealth::Healthy);
    group.reports.voters = [MemberId(1), MemberId(2)].into();
    assert_eq!(group.decide(), []);
    // The maximum number of voters is reached: further members are learners.
    group.reports.voters = (10..10 + limits::VOTERS_MAX as u64).map(MemberId).collect();
    assert_eq!(group.decide(), [Command::EnterInSync { member: MemberId(3) }]);
}

#[test]
fn member_with_a_failed_token_leaves_unless_it_is_the_last() {
    let mut group = TestGroup::new();
    group.receive_report(1, &[], TokenHealth::Failed("gone".into()));
    group.receive_report(2, &[], TokenHealth::Failed("gone".into()));
    group.apply_decisions();
    assert_eq!(group.state.in_sync().len(), 1);
    assert_eq!(group.decide(), []);
}

#[test]
fn silence_before_the_primarys_election_does_not_count() {
    let mut group = TestGroup::new();
    group.reports.latest.clear();
    group.advance(limits::MEMBER_DEAD * 10);
    group.reports.since = Some(group.now);
    assert_eq!(group.decide(), []);
}

/// A group with fencing in which members 1 and 2 have to delete a key.
fn group_deleting_with_fencing() -> TestGroup {
    let mut group = TestGroup::new();
    let fence = GroupOption::IsolatedService(keyraft_core::domain::IsolatedService::Fence);
    group.apply(Command::SetOption(fence));
    group.create_and_remove();
    group
}

fn confirm_fence(group: &mut TestGroup, member: u64) {
    let since = group.state.fence().expect("fences").since;
    group.reports.grants.fenced_since.insert(MemberId(member), since);
    let confirm_fence = Command::ConfirmFence { member: MemberId(member), since };
    assert!(group.decide().contains(&confirm_fence));
    group.apply(confirm_fence);
}

fn report_dropped(group: &mut TestGroup, members: &[u64]) {
    for member in members {
        group.receive_report(*member, &[(1, ObjectStatus::Dropped)], TokenHealth::Healthy);
    }
}

#[test]
fn deletion_waits_for_members_that_may_hold_a_lease() {
    let mut group = group_deleting_with_fencing();
    (1..=3).for_each(|member| confirm_fence(&mut group, member));
    report_dropped(&mut group, &[1, 2]);
    assert_eq!(group.results(), [], "an earlier primary may have granted leases");
    group.advance(limits::LEASE_WAIT);
    report_dropped(&mut group, &[1, 2]);
    assert_eq!(group.results().len(), 1);
    // Member 3 is not in sync, and had a lease a moment ago.
    group.reports.grants.note(MemberId(3), group.now);
    group.reports.grants.note(MemberId(2), group.now);
    group.advance(limits::LEASE_WAIT - Duration::from_millis(1));
    report_dropped(&mut group, &[1, 2]);
    assert_eq!(group.results(), []);
    group.advance(Duration::from_millis(1));
    report_dropped(&mut group, &[1, 2]);
    assert_eq!(group.results().len(), 1, "members that dropped the key are not waited for");
}

#[test]
fn deletion_waits_for_members_that_have_not_confirmed_the_fence() {
    let mut group = group_deleting_with_fencing();
    group.advance(limits::LEASE_WAIT);
    report_dropped(&mut group, &[1, 2]);
    assert_eq!(group.results(), [], "member 3 may serve without a lease");
    group.apply(Command::RemoveMember { member: MemberId(3) });
    assert_eq!(group.results().len(), 1);
    // After fencing is disabled, no lease is waited for.
    let mut group = group_deleting_with_fencing();
    let serve = GroupOption::IsolatedService(keyraft_core::domain::IsolatedService::Serve);
    group.apply(Command::SetOption(serve));
    report_dropped(&mut group, &[1, 2]);
    assert_eq!(group.results().len(), 1);
}

#[test]
fn deletion_finishes_when_all_in_sync_members_dropped_the_key() {
    let mut group = TestGroup::new();
    group.create_and_remove();
    group.receive_report(1, &[(1, ObjectStatus::Dropped)], TokenHealth::Healthy);
    group.receive_report(2, &[], TokenHealth::Healthy);
    assert_eq!(group.results(), []);
    group.receive_report(2, &[(1, ObjectStatus::Dropped)], TokenHealth::Healthy);
    assert_eq!(group.results().len(), 1);
    group.apply_decisions();
    assert!(group.state.object(ObjectId(1)).is_none());
}

#[test]
fn long_reasons_are_truncated_at_a_character_boundary() {
    assert_eq!(truncated("no"), "no");
    let text = truncated(&"ä".repeat(200));
    assert!(text.len() <= limits::TEXT_MAX_BYTES && text == "ä".repeat(126) + "…");
}

#[cfg(feature = "test-hooks")]
mod deliberate_defects {
    use super::*;
    use keyraft_core::mutant::MutantGuard;

    #[test]
    fn defect_acknowledges_a_create_with_one_holder() {
        let group = TestGroup::creating();
        let _defect = MutantGuard::begin(Mutant::FinalizeBeforeAllHaveKey);
        let holders = [MemberId(1), MemberId(2)].into();
        assert_eq!(group.results(), [FinalizationResult::Done { holders, excluded: BTreeMap::new() }]);
    }

    #[test]
    fn defect_counts_an_entering_member_as_in_sync() {
        let mut group = TestGroup::new();
        group.receive_report(3, &[], TokenHealth::Healthy);
        group.apply(Command::EnterInSync { member: MemberId(3) });
        assert_eq!(group.decide(), []);
        let _defect = MutantGuard::begin(Mutant::CountEnteringMemberAsInSync);
        group.apply_decisions();
        assert!(group.state.in_sync().contains(&MemberId(3)));
    }

    #[test]
    fn defect_leaves_pending_requests_unfinished() {
        let mut group = TestGroup::new();
        group.create_object(1, 1);
        (1..=2).for_each(|member| group.report_imported(member, 1));
        assert_eq!(group.results().len(), 1);
        let _defect = MutantGuard::begin(Mutant::ResumeNothing);
        assert_eq!(group.results(), []);
        group.advance(Duration::from_millis(1));
        group.create_object(2, 2);
        let both = [(1, ObjectStatus::Held), (2, ObjectStatus::Held)];
        (1..=2).for_each(|member| group.receive_report(member, &both, TokenHealth::Healthy));
        assert_eq!(group.results().len(), 1, "later requests are finalized");
    }
}

#[test]
fn only_keys_that_the_same_token_has_held_are_listed_after_a_restart() {
    let mut group = TestGroup::new();
    group.create_object(1, 1);
    group.create_object(2, 2);
    let result = FinalizationResult::Done { holders: group.state.required(), excluded: BTreeMap::new() };
    group.apply(Command::Finalize { finalizations: vec![Finalization { request: request(1), result }] });
    let is_listed = |member, object, version, token: &TokenCapabilities| {
        let name =
            ContentKey { object: ObjectId(object), version: Version(version), generation: Generation(1) };
        crate::reconciler::held_before_restart(&group.state, MemberId(member), token)(name)
    };
    let token = info("bb").profile;
    assert!(is_listed(2, 1, 1, &token));
    assert!(!is_listed(2, 2, 1, &token), "its creation waits for the import");
    assert!(!is_listed(2, 1, 2, &token), "a new version");
    assert!(!is_listed(3, 1, 1, &token), "the member was not in sync");
    assert!(!is_listed(2, 1, 1, &TokenCapabilities { fips: true, ..token }), "another token");
}
