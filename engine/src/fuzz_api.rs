//! Entry points to decoders that are otherwise private, for fuzz targets only. Each returns whether the bytes
//! were accepted.

use crate::access_tokens::jwt;
use crate::local_changes::LocalChangeList;
use crate::raft;
use crate::virtual_slot::pin;
use keyraft_core::{codec, limits};
use keyraft_protocol::frames::frame;
use keyraft_protocol::frames::frame::{RequestFrame, ResponseFrame};
use keyraft_protocol::{Request, Response};
use keyraft_token as token;

/// The body of a frame, as the accepting side of a connection reads it.
pub fn request_frame(body: &[u8]) -> bool {
    frame::decode::<RequestFrame<Request>>(body).is_ok()
}

/// The body of a frame, as the connecting side reads it.
pub fn response_frame(body: &[u8]) -> bool {
    frame::decode::<ResponseFrame<Response>>(body).is_ok()
}

/// Raft messages between members.
pub fn raft(body: &[u8]) -> bool {
    raft::accepts(body)
}

/// A private key in PKCS#8.
pub fn private_key(der: &[u8]) -> bool {
    token::PrivateKey::parse(der).is_some()
}

/// A SubjectPublicKeyInfo. If it can be read, it is encoded again and must give the same key.
pub fn public_key(der: &[u8]) -> bool {
    let Some(key) = token::PublicKey::parse(der) else { return false };
    assert_eq!(key.spki(), der, "a key that changes when it is written");
    true
}

/// The CKA_ID of an object in a token.
pub fn tag(id: &[u8]) -> bool {
    token::Tag::parse(id).is_some()
}

/// The hash of a PIN as stored in the group's state: whether it would be computed at all.
pub fn pin_hash(bytes: &[u8]) -> bool {
    pin::PinVerifier::decode(bytes).is_some()
}

/// The list of changes to a member's own slot.
pub fn direct_list(bytes: &[u8]) -> bool {
    codec::decode::<LocalChangeList>(bytes, limits::DIRECT_LIST_MAX_BYTES).is_ok()
}

/// A JWT of the issuer with these keys, or the keys of an issuer.
pub fn jwt(bytes: &[u8], keys: &str) -> bool {
    let (text, keys) = (String::from_utf8_lossy(bytes), jwt::parse_keys(keys).unwrap_or_default());
    jwt::Jwt::parse(&text).is_ok_and(|parsed| parsed.verify(&keys).is_ok()) || jwt::parse_keys(&text).is_ok()
}
