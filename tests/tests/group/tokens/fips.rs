//! Members in FIPS mode beside others. The shim plays their token, and reports whatever it has to refuse.

use cryptoki_sys::{
    CKK_AES, CKM_AES_ECB_ENCRYPT_DATA, CKM_MD5_RSA_PKCS, CKM_SHA1_RSA_PKCS, CKM_SHA256_RSA_PKCS,
};
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ClientId, KeyAlgorithm, LogIndex, Mechanism, MemberId, ObjectId,
    Parameters, RequestId, UseKind,
};
use keyraft_core::events::Event;
use keyraft_node::member_client::request;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, CoverageState, CreateMethod, FailureKind, KeyRef, OperatorCall,
    Persistence, SecretBytes, SlotAnswer, SlotRequest,
};
use keyraft_tests::TokenKind::{Shim, SoftHsm};
use keyraft_tests::clients::{PIN, StepRunner, Target, check_success, finish, module, set_user_pin};
use keyraft_tests::commands::make_primary;
use keyraft_tests::keys::{DATA, coverage, create_at, list, objects};
use keyraft_tests::rotation::wait_for_rotation;
use keyraft_tests::slot_calls::call;
use keyraft_tests::token::softhsm_objects;
use keyraft_tests::{Group, STEP_LIMIT, eventually};

const WEAK: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 1024 };
/// The member whose token shows a FIPS validation, and the other one.
const FIPS: usize = 0;
const OTHER: usize = 1;

fn data() -> SecretBytes {
    SecretBytes(DATA.to_vec().into())
}

/// Asks the member in FIPS mode for a signature. Returns the member that made it.
async fn sign(
    group: &Group,
    key: ObjectId,
    mechanism: u64,
    at: Option<MemberId>,
) -> Result<MemberId, ApiError> {
    let objects = objects(&group.members[FIPS].socket, STEP_LIMIT).at(at);
    let signed = objects.use_key(key, UseKind::Sign, Mechanism::plain(mechanism), data()).await?;
    Ok(signed.1.expect("operators learn the member"))
}

/// Waits until exactly these members lack a key because of FIPS mode, and the others have it.
async fn wait_excluded(group: &Group, key: ObjectId, expected: [bool; 2]) {
    eventually(async || {
        let rows = coverage(&group.members[OTHER].socket).await;
        let row = rows.iter().find(|row| row.object == key).expect("is covered");
        let is_expected = row.members.iter().zip(expected).all(|(cell, is_excluded)| match &cell.state {
            CoverageState::Excluded { why } => is_excluded && why.contains("FIPS mode"),
            state => !is_excluded && *state == CoverageState::Present,
        });
        is_expected.then_some(()).ok_or(format!("{row:?}"))
    })
    .await;
}

#[tokio::test]
async fn what_is_not_approved_never_reaches_a_token_in_fips_mode() {
    let mut group = Group::prepare(&[Shim, SoftHsm]);
    group.members[FIPS].set_shim_variable("KEYRAFT_SHIM_FIPS", "1");
    group.create_group().await;
    let [fips, other] = [FIPS, OTHER].map(|index| group.members[index].id);
    let modes: Vec<_> = group.status(0).await.members.iter().map(|m| m.token.contains("FIPS mode")).collect();
    assert_eq!(modes, [true, false]);
    group.json(0, &["option", "set", "weak_keys", "allow"]).await;
    // As a standby, the other member does not lead, and executes only what is delegated to it.
    group.json(0, &["member", "standby", &other.to_string()]).await;
    make_primary(&group, FIPS).await;

    let created = group.json(FIPS, &["key", "create", "rsa:1024", "--label", "weak"]).await;
    let weak = ObjectId(created["objects"][0]["object"].as_u64().expect("is an id"));
    let warning = created["warnings"][0].as_str().expect("warns");
    assert!(warning.contains(&format!("{weak} is not on {fips} ('a'): it is in FIPS mode")), "{warning}");
    assert!(group.members.iter().any(|member| member.log().contains(Event::KeyNotOnAllMembers.code())));
    wait_excluded(&group, weak, [true, false]).await;
    let synchronized = group.run(FIPS, &["synchronize"]).await;
    assert!(synchronized.code != 0 && synchronized.stdout.contains("FIPS mode"), "{}", synchronized.text());

    let socket = &group.members[FIPS].socket;
    let public_object = [(A::PRIVATE, V::Bool(false))].into();
    let rsa = NewObject::Generated(KeyAlgorithm::Rsa { bits: 2048 });
    let rows = objects(socket, STEP_LIMIT).create(&rsa, &public_object).await.expect("is approved");
    assert!(rows.iter().all(|row| row.warnings.is_empty()));
    let strong = rows[0].object;
    assert_eq!(sign(&group, strong, CKM_SHA256_RSA_PKCS, Some(fips)).await, Ok(fips));
    for (key, mechanism) in [(weak, CKM_SHA256_RSA_PKCS), (strong, CKM_SHA1_RSA_PKCS)] {
        assert_eq!(sign(&group, key, mechanism, None).await, Ok(other));
        let refusal = sign(&group, key, mechanism, Some(fips)).await.expect_err("is not approved");
        assert!(
            refusal.kind == FailureKind::Unsupported && refusal.message.contains("FIPS mode"),
            "{refusal}"
        );
    }
    eventually(async || {
        let (key, mechanism) = (KeyRef::Object(strong), Mechanism::plain(CKM_MD5_RSA_PKCS));
        let by_application = SlotRequest::Use { key, kind: UseKind::Sign, mechanism, data: data() };
        call(socket, LogIndex(0), 0, by_application).await.map_err(|error| error.to_string())
    })
    .await;
    wait_excluded(&group, derive_by_encryption(&group).await, [false, false]).await;

    group.json(0, &["option", "set", "fips_mixed", "refuse"]).await;
    let count = list(socket).await.len();
    for algorithm in [WEAK, KeyAlgorithm::GenericSecret { bytes: 8 }] {
        let refusal = create_at(socket, "refused", algorithm).await.expect_err("is refused");
        assert!(
            refusal.message.contains("FIPS mode") && refusal.message.contains("fips_mixed exclude"),
            "{refusal}"
        );
    }
    assert_eq!(list(socket).await.len(), count);

    group.json(FIPS, &["smk", "rotate"]).await;
    wait_for_rotation(&group, FIPS).await;
    check_change_of_mode(&mut group, weak).await;
    assert!(!group.members[FIPS].log().contains("keyraft-shim: refused"), "its token was never asked");

    // Without FIPS mode, the member does ask, and the token does refuse.
    group.stop(FIPS).await;
    group.members[FIPS].set_token_option("fips", "\"off\"");
    group.start(FIPS).await;
    assert!(group.members[FIPS].log().contains("keyraft-shim: refused a key"));
}

#[tokio::test]
async fn module_warns_once_of_keys_that_a_member_does_not_get() {
    let mut group = Group::prepare(&[SoftHsm; 2]);
    group.members[FIPS].set_token_option("fips", "\"on\"");
    group.create_group().await;
    group.json(0, &["option", "set", "weak_keys", "allow"]).await;
    set_user_pin(&group).await;
    let target = Target::group("a group with a member in FIPS mode", &group);
    let runner = StepRunner::new(&target);
    let mut command = runner.command("pkcs11-tool");
    command.env_remove("KEYRAFT_DEBUG").arg("--module").arg(module());
    // Both objects of the pair have a warning.
    command.args(["--login", "--pin", PIN, "--keypairgen", "--key-type", "rsa:1024"]);
    let stderr = finish(command).and_then(check_success).expect("creates the key").stderr;
    assert_eq!(stderr.lines().filter(|line| line.contains("it is in FIPS mode")).count(), 1, "{stderr}");
}

/// Derives an approved key with a mechanism that is not approved. The request is sent twice.
async fn derive_by_encryption(group: &Group) -> ObjectId {
    let socket = &group.members[FIPS].socket;
    let (aes, usage) =
        (NewObject::Generated(KeyAlgorithm::Aes { bits: 256 }), [(A::DERIVE, V::Bool(true))].into());
    let base = objects(socket, STEP_LIMIT).create(&aes, &usage).await.expect("is approved")[0].object;
    let seen = group.status(FIPS).await.applied;
    let create = SlotRequest::Create {
        change: Change {
            request: RequestId { client: ClientId { born: seen, nonce: 7 }, sequence: 1 },
            watermark: 0,
        },
        keep: Persistence::Replicated,
        by: Box::new(CreateMethod::Derive {
            mechanism: Mechanism {
                number: CKM_AES_ECB_ENCRYPT_DATA,
                parameters: Parameters::StringData(vec![1; 32]),
            },
            base: KeyRef::Object(base),
            template: [(A::KEY_TYPE, V::Number(CKK_AES)), (A::VALUE_LEN, V::Number(32))].into(),
        }),
    };
    let derive = async || {
        let call = OperatorCall { at: None.into(), seen, request: create.clone(), time_left_ms: 0 };
        let answer = request(socket, STEP_LIMIT, ClientRequest::Operator(Box::new(call))).await;
        let Ok(Answer::Operator { reply, .. }) = answer else { panic!("{answer:?}") };
        let SlotAnswer::Created(created) = reply.answer else { panic!("{reply:?}") };
        let KeyRef::Object(object) = created[0].key else { panic!("{created:?}") };
        object
    };
    let derived = derive().await;
    assert_eq!(derive().await, derived);
    derived
}

/// The only holder of a key enters FIPS mode by its option, and leaves it again. The key is not lost.
async fn check_change_of_mode(group: &mut Group, weak: ObjectId) {
    let private_keys = |group: &Group| {
        softhsm_objects(&group.members[OTHER])
            .iter()
            .filter(|object| object.kind.starts_with("Private"))
            .count()
    };
    group.stop(OTHER).await;
    let before = private_keys(group);
    group.members[OTHER].set_token_option("fips", "\"on\"");
    group.start(OTHER).await;
    wait_excluded(group, weak, [true, true]).await;
    group.wait_in_sync().await;
    let refusal = sign(group, weak, CKM_SHA256_RSA_PKCS, None).await.expect_err("no member may");
    assert!(refusal.kind == FailureKind::Refused && refusal.message.contains("No other member"), "{refusal}");
    group.run(OTHER, &["synchronize"]).await;

    group.stop(OTHER).await;
    assert_eq!(private_keys(group), before - 1, "the key has left the token");
    group.members[OTHER].set_token_option("fips", "\"auto\"");
    group.start(OTHER).await;
    wait_excluded(group, weak, [true, false]).await;
    group.wait_in_sync().await;
    assert_eq!(sign(group, weak, CKM_SHA256_RSA_PKCS, None).await, Ok(group.members[OTHER].id));
}
