//! The answers of handlers, and the envelope that OpenBao puts around them.

use crate::failure::{Failure, Result};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use keyraft_protocol::SecretBytes;
use serde::Serialize;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};

/// Holds the answers of most uses of keys.
const FIRST_CAPACITY_BYTES: usize = 1024;

/// What a handler answers.
pub(crate) struct Reply {
    status: StatusCode,
    body: Buffer,
    /// True if the body is an envelope that lacks its warnings.
    is_open: bool,
    warnings: Vec<String>,
}

/// Wipes its bytes, also those that it leaves behind when it grows.
#[derive(Default)]
struct Buffer(SecretBytes);

impl Buffer {
    fn push(&mut self, bytes: &[u8]) {
        let written = &self.0.0;
        let needed = written.len() + bytes.len();
        if needed > written.capacity() {
            let mut larger = Vec::with_capacity(FIRST_CAPACITY_BYTES.max(needed + needed / 2));
            larger.extend_from_slice(written);
            self.0 = SecretBytes(larger.into());
        }
        self.0.0.extend_from_slice(bytes);
    }

    fn push_json(&mut self, value: &impl Serialize) {
        serde_json::to_writer(self, value).expect("answers have no map whose keys JSON cannot express");
    }
}

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Reply {
    /// 204.
    pub fn empty() -> Self {
        Self { status: StatusCode::NO_CONTENT, body: Buffer::default(), is_open: false, warnings: Vec::new() }
    }

    /// 200, without the envelope.
    pub fn bare(body: &impl Serialize) -> Self {
        let mut reply = Self::empty().with_status(StatusCode::OK);
        reply.body.push_json(body);
        reply
    }

    /// 200, with this as the envelope's `data`.
    pub fn data(data: &impl Serialize) -> Self {
        Self::envelope(data, &())
    }

    /// 200, with `data` and `auth`. `&()` is null.
    pub fn envelope(data: &impl Serialize, auth: &impl Serialize) -> Self {
        let mut body = Buffer::default();
        body.push(br#"{"request_id":""#);
        body.push(&request_id());
        body.push(br#"","lease_id":"","renewable":false,"lease_duration":0,"data":"#);
        body.push_json(data);
        body.push(br#","wrap_info":null,"auth":"#);
        body.push_json(auth);
        Self { status: StatusCode::OK, body, is_open: true, warnings: Vec::new() }
    }

    /// The answer to a LIST.
    pub fn keys(keys: &[impl Serialize]) -> Result<Self> {
        if keys.is_empty() {
            return Err(Failure::absent());
        }
        Ok(Self::data(&serde_json::json!({ "keys": keys })))
    }

    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Only an envelope has warnings.
    #[must_use]
    pub fn with_warning(mut self, warning: Option<String>) -> Self {
        self.warnings.extend(warning);
        self
    }

    pub fn into_response(mut self) -> Response<Full<Bytes>> {
        if self.is_open {
            self.body.push(br#","warnings":"#);
            self.body.push_json(&Some(&self.warnings).filter(|warnings| !warnings.is_empty()));
            self.body.push(b"}\n");
        }
        json_response(self.status, Bytes::from_owner(self.body.0), HeaderValue::from_static("no-store"))
    }
}

impl From<Failure> for Reply {
    fn from(Failure { status, message }: Failure) -> Self {
        let errors = Vec::from_iter(Some(message).filter(|message| !message.is_empty()));
        Self::bare(&serde_json::json!({ "errors": errors })).with_status(status)
    }
}

pub(crate) fn json_response(status: StatusCode, body: Bytes, caching: HeaderValue) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(CACHE_CONTROL, caching);
    response
}

/// Looks like a UUID, and protects nothing. Each `RandomState` has new keys, which cost no system call.
fn request_id() -> [u8; 36] {
    let keys = RandomState::new();
    let mut bits = (u128::from(keys.hash_one(0)) << 64) | u128::from(keys.hash_one(1));
    std::array::from_fn(|at| {
        if matches!(at, 8 | 13 | 18 | 23) {
            return b'-';
        }
        bits = bits.rotate_left(4);
        b"0123456789abcdef"[(bits & 15) as usize]
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use http_body_util::BodyExt;
    use serde_json::{Value, json};

    fn body_of(reply: Reply) -> Value {
        let body = reply.into_response().into_body().collect().now_or_never().unwrap().unwrap();
        serde_json::from_slice(&body.to_bytes()).unwrap()
    }

    #[test]
    fn envelope_has_the_fields_of_openbao() {
        let long = "x".repeat(3 * FIRST_CAPACITY_BYTES);
        let mut body = body_of(Reply::data(&json!({ "a": long })));
        let id = body["request_id"].take();
        let expected = json!({
            "request_id": null, "lease_id": "", "renewable": false, "lease_duration": 0, "data": { "a": long },
            "wrap_info": null, "warnings": null, "auth": null,
        });
        assert_eq!(body, expected);
        let next = body_of(Reply::data(&()).with_warning(Some("w".into())));
        assert_ne!(next["request_id"], id);
        assert_eq!(next["warnings"], json!(["w"]));
    }

    #[test]
    fn absent_things_have_no_error() {
        assert_eq!(body_of(Failure::absent().into()), json!({ "errors": [] }));
        assert_eq!(body_of(Failure::bad_request("why").into()), json!({ "errors": ["why"] }));
    }
}
