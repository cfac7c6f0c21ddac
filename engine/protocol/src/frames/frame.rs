//! The frame format of every connection: a length (u32, big-endian), then the encoded (id, body). Pure.
//!
//! An answer has the id of its request. Id 0 is used for hello and ping, which are not matched by id.

use crate::{ApiError, Hello};
use keyraft_core::codec;
use keyraft_core::codec::CodecError;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

/// Length of a frame's header, bytes.
pub const HEADER_BYTES: usize = 4;
/// The id of frames that do not belong to a request.
pub const NO_REQUEST: u64 = 0;

/// A frame from the connecting side. `R` is a request, owned or borrowed. The order of the variants is the
/// wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum RequestFrame<R> {
    /// The first frame.
    Hello(Hello),
    /// Asks for a [`ResponseFrame::Pong`].
    Ping,
    Request(R),
    /// Sent after a member's hello: a MAC that proves on this connection that the member has its envelope
    /// key, for each of its generations.
    Proof(Vec<[u8; 32]>),
}

/// A frame from the accepting side. `R` is a response, owned or borrowed. The order of the variants is the
/// wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum ResponseFrame<R> {
    /// The first frame if the connection is accepted.
    Welcome(Hello),
    /// The first frame if the connection is refused, with the reason. The connection is closed afterwards.
    Refused(ApiError),
    /// The answer to [`RequestFrame::Ping`].
    Pong,
    /// The response to the request with this id.
    Response(R),
    /// The request with this id is still being processed.
    Working,
    /// Sent after the welcome of a member: a MAC that proves on this connection that the accepting member has
    /// its envelope key, for each of its generations.
    Proof(Vec<[u8; 32]>),
}

/// Why a frame is invalid. The connection is closed.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// It is longer than the limit.
    #[error("a frame of {len} bytes exceeds the limit of {limit}")]
    TooLong {
        /// Its length including the header, bytes.
        len: usize,
        /// The limit, bytes.
        limit: usize,
    },
    /// Its length is zero.
    #[error("a frame without a body")]
    Empty,
    /// Its body cannot be decoded.
    #[error(transparent)]
    Body(#[from] CodecError),
    /// The stream ended or failed within a frame.
    #[error("{0}")]
    Stream(#[from] std::io::Error),
}

/// The error of a stream whose frame took longer than [`keyraft_core::limits::FRAME_TIME_MAX`].
pub fn frame_timeout() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::TimedOut, "a frame did not arrive completely in time")
}

impl FrameError {
    /// True if the read timed out before any data arrived. The kernel reports this as `WouldBlock`.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Stream(error) if error.kind() == std::io::ErrorKind::WouldBlock)
    }
}

/// An encoded frame including its header. Wiped on drop, because it may contain a secret.
pub type Frame = Zeroizing<Vec<u8>>;

/// Encodes a frame of at most `limit` bytes.
pub fn encode<B: Serialize>(id: u64, body: &B, limit: usize) -> Result<Frame, FrameError> {
    let mut frame = match codec::encode_secret_after(&[0; HEADER_BYTES], &(id, body), limit) {
        Err(CodecError::TooLong { len, limit }) => return Err(FrameError::TooLong { len, limit }),
        encoded => encoded?,
    };
    let header = header(frame.len(), limit)?;
    frame[..HEADER_BYTES].copy_from_slice(&header);
    Ok(frame)
}

/// The header of a frame that has `len` bytes with it.
pub(super) fn header(len: usize, limit: usize) -> Result<[u8; HEADER_BYTES], FrameError> {
    match u32::try_from(len - HEADER_BYTES) {
        Ok(length) if len <= limit => Ok(length.to_be_bytes()),
        _ => Err(FrameError::TooLong { len, limit }),
    }
}

/// The length of the body after a header, checked before memory is allocated.
pub fn body_length(header: [u8; HEADER_BYTES], limit: usize) -> Result<usize, FrameError> {
    let length = usize::try_from(u32::from_be_bytes(header)).unwrap_or(usize::MAX);
    let len = length.saturating_add(HEADER_BYTES);
    match length {
        0 => Err(FrameError::Empty),
        _ if len > limit => Err(FrameError::TooLong { len, limit }),
        _ => Ok(length),
    }
}

/// Decodes a frame's body.
pub fn decode<B: DeserializeOwned>(body: &[u8]) -> Result<(u64, B), FrameError> {
    Ok(codec::decode(body, body.len())?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientRequest, Request, Response};
    use keyraft_core::limits::{FRAME_MAX_BYTES, FRAME_UNPROVEN_MAX_BYTES};
    use proptest::prelude::*;

    #[test]
    fn frame_encoding_is_unchanged() {
        let request = RequestFrame::Request(Request::Client(ClientRequest::Status));
        let frame = encode(7, &request, FRAME_MAX_BYTES).expect("encodes");
        assert_eq!(**frame, [0, 0, 0, 5, 1, 7, 2, 1, 0]);
        let long = encode(1, &vec![7u8; 1000], usize::MAX).expect("encodes");
        assert_eq!(long.capacity(), long.len(), "a buffer that grows leaves copies");
        let ping = encode(NO_REQUEST, &RequestFrame::<Request>::Ping, FRAME_MAX_BYTES).expect("encodes");
        assert_eq!(**ping, [0, 0, 0, 3, 1, 0, 1]);
        let working = encode(7, &ResponseFrame::<Response>::Working, FRAME_MAX_BYTES).expect("encodes");
        assert_eq!(**working, [0, 0, 0, 3, 1, 7, 4]);
        let proof = encode(NO_REQUEST, &RequestFrame::<Request>::Proof(vec![[7; 32]]), FRAME_MAX_BYTES)
            .expect("encodes");
        assert_eq!(**proof, [&[0, 0, 0, 36, 1, 0, 3, 1][..], &[7; 32]].concat());
        let proof = encode(NO_REQUEST, &ResponseFrame::<Response>::Proof(vec![[7; 32]]), FRAME_MAX_BYTES)
            .expect("encodes");
        assert_eq!(**proof, [&[0, 0, 0, 36, 1, 0, 5, 1][..], &[7; 32]].concat());
        let (id, body) = decode::<RequestFrame<Request>>(&frame[HEADER_BYTES..]).expect("decodes");
        assert_eq!(id, 7);
        assert!(matches!(body, RequestFrame::Request(Request::Client(ClientRequest::Status))));
    }

    #[test]
    fn invalid_frame_lengths_are_refused() {
        assert!(matches!(body_length([0; 4], 100), Err(FrameError::Empty)));
        assert!(matches!(body_length([0xff; 4], FRAME_MAX_BYTES), Err(FrameError::TooLong { .. })));
        assert!(matches!(
            body_length(97u32.to_be_bytes(), 100),
            Err(FrameError::TooLong { len: 101, limit: 100 })
        ));
        assert!(matches!(body_length(96u32.to_be_bytes(), 100), Ok(96)));
        let long = vec![0u8; FRAME_UNPROVEN_MAX_BYTES];
        assert!(matches!(encode(1, &long, FRAME_UNPROVEN_MAX_BYTES), Err(FrameError::TooLong { .. })));
    }

    #[test]
    fn forged_text_length_is_refused_before_allocation() {
        // Reply::Refused with a message that claims 512 MiB.
        let mut body = vec![1, 0, 1, 13, 252];
        body.extend_from_slice(&(512u32 << 20).to_le_bytes());
        let error = decode::<ResponseFrame<Response>>(&body).expect_err("refused");
        assert!(error.to_string().contains("LimitExceeded"), "{error}");
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_does_not_panic(body in proptest::collection::vec(any::<u8>(), 0..2048)) {
            let _ = decode::<RequestFrame<Request>>(&body);
            let _ = decode::<ResponseFrame<Response>>(&body);
        }

        #[test]
        fn decoding_damaged_frames_does_not_panic(id: u64, at: prop::sample::Index, value: u8) {
            let failure = ApiError::new(crate::FailureKind::Refused, "a reason of some length");
            let frame = encode(id, &ResponseFrame::Response(Response::Failed(failure)), FRAME_MAX_BYTES).expect("encodes");
            let mut body = frame[HEADER_BYTES..].to_vec();
            let at = at.index(body.len());
            body[at] = value;
            let _ = decode::<ResponseFrame<Response>>(&body);
            let _ = decode::<ResponseFrame<Response>>(&body[..at]);
        }

        #[test]
        fn accepted_frame_length_is_within_the_limit(header: [u8; 4], limit in 4usize..FRAME_MAX_BYTES) {
            if let Ok(length) = body_length(header, limit) {
                prop_assert!(length > 0 && length + HEADER_BYTES <= limit);
            }
        }
    }
}
