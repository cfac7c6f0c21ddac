//! Requests at the HTTP port: paths, headers and fields, and the handlers on a slot whose rings have one version.

use crate::kmip;
use crate::run::fuzz;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use keyraft_client::objects::rings::{RingName, RingSpec, RingVersion};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue, Curve, KeyAlgorithm, LogIndex, LoginProof, Name,
    ObjectId, ValidToken,
};
use keyraft_openbao::{Client, Connection, Health, Issuing, Jwks, Member, Sender};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, FailureKind, SecretBytes, SlotAnswer, SlotReply, SlotRequest,
};
use std::sync::Arc;

/// The index of each is the id of its key, and that of its public key is 4 more.
const RINGS: [(&str, KeyAlgorithm); 4] = [
    ("aes", KeyAlgorithm::Aes { bits: 256 }),
    ("mac", KeyAlgorithm::GenericSecret { bytes: 32 }),
    ("ec", KeyAlgorithm::Ec(Curve::P256)),
    ("rsa", KeyAlgorithm::Rsa { bits: 2048 }),
];

fn record(object: ObjectId) -> AttributeRecord {
    let (name, algorithm) = RINGS[object.0 as usize % RINGS.len()];
    let version = RingVersion { ring: name.parse().expect("is a name"), number: 1, random: 7 };
    let mut attributes = RingSpec::new(algorithm).template(&version, None);
    attributes.extend([A::ENCRYPT, A::SIGN].map(|usage| (usage, AttributeValue::Bool(true))));
    let is_public = object.0 as usize >= RINGS.len();
    let class =
        if is_public { keyraft_core::domain::ObjectClass::PublicKey } else { algorithm.resident_class() };
    if is_public {
        attributes.remove(&A::RING);
    }
    AttributeRecord { class, algorithm: Some(algorithm), attributes }
}

fn slot(request: ClientRequest) -> ApiResult<Answer> {
    let ClientRequest::Slot(call) = &request else { panic!("HTTP clients are no operators") };
    let answer = match &call.request {
        SlotRequest::Find { template, .. } => {
            let is_found = |object: &ObjectId| {
                template.get(&A::ID).is_none_or(|id| record(*object).attributes.get(&A::ID) == Some(id))
            };
            let objects = [0, 1, 2, 3, 6, 7].map(ObjectId).into_iter().filter(is_found).collect();
            SlotAnswer::Found { objects, more: false }
        }
        SlotRequest::ReadAhead { object, .. } => SlotAnswer::Record(record(*object).into()),
        SlotRequest::Use { .. } | SlotRequest::Random { .. } => {
            SlotAnswer::Output(SecretBytes(vec![1; 64].into()))
        }
        SlotRequest::SetAttributes { .. } => SlotAnswer::Done,
        SlotRequest::Info | SlotRequest::Partitions | SlotRequest::Login { .. } => {
            return Ok(kmip::answer(request));
        }
        _ => return Err(refusal()),
    };
    Ok(Answer::Slot(Box::new(SlotReply::new(LogIndex(1), answer))))
}

fn refusal() -> ApiError {
    ApiError::new(FailureKind::Busy, "the request has reached the member")
}

struct AnyToken;

impl Member for AnyToken {
    fn authenticate<'a>(&'a self, _: Option<&'a str>) -> BoxFuture<'a, ApiResult<Client>> {
        let sender = Sender::new(|request| ready(slot(request)).boxed());
        ready(Ok(Client { name: "web".parse().expect("is a name"), sender })).boxed()
    }

    fn log_in<'a>(&'a self, _: LoginProof<'a>) -> BoxFuture<'a, ApiResult<(Client, Issuing<'a>)>> {
        ready(Err(refusal())).boxed()
    }

    fn look_up<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ApiResult<ValidToken>> {
        ready(Err(refusal())).boxed()
    }

    fn renew<'a>(&'a self, token: &'a str, _: Option<u64>) -> BoxFuture<'a, ApiResult<ValidToken>> {
        self.look_up(token)
    }

    fn revoke<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ApiResult<()>> {
        ready(Ok(())).boxed()
    }

    fn change_marker(&self) -> Option<u64> {
        Some(1)
    }

    fn ring_marker(&self, _: keyraft_core::domain::PartitionId, _: &RingName) -> Option<u64> {
        Some(1)
    }

    fn health(&self) -> Health {
        Health { serves: true }
    }

    fn jwks<'a>(&'a self, _: &'a Name, _: &'a str) -> BoxFuture<'a, ApiResult<Option<Jwks>>> {
        ready(Err(refusal())).boxed()
    }
}

/// The method, the path, the namespace and the body, with a space between them.
const SEEDS: &str = r#"GET /v1/sys/health?activecode=201&sealedcode=299 / null
GET /jwks/default/ec / null
LIST /v1/default/transit/keys/?after=a%65s&limit=2 / null
POST /v1/transit/keys/aes default/ {"type":"hmac","key_size":"32","auto_rotate_period":"1h30m","derived":false}
PUT /v1/transit/keys/ec/config / {"min_decryption_version":1,"deletion_allowed":"true","auto_rotate_period":7.2e3}
POST /v1/transit/encrypt/aes / {"batch_input":[{"plaintext":"YQ==","Reference":"\u00e4","key_version":1}],"partial_failure_response_code":207}
POST /v1/transit/decrypt/aes / {"ciphertext":"vault:v0:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA","associated_data":"YQ\n==","context":""}
POST /v1/transit/datakey/plaintext/aes / {"bits":"128","x":[[{"a":null}]]}
POST /v1/transit/sign/rsa/sha3-256 / {"input":"YQ==","salt_length":"20","signature_algorithm":"pss","marshaling_algorithm":"jws"}
POST /v1/transit/sign/ec / {"input":"YQ==","prehashed":true,"hash_algorithm":"none","signature_algorithm":"pkcs1v15"}
POST /v1/transit/verify/ec / {"batch_input":[{"input":"YQ==","signature":"vault:v1:MAYCAQECAQE="}]}
POST /v1/transit/verify/mac/sha1 / {"input":"","hmac":"vault:v1:YQ=="}
POST /v1/transit/random/all/7 / {"format":"hex"}
POST /v1/secret/data/a/b%20c / {"data":{"a":[1,{"b":"c"}]},"options":{"cas":"0"}}
PATCH /v1/secret/data/a / {"data":{"a":null}}
POST /v1/secret/destroy/a / {"versions":["1",2]}
POST /v1/secret/metadata/a / {"max_versions":3,"delete_version_after":"30d","custom_metadata":{"a":"b"}}
POST /v1/auth/jwt/login / {"role":"r","jwt":"a.b.c"}
POST /v1/auth/token/renew-self default {"increment":"10m"}"#;

#[test]
fn http_requests() {
    fuzz(SEEDS.lines().map(Vec::from).collect(), |bytes| {
        let mut parts = bytes.splitn(4, |byte| *byte == b' ');
        let [method, path, namespace, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
        let head = hyper::Request::builder().method(method).uri(path).header("x-vault-namespace", namespace);
        let head = head.header("x-vault-token", "t").header("content-type", "application/merge-patch+json");
        let Ok(request) = head.body(Full::new(Bytes::copy_from_slice(body))) else { return false };
        let connection = Connection::new(Arc::new(AnyToken), Arc::default());
        let (head, body) = futures::executor::block_on(connection.answer(request)).into_parts();
        let body = body.collect().now_or_never().expect("is complete").expect("has no error").to_bytes();
        let json = serde_json::from_slice::<serde_json::Value>(&body);
        assert!(head.status != 500 && (head.status == 204 || json.is_ok()), "{} {body:?}", head.status);
        head.status.is_success() || head.status == 429
    });
}
