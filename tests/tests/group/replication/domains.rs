//! Groups whose members have different cloning domains, and attacks on the admission.

use crate::commands::telemetry::unauthenticated_join;
use keyraft_custody::admission::{Domain, Invitation, JoinerHello, JoinerIdentity, Nonce, invite_proof};
use keyraft_engine::transport::{JoinConnector, Pinned, pki};
use keyraft_node::exit::Exit;
use keyraft_protocol::{FailureKind, JoinAnswer, JoinRequest};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{make_primary, remove_member_at, run, wait_until_selected};
use keyraft_tests::group::{CommandOutput, write_private};
use keyraft_tests::{Group, STEP_LIMIT};
use std::fs;

const EAST_SECRET: &str = "the secret of the domain east";
const ADD_EAST: &str = "domain add east --secret-file east-secret";
const NEW_TOKEN: &str = "--create-token --token-so-pin-file so-pin";
const WARNING: &str = "if m2 is lost, no primary has a cloning domain in common";

async fn join(group: &Group, index: usize) -> CommandOutput {
    group.join(index, 0, &NEW_TOKEN.split(' ').collect::<Vec<_>>()).await
}

#[tokio::test]
async fn member_joins_only_through_a_member_with_a_common_domain() {
    let mut group = Group::prepare(&[Embedded; 3]);
    let third = group.members.pop().expect("has three");
    group.create_group().await;
    let config = third.dir.join("keyraft.toml");
    let text = fs::read_to_string(&config).expect("reads");
    write_private(&config, &text.replace("\"test\"", "\"east\"").replace("domain-secret", "east-secret"));
    write_private(&group.path("east-secret"), EAST_SECRET);
    group.members.push(third);
    run(&group, 0, "key create aes:256 --label before", Exit::Done).await;

    // An operator on another machine can invite, but cannot choose the domain.
    run(&group, 0, "operator add ann --out ann", Exit::Done).await;
    group.wait_applied().await;
    run(&group, 0, &format!("--operator ann {ADD_EAST}"), Exit::Refused).await;
    let refused = join(&group, 2).await.text();
    assert!(refused.contains("no member in sync has the cloning domain 'east'"), "{refused}");
    assert!(group.members.iter().any(|member| member.log().contains("KR1303")));
    assert_eq!(group.status(0).await.members.len(), 2);

    // The added domain survives a crash. The primary m1 does not have it.
    assert!(!run(&group, 1, ADD_EAST, Exit::Done).await.contains("warning"));
    let stored = fs::read(group.members[1].data().join("domains")).expect("was written");
    assert!(!String::from_utf8_lossy(&stored).contains(EAST_SECRET));
    group.kill(1);
    group.start(1).await;
    group.wait_count_in_sync(2).await;
    let joined = join(&group, 2).await;
    assert!(joined.code == 0 && joined.stderr.contains(WARNING), "{}", joined.text());
    group.start(2).await;
    group.wait_in_sync().await;
    assert!(run(&group, 2, "key list", Exit::Done).await.contains("before"));
    assert!(group.json(0, &["status"]).await["attention"].to_string().contains(WARNING));
    for (line, exit) in [("domain list", Exit::Done), ("check", Exit::CheckFailed)] {
        assert!(run(&group, 0, line, exit).await.contains(WARNING), "{line}");
    }
    // m1 has the longer uptime.
    wait_until_selected(&group, 1).await;

    // A new token gets the keys from m2 while m1 is the primary.
    make_primary(&group, 0).await;
    group.kill(2);
    fs::remove_dir_all(group.members[2].token(Embedded)).expect("deletes");
    run(&group, 2, &format!("recover {NEW_TOKEN}"), Exit::Done).await;
    group.start(2).await;
    group.wait_in_sync().await;

    assert!(run(&group, 1, "domain remove east", Exit::Refused).await.contains("m3 ('c') would have no"));
    assert!(!run(&group, 0, ADD_EAST, Exit::Done).await.contains("warning"));
    assert!(run(&group, 0, "domain remove east", Exit::Done).await.contains(WARNING));
    assert!(remove_member_at(&group, 0, "m2").await.contains("m3 has no cloning domain"));
}

#[tokio::test]
async fn replayed_and_altered_admissions_are_refused() {
    let group = Group::form(&[Embedded]).await;
    let invitation = group.json(0, &["invite"]).await;
    let invitation = Invitation::parse(invitation["invitation"].as_str().expect("is text")).expect("parses");
    let secret = fs::read(group.path("domain-secret")).expect("reads");
    let domain = Domain::new("test", secret.into()).expect("is valid").key(invitation.group);
    let key = pki::new_tls_key().expect("generates");
    let tls = pki::key_fingerprint(&key).expect("is a key");
    // The attacker has the invitation and reads the messages, but lacks the domain's secret.
    let begin = |transport_key: u8| {
        let identity =
            JoinerIdentity { group: invitation.group, transport_key: vec![transport_key; 422], tls };
        JoinerHello::begin(domain.clone(), identity, Nonce([1; 32])).expect("begins")
    };
    let open = async |transport_key: u8| {
        let JoinRequest::Open { invite, mut info, .. } = unauthenticated_join(invitation.id) else {
            panic!("it is the first step")
        };
        (info.tls, info.transport_key) = (tls, vec![transport_key; 422]);
        let hello = begin(transport_key).1;
        let proof = invite_proof(&invitation.secret, &hello).to_vec();
        let signing_request = pki::signing_request(&key).expect("signs");
        let (address, key) = &invitation.members[0];
        let member = Pinned.connect(address, *key).await.expect("connects");
        let answer =
            member.call(JoinRequest::Open { invite, proof, info, signing_request, hello }, STEP_LIMIT).await;
        let Ok(JoinAnswer::Challenge { challenge, is_locked: false }) = answer else { panic!("{answer:?}") };
        (member, challenge)
    };
    let prove = |challenge: &[u8]| JoinRequest::Prove {
        proof: begin(1).0.receive(challenge).expect("proves").1,
        token: None,
    };
    let ((honest, recorded), (replayed, _), (altered, relayed)) =
        (open(1).await, open(1).await, open(2).await);
    for (member, challenge) in [(replayed, &recorded), (altered, &relayed)] {
        let refused = member.call(prove(challenge), STEP_LIMIT).await.expect_err("is refused");
        assert_eq!(refused.kind, FailureKind::Forbidden, "{refused}");
    }
    assert!(group.members[0].log().contains("KR1303"));
    assert_eq!(group.status(0).await.members.len(), 1);
    // The same proof is valid on its own connection.
    honest.call(prove(&recorded), STEP_LIMIT).await.expect_err("its transport key is not an RSA key");
    assert_eq!(group.status(0).await.members.len(), 2);
}
