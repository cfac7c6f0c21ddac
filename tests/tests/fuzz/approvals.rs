//! Valid messages and commands about approvals and limited operators.

use crate::samples::{MEMBER, OBJECT};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::*;
use keyraft_protocol::{Answer, ApprovalAnswer, ApprovalCall, ApprovalRow, ClientRequest, Request, Response};
use keyraft_state::{ApprovalRejection, Command, CommandResult};

const ID: ApprovalId = ApprovalId(7);

fn name() -> Name {
    "ca".parse().expect("is a name")
}

fn rule() -> ApprovalRule {
    ApprovalRule { required: 1, operators: [name()].into(), life_seconds: 9 }
}

fn steps() -> Vec<ApprovalStep> {
    use GuardedAction as A;
    let (key, scope) = (Fingerprint([3; 32]), OperatorScope::Partitions([name()].into()));
    let actions = [
        A::Delete(name(), vec![OBJECT]),
        A::Use(name(), vec![OBJECT]),
        A::Partition(name(), PartitionChange::Unprotect(vec![OBJECT])),
        A::of_certification(name(), key, Certification::of_default_client(None)),
        A::AddOperator(name(), key, OperatorRole::ReadOnly(scope)),
        A::SetOption(GroupOption::AllowInitToken(true)),
        A::SetRule(RuleScope::Partition(name()), Some(rule())),
        A::SetRecoveryKeys([key].into()),
    ];
    actions.map(|action| ApprovalStep { action, detail: Some("how".into()), parameters: Some(key) }).into()
}

pub fn requests() -> Vec<Request> {
    let calls = [
        ApprovalCall::Rules,
        ApprovalCall::After(ID),
        ApprovalCall::Approve(ID, Approval { public_key: vec![1; 3], signature: vec![2; 3] }),
        ApprovalCall::Cancel(ID, Principal::of_user(0)),
        ApprovalCall::CheckRemoval(MEMBER),
    ];
    let begin = |step| {
        ApprovalCall::Propose(ApprovalChange::Begin { requester: Principal::of_user(0), step, command: None })
    };
    let calls = calls.into_iter().chain(steps().into_iter().map(begin));
    calls.map(|call| Request::Client(ClientRequest::Approval(call.into()))).collect()
}

fn status() -> ApprovalStatus {
    let (group, epoch, requester) = (GroupId([1; 8]), ClusterEpoch(1), Principal::of_user(0));
    ApprovalStatus {
        request: ApprovalRequest { group, epoch, id: ID, requester, expires: UnixMillis(9), steps: steps() },
        rules: vec![RuleProgress { scope: RuleScope::Group, rule: rule(), approved_by: [name()].into() }],
        by_recovery_key: false,
    }
}

pub fn responses() -> Vec<Response> {
    let row =
        ApprovalRow { status: status(), objects: vec![(OBJECT, ObjectClass::PrivateKey, "root".into())] };
    let rules = ApprovalRules { active: [(RuleScope::Group, rule())].into(), ..ApprovalRules::default() };
    let answers = [
        Answer::Approval(ApprovalAnswer::Request(Some(row.into()))),
        Answer::Approval(ApprovalAnswer::Rules(rules)),
        Answer::OperatorRoles([(name(), OperatorRole::BackupOnly)].into()),
        Answer::Retired(keyraft_core::domain::Retired {
            tls_keys: [(keyraft_core::domain::Fingerprint([5; 32]), keyraft_core::domain::Revoked::Again)]
                .into(),
            labels: [(
                keyraft_core::domain::LabelDigest::of(&name(), b"web"),
                keyraft_core::domain::ObjectId(7),
            )]
            .into(),
        }),
    ];
    answers.map(Response::Client).into()
}

pub fn management_changes() -> [ManagementChange; 3] {
    [
        ManagementChange::Certify(
            name(),
            Fingerprint([3; 32]),
            Certification::AddOperator(OperatorRole::BackupOnly),
        ),
        ManagementChange::SetOperatorScope(name(), OperatorScope::Partitions([name()].into())),
        ManagementChange::SetApprovalRule(RuleScope::Partition(name()), Some(rule())),
    ]
}

pub fn commands() -> impl Iterator<Item = Command> {
    let (requester, step) = (Principal::of_user(0), steps().remove(0));
    let changes = [
        ApprovalChange::Begin { requester: requester.clone(), step: step.clone(), command: None },
        ApprovalChange::Finish(ID, step),
        ApprovalChange::Approve(ID, Approval { public_key: vec![1; 3], signature: vec![2; 3] }),
        ApprovalChange::Cancel(ID, requester),
        ApprovalChange::Expire,
    ];
    let [binding, _] = crate::access_tokens::bindings();
    let of_level_9 = [
        GuardedAction::ResumeClients(Some(Principal::of_user(0))),
        GuardedAction::ResumeOperator(name()),
        GuardedAction::ChangeValues(name(), vec![OBJECT]),
        GuardedAction::IssueToken(name(), TokenLife::default()),
        GuardedAction::BindJwt(name(), name(), binding.into()),
    ];
    let finish = |action| ApprovalChange::Finish(ID, ApprovalStep { action, detail: None, parameters: None });
    let changes = changes.into_iter().chain(of_level_9.map(finish));
    changes.map(|change| Command::Approval(UnixMillis(9), change.into()))
}

pub fn outcomes() -> Vec<CommandResult> {
    let rejections = [
        ApprovalRejection::Missing(steps().remove(0).action.into()),
        ApprovalRejection::NotNeeded,
        ApprovalRejection::NotOpen(ID),
        ApprovalRejection::NotAnApprover(ID),
        ApprovalRejection::WrongSignature(ID),
        ApprovalRejection::NotOwn(ID, Principal::of_user(0)),
        ApprovalRejection::TooManyRequests,
        ApprovalRejection::BackupOnly(name()),
        ApprovalRejection::NoRecoveryKey,
        ApprovalRejection::LastApprovers(name(), RuleScope::Group),
    ];
    let rejections = rejections.map(|why| CommandResult::Rejected(why.into()));
    [CommandResult::Approval(Some(status().into()))].into_iter().chain(rejections).collect()
}
