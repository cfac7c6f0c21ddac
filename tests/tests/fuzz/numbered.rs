//! Samples of what has a field or a message of its own from feature level 8.

use crate::samples::{MEMBER, OBJECT};
use keyraft_core::domain::{ClusterEpoch, GroupId};
use keyraft_protocol::{
    Answer, ApiError, ClientRequest, Delivery, Dependencies, Dependency, DependencyKind, FailureKind,
    JoinAnswer, Request, Response, SlotCall, SlotRequest,
};

pub fn requests() -> [Request; 2] {
    let read = ClientRequest::Slot(SlotCall::new(SlotRequest::ReadValue(OBJECT)).into());
    [ClientRequest::Dependencies, read].map(Request::Client)
}

pub fn responses() -> [Response; 3] {
    let row =
        Dependency { kind: DependencyKind::Keys, members: vec![MEMBER], count: 4, names: vec!["ca".into()] };
    let dependencies =
        Dependencies { rows: vec![row], importing: vec![MEMBER], keys: 5, silent: vec![MEMBER] };
    let delivery = Box::new(Delivery {
        group: GroupId([1; 8]),
        epoch: ClusterEpoch(1),
        label: "keys".into(),
        member: MEMBER,
        certificate: vec![1; 20],
        roster: Default::default(),
        warnings: Vec::new(),
        sealed: vec![2; 20],
        dependencies: Some(dependencies.clone()),
    });
    [
        Response::Client(Answer::Dependencies(dependencies)),
        Response::Join(JoinAnswer::Admitted { delivery, notice: Some("a notice".into()) }),
        Response::Failed(ApiError {
            lacks_usage: true,
            approval: Some(keyraft_core::domain::ApprovalId(7)),
            ..ApiError::new(FailureKind::Refused, "a reason").doubtful()
        }),
    ]
}
