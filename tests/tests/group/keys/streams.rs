//! MACs and AES-GCM with more data than fits in one call.

use cryptoki_sys::{CKM_AES_CMAC, CKR_ARGUMENTS_BAD, CKR_DEVICE_ERROR};
use keyraft_client::objects::NewObject;
use keyraft_client::session::Reply;
use keyraft_core::domain::{KeyAlgorithm, LogIndex, Mechanism, UseKind};
use keyraft_node::member_client::request;
use keyraft_protocol::StreamAction::{Finish, Update};
use keyraft_protocol::{
    ClientRequest, KeyRef, OperatorCall, SecretBytes, SlotAnswer, SlotRequest, StreamStep,
};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::clients::{PIN, Target, finish_within, set_user_pin, tool};
use keyraft_tests::keys::objects;
use keyraft_tests::{Group, STEP_LIMIT};
use std::process::Command;
use std::time::Duration;

#[tokio::test]
async fn long_operations_are_right_on_both_tokens_or_fail_cleanly() {
    let group = Group::form(&[Embedded, SoftHsm, Embedded]).await;
    steps_count_once_through_any_member(&group).await;
    set_user_pin(&group).await;
    let target = Target::group_as("streams", &group, "client.toml", 0..3, "replay_bytes_max = 2097152");
    let mut script = Command::new(tool("python/bin/python"));
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/group/keys/streams.py"));
    script.args([&group.program, &target.module, &group.path("")]).arg(PIN).envs(target.environment);
    script.arg(group.members[0].process().expect("runs").to_string());
    finish_within(script, Duration::from_secs(600)).expect("ends").assert_success();
}

async fn steps_count_once_through_any_member(group: &Group) {
    let client = objects(&group.members[0].socket, STEP_LIMIT);
    let created = client.create(&NewObject::Generated(KeyAlgorithm::Aes { bits: 256 }), &[].into()).await;
    let key = created.expect("generates")[0].object;
    let (cmac, data) = (|| Mechanism::plain(CKM_AES_CMAC), |bytes| SecretBytes(vec![7; bytes].into()));
    let send = async |member: usize, step| {
        let step =
            SlotRequest::Stream { key: KeyRef::Object(key), kind: UseKind::Sign, mechanism: cmac(), step };
        let call = OperatorCall { at: None.into(), seen: LogIndex(0), request: step, time_left_ms: 0 };
        let answer =
            request(&group.members[member].socket, STEP_LIMIT, ClientRequest::Operator(call.into())).await;
        answer.map(|answer| Reply::try_from(answer).expect("is a reply")).map_err(|failure| failure.ckr())
    };
    let begun = send(0, StreamStep::Begin { ciphertext_bytes: 0 }).await.expect("begins");
    let SlotAnswer::Stream(id) = begun.body.answer else { panic!("{begun:?}") };
    let next = |offset, action| StreamStep::Continue { id, offset, can_replay: false, action };
    let (mac, _) = client.use_key(key, UseKind::Sign, cmac(), data(200)).await.expect("signs");
    for (member, offset, action, expected) in [
        (0, 0, Update(data(100)), Ok(data(0))),
        (1, 0, Update(data(100)), Ok(data(0))),
        (1, 200, Update(data(100)), Err(CKR_ARGUMENTS_BAD)),
        (2, 100, Update(data(100)), Ok(data(0))),
        (0, 0, Update(data(100)), Err(CKR_ARGUMENTS_BAD)),
        (0, 300, Finish { from: 0 }, Err(CKR_ARGUMENTS_BAD)),
        (1, 200, Finish { from: 0 }, Ok(mac.clone())),
        (2, 200, Finish { from: 0 }, Ok(mac)),
    ] {
        let output = send(member, next(offset, action)).await.map(|reply| reply.output().expect("is output"));
        assert_eq!(output, expected, "offset {offset} through member {member}");
    }
    send(1, StreamStep::Close(id)).await.expect("closes");
    assert_eq!(send(0, next(200, Finish { from: 0 })).await.err(), Some(CKR_DEVICE_ERROR));
}
