//! Valid messages about approvals and limited operators.

use crate::samples::{MEMBER, OBJECT};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::*;
use keyraft_protocol::{Answer, ApprovalAnswer, ApprovalCall, ApprovalRow, ClientRequest, Request, Response};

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

pub fn responses() -> Vec<Response> {
    let (group, epoch, requester) = (GroupId([1; 8]), ClusterEpoch(1), Principal::of_user(0));
    let status = ApprovalStatus {
        request: ApprovalRequest { group, epoch, id: ID, requester, expires: UnixMillis(9), steps: steps() },
        rules: vec![RuleProgress { scope: RuleScope::Group, rule: rule(), approved_by: [name()].into() }],
        by_recovery_key: false,
    };
    let row = ApprovalRow { status, objects: vec![(OBJECT, ObjectClass::PrivateKey, "root".into())] };
    let rules = ApprovalRules { active: [(RuleScope::Group, rule())].into(), ..ApprovalRules::default() };
    let answers = [
        Answer::Approval(ApprovalAnswer::Request(Some(row.into()))),
        Answer::Approval(ApprovalAnswer::Rules(rules)),
        Answer::OperatorRoles([(name(), OperatorRole::BackupOnly)].into()),
    ];
    answers.map(Response::Client).into()
}
