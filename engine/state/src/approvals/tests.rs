//! Entries as a member could propose them, whatever its requests have checked.

use super::*;
use crate::tests::fixtures::{
    apply, create_objects, group_of_three, info, invite, object, remove_objects, request_context,
};
use crate::*;
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use keyraft_core::domain::{ManagementChange as M, *};

const INVITE: GuardedAction = GuardedAction::Invite(0, ServingRole::Active);
const LIFE_MS: u64 = 60_000;

fn name(text: &str) -> Name {
    text.parse().expect("is a name")
}

fn rule(required: u8, operators: &str) -> Option<ApprovalRule> {
    Some(ApprovalRule {
        required,
        operators: operators.split(' ').map(name).collect(),
        life_seconds: LIFE_MS / 1000,
    })
}

fn ca() -> RuleScope {
    RuleScope::Partition(name("ca"))
}

struct Fixture {
    state: State,
    keys: BTreeMap<&'static str, EcdsaKeyPair>,
    now: u64,
}

impl Fixture {
    /// It has a partition `ca`, and the objects 1 and 2 in `default`. The rule names all operators but `mal`.
    fn new(scope: RuleScope) -> Self {
        let generate =
            |who| (who, EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).expect("generates"));
        let mut state = group_of_three();
        let copy = RecoveryCopy { recipient: vec![1], smk: vec![], envelope_key: vec![], tag: [0; 32] };
        state.smks[&Generation(1)].recovery = vec![copy];
        let mut it = Self { state, keys: ["ann", "bob", "eve", "mal"].map(generate).into(), now: 0 };
        for who in ["ann", "bob", "eve", "mal"] {
            let tls = Fingerprint::of(&it.public_key(who));
            it.apply(Command::AddOperator { name: name(who), tls, is_read_only: false }).expect("adds");
        }
        it.apply(Command::ReserveIds { member: MemberId(1), count: 2 }).expect("reserves");
        let content =
            |id| ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
        let (request, objects) = (it.request(), [1, 2].map(|id| object(content(id), ObjectClass::SecretKey)));
        it.apply(create_objects(request, objects.into())).expect("creates");
        let result = FinalizationResult::Done { holders: it.state.in_sync(), excluded: BTreeMap::new() };
        it.apply(Command::Finalize { finalizations: vec![Finalization { request: request.id, result }] })
            .expect("ends");
        it.manage(M::Partition(name("ca"), PartitionChange::Create(PartitionSettings::default())))
            .expect("creates");
        it.manage(M::SetApprovalRule(scope, rule(2, "ann bob eve"))).expect("sets");
        it
    }

    fn public_key(&self, who: &str) -> Vec<u8> {
        self.keys[who].public_key().as_der().expect("encodes").as_ref().to_vec()
    }

    fn request(&self) -> RequestContext {
        request_context(1, self.state.applied().0, 1, 0)
    }

    fn apply(&mut self, command: Command) -> Result<Option<ApprovalStatus>, Rejection> {
        let result = apply(&mut self.state, command);
        assert_eq!(
            codec::decode(&codec::encode(&self.state).expect("encodes"), 1 << 20).as_ref(),
            Ok(&self.state)
        );
        match result {
            CommandResult::Rejected(why) | CommandResult::Request(RequestState::Rejected(why)) => Err(why),
            CommandResult::Approval(status) => Ok(status.map(|status| *status)),
            _ => Ok(None),
        }
    }

    fn manage(&mut self, change: M) -> Result<(), Rejection> {
        self.apply(Command::Manage { request: self.request(), change: change.into() }).map(drop)
    }

    fn change(&mut self, change: ApprovalChange) -> Result<Option<ApprovalStatus>, Rejection> {
        self.apply(Command::Approval(UnixMillis(self.now), change.into()))
    }

    fn try_begin(
        &mut self,
        who: &str,
        action: GuardedAction,
        command: Option<ClientId>,
    ) -> Result<ApprovalStatus, Rejection> {
        let step = ApprovalStep { action, detail: None, parameters: None };
        let begin = ApprovalChange::Begin { requester: Principal::of_operator(&who), step, command };
        self.change(begin).map(|status| status.expect("is open"))
    }

    fn begin(&mut self, action: GuardedAction) -> ApprovalStatus {
        self.try_begin("mal", action, None).expect("begins")
    }

    fn sign(&self, who: &str, request: &ApprovalRequest) -> Approval {
        let signature = self.keys[who].sign(&SystemRandom::new(), &request.signed_bytes().expect("encodes"));
        Approval { public_key: self.public_key(who), signature: signature.expect("signs").as_ref().to_vec() }
    }

    fn approve(&mut self, action: GuardedAction, approvers: &str) -> ApprovalStatus {
        let request = self.begin(action.clone()).request;
        for who in approvers.split(' ') {
            self.change(ApprovalChange::Approve(request.id, self.sign(who, &request))).expect("approves");
        }
        self.begin(action)
    }

    fn manage_approved(&mut self, change: M, approvers: &str) {
        self.approve(GuardedAction::of_change(&change).expect("is guarded"), approvers);
        self.manage(change).expect("is applied");
    }

    fn lacks_approval(&mut self, command: Command) -> bool {
        matches!(self.apply(command), Err(Rejection::Approval(ApprovalRejection::Missing(_))))
    }

    fn can_invite(&mut self) -> bool {
        !self.lacks_approval(invite(InviteId(self.state.applied().0.to_be_bytes())))
    }
}

#[test]
fn entries_without_approval_change_nothing() {
    let mut it = Fixture::new(RuleScope::Group);
    let (request, key, tls) = (it.request(), vec![ObjectId(1)], Fingerprint([3; 32]));
    let manage = |change: M| Command::Manage { request, change: change.into() };
    let in_default = |change| manage(M::Partition(name("default"), change));
    let operator = Author::operator(PartitionId::DEFAULT);
    let user = Author { who: Principal::of_user(0), ..operator.clone() };
    let remove = |kind| ObjectChange::Remove { objects: key.clone(), at: UnixMillis(0), kind };
    let next = object(
        ContentKey { object: key[0], version: Version(2), generation: Generation(1) },
        ObjectClass::SecretKey,
    );
    for command in [
        remove_objects(request, key.clone()),
        Command::of_objects(request, operator.clone(), remove(DeletionKind::Manual)),
        Command::of_objects(request, user.clone(), remove(DeletionKind::Forced)),
        Command::of_objects(request, operator.clone(), ObjectChange::Replace(next)),
        Command::of_pin(operator, Role::User, PinChange::Set { hash: None, follows: 0, by: None }),
        in_default(PartitionChange::Unprotect(key.clone())),
        in_default(PartitionChange::Purge(key.clone())),
        in_default(PartitionChange::Move(key.clone(), name("ca"))),
        manage(M::Partition(name("ca"), PartitionChange::Grant(user.who.clone(), ClientRole::User))),
        manage(M::Certify(name("ann"), tls, Certification::ReplaceOperator)),
        manage(M::RemoveOperator(name("ann"))),
        manage(M::SetApprovalRule(RuleScope::Group, None)),
        manage(M::SetApprovalRule(ca(), rule(1, "mal"))),
        Command::AddOperator { name: name("new"), tls, is_read_only: false },
        Command::AddClient { name: name("new"), tls, host_config: None },
        Command::SetOption(GroupOption::AllowInitToken(true)),
        Command::Lock(LockChange::Accept("n1".into()).into()),
        Command::RemoveMember { member: MemberId(3) },
        invite(InviteId([2; 8])),
    ] {
        let before = it.state.clone();
        assert!(it.lacks_approval(command.clone()), "{command}");
        assert_eq!(it.state, State { applied: it.state.applied, ..before });
    }
    assert_eq!(it.apply(Command::of_objects(request, user, remove(DeletionKind::Ordinary))), Ok(None));
}

#[test]
fn approved_entry_runs_once_and_no_other_one() {
    let mut it = Fixture::new(RuleScope::Group);
    assert!(!it.approve(INVITE, "ann ann").is_approved() && !it.can_invite());
    assert!(it.approve(INVITE, "eve").is_approved());
    assert!(!it.try_begin("ann", INVITE, None).expect("opens its own").is_approved());
    assert!(it.can_invite() && !it.can_invite());
    assert!(!it.begin(INVITE).is_approved());

    it.approve(GuardedAction::Delete(name("default"), vec![ObjectId(1)]), "ann bob");
    assert!(it.lacks_approval(remove_objects(it.request(), vec![ObjectId(2)])));
    let deletion = remove_objects(it.request(), vec![ObjectId(1)]);
    assert_eq!(
        [it.apply(deletion.clone()), it.apply(deletion)],
        [Ok(None), Ok(None)],
        "a retry gets the first result"
    );

    let request = it.approve(GuardedAction::Use(name("default"), vec![ObjectId(2)]), "ann bob").request;
    let finish = ApprovalChange::Finish(request.id, request.steps[0].clone());
    assert_eq!(it.change(finish.clone()), Ok(None));
    assert_eq!(it.change(finish), Err(ApprovalRejection::NotOpen(request.id).into()));
}

#[test]
fn approval_needs_the_signature_of_an_approver_for_this_very_request() {
    let mut it = Fixture::new(RuleScope::Group);
    let request = it.begin(INVITE).request;
    let (id, same) = (request.id, || request.clone());
    for forged in [
        Approval { public_key: it.public_key("ann"), ..it.sign("mal", &request) },
        Approval { public_key: vec![1], ..it.sign("mal", &request) },
        it.sign("ann", &ApprovalRequest { id: ApprovalId(9), ..same() }),
        it.sign("ann", &ApprovalRequest { epoch: ClusterEpoch(9), ..same() }),
        it.sign("ann", &ApprovalRequest { steps: Vec::new(), ..same() }),
    ] {
        assert_eq!(
            it.change(ApprovalChange::Approve(id, forged)),
            Err(ApprovalRejection::WrongSignature(id).into())
        );
    }
    let own = ApprovalChange::Approve(id, it.sign("mal", &request));
    assert_eq!(it.change(own), Err(ApprovalRejection::NotAnApprover(id).into()));
}

#[test]
fn approvals_end_with_time_their_key_their_rule_and_their_epoch() {
    let endings: [fn(&mut Fixture, ApprovalId); 7] = [
        |it, _| it.now = LIFE_MS,
        |it, id| _ = it.change(ApprovalChange::Cancel(id, Principal::of_operator(&"bob"))),
        |it, id| _ = it.change(ApprovalChange::Cancel(id, Principal::of_operator(&"mal"))),
        |it, _| {
            it.manage_approved(
                M::Certify(name("bob"), Fingerprint([3; 32]), Certification::ReplaceOperator),
                "ann eve",
            )
        },
        |it, _| it.manage_approved(M::RemoveOperator(name("mal")), "ann eve"),
        |it, _| it.manage_approved(M::SetApprovalRule(RuleScope::Group, rule(3, "ann bob eve")), "ann eve"),
        |it, _| {
            it.state = it.state.survived_by(MemberId(1), info("one"), it.state.applied()).expect("survives")
        },
    ];
    for (number, end) in endings.into_iter().enumerate() {
        let mut it = Fixture::new(RuleScope::Group);
        let id = it.approve(INVITE, "ann bob").request.id;
        it.change(ApprovalChange::Cancel(id, Principal::of_operator(&"eve"))).expect_err("is no veto");
        it.now = LIFE_MS - 1;
        assert!(it.begin(INVITE).is_approved());
        end(&mut it, id);
        assert!(!it.begin(INVITE).is_approved() && !it.can_invite(), "ending {number}");
    }
}

#[test]
fn rule_of_a_partition_also_guards_the_ways_around_it() {
    let mut it = Fixture::new(ca());
    assert!(!it.lacks_approval(remove_objects(it.request(), vec![ObjectId(1)])) && !it.can_invite());
    let of_group = M::SetApprovalRule(RuleScope::Group, rule(1, "mal"));
    it.manage(of_group.clone()).expect_err("needs the approvers of ca");
    it.manage_approved(of_group, "ann bob");
    assert!(it.approve(INVITE, "mal").is_approved());
    for action in [
        GuardedAction::SetRule(ca(), None),
        GuardedAction::ReplaceOperator(name("ann"), Fingerprint([3; 32])),
    ] {
        assert!(!it.approve(action, "mal").is_approved());
    }
    it.manage_approved(M::RemoveOperator(name("eve")), "mal ann bob");
    let last = it.try_begin("mal", GuardedAction::RemoveOperator(name("bob")), None);
    assert_eq!(last, Err(ApprovalRejection::LastApprovers(name("bob"), ca()).into()));
}

#[test]
fn request_that_gains_a_step_gets_another_number() {
    let mut it = Fixture::new(RuleScope::Group);
    let command = Some(it.request().id.client);
    let [first, both] = [2, 1].map(|id| {
        it.try_begin("mal", GuardedAction::Delete(name("default"), vec![ObjectId(id)]), command)
            .expect("opens")
            .request
    });
    assert_eq!((first.steps.len(), both.steps.len()), (1, 2));
    let late = ApprovalChange::Approve(first.id, it.sign("ann", &first));
    assert_eq!(it.change(late), Err(ApprovalRejection::NotOpen(first.id).into()));
}

#[test]
fn one_requester_cannot_fill_the_list() {
    let mut it = Fixture::new(RuleScope::Group);
    let opened = (1..99)
        .take_while(|n| it.try_begin("mal", GuardedAction::Invite(*n, ServingRole::Active), None).is_ok());
    assert_eq!(opened.count(), limits::APPROVAL_REQUESTS_EACH_MAX);
    it.try_begin("ann", GuardedAction::RemoveOperator(name("mal")), None).expect("opens");
}

#[test]
fn begun_step_expires_too() {
    let mut it = Fixture::new(RuleScope::Group);
    it.approve(INVITE, "ann bob");
    it.now = LIFE_MS;
    assert!(it.state.approvals.has_expired(UnixMillis(it.now)));
    it.change(ApprovalChange::Expire).expect("is applied");
    assert!(!it.can_invite());
}

#[test]
fn entries_and_signed_bytes_have_their_format() {
    let step =
        ApprovalStep { action: GuardedAction::RemoveMember(MemberId(2)), detail: None, parameters: None };
    let (id, requester) = (ApprovalId(7), Principal("a".into()));
    let begin = ApprovalChange::Begin { requester: requester.clone(), step: step.clone(), command: None };
    let entry = codec::encode(&Command::Approval(UnixMillis(9), begin.into()));
    assert_eq!(entry, Ok(vec![1, 44, 9, 0, 1, b'a', 16, 2, 0, 0, 0]));
    let (group, epoch, expires) = (GroupId([5; 8]), ClusterEpoch(3), UnixMillis(9));
    let signed = ApprovalRequest { group, epoch, id, requester, expires, steps: vec![step] }.signed_bytes();
    assert_eq!(
        signed,
        Ok([&b"keyraft approval 1\0\x01"[..], &[5; 8], &[3, 7, 1, b'a', 9, 1, 16, 2, 0, 0]].concat())
    );
}

/// It may have been stolen and replaced after the backup.
#[test]
fn key_from_before_a_restore_approves_nothing() {
    let mut it = Fixture::new(RuleScope::Group);
    it.state.suspend_clients();
    let request = it.begin(GuardedAction::ResumeClients(None)).request;
    let refused = it.change(ApprovalChange::Approve(request.id, it.sign("ann", &request)));
    assert_eq!(refused, Err(ApprovalRejection::NotAnApprover(request.id).into()));
    assert!(it.manage(M::ResumeClients(None)).is_err());
}

#[test]
fn request_that_arrives_after_its_requester_was_suspended_is_refused() {
    let mut it = Fixture::new(RuleScope::Group);
    let resume = GuardedAction::ResumeOperator(name("eve"));
    it.manage(M::SuspendOperator(name("eve"))).expect("needs no approval");
    it.try_begin("eve", INVITE, None).expect_err("is suspended");
    let request = it.begin(resume.clone()).request;
    it.change(ApprovalChange::Approve(request.id, it.sign("eve", &request))).expect_err("is suspended");
    it.manage(M::SuspendOperator(name("eve"))).expect("changes nothing");
    assert_eq!(it.approve(resume.clone(), "ann bob").request.id, request.id);

    // A second approved request does not end a later suspension.
    let spare = it.try_begin("ann", resume.clone(), None).expect("opens").request;
    for who in ["ann", "bob"] {
        it.change(ApprovalChange::Approve(spare.id, it.sign(who, &spare))).expect("approves");
    }
    it.manage(M::ResumeOperator(name("eve"))).expect("is approved");
    it.manage(M::SuspendOperator(name("eve"))).expect("needs no approval");
    assert!(!it.try_begin("ann", resume, None).expect("opens").is_approved());
    it.manage(M::ResumeOperator(name("eve"))).expect_err("is not approved");
}

#[test]
fn rule_is_refused_while_the_restore_has_ended_the_key_of_an_approver() {
    let mut it = Fixture::new(RuleScope::Group);
    it.state.suspend_clients();
    it.state.suspend_approval_rules();
    let set =
        |it: &mut Fixture, approvers| it.manage(M::SetApprovalRule(RuleScope::Group, rule(1, approvers)));
    let tls = Fingerprint([9; 32]);
    it.apply(Command::AddOperator { name: name("new"), tls, is_read_only: false }).expect("adds");
    let refusal = set(&mut it, "new ann").expect_err("ann could not approve");
    assert!(refusal.to_string().contains("operator add ann --replace"), "{refusal}");
    assert!(it.state.approvals().rules().active.is_empty());
    set(&mut it, "new").expect("has a working approver");
}
