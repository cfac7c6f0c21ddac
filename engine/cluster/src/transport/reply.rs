//! Encodes the answers of a member.

use super::Caller;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::frames::blocking::{FrameStream, Pipe};
use keyraft_protocol::frames::frame::{self, Frame, FrameError, ResponseFrame};
use keyraft_protocol::{ApiError, FailureKind, Response};
use std::io;
use tracing::error;

/// Encodes a reply. If it is over the limit, it is replaced by an error.
pub(super) fn encode(id: u64, reply: ResponseFrame<Response>) -> Frame {
    frame::encode(id, &reply, limits::FRAME_MAX_BYTES).unwrap_or_else(|error| {
        error!(code = Event::AnswerNotSent.code(), %error, "an answer could not be sent");
        let failure = ApiError::new(FailureKind::Internal, format!("the answer cannot be sent: {error}"));
        frame::encode(id, &ResponseFrame::Response(Response::Failed(failure)), limits::FRAME_MAX_BYTES)
            .expect("a short failure always fits a frame")
    })
}

/// The same to a blocking stream, without a copy of a long output.
pub(super) fn send(frames: &mut FrameStream<impl Pipe>, id: u64, response: Response) -> io::Result<()> {
    match frames.send(id, &ResponseFrame::Response(&response), limits::FRAME_MAX_BYTES) {
        Ok(()) => Ok(()),
        Err(FrameError::Stream(error)) => Err(error),
        Err(_) => frames.write(&encode(id, ResponseFrame::Response(response))),
    }
}

/// Logs that a handler has panicked, and returns the answer for its caller.
pub(super) fn after_panic(caller: &Caller) -> Response {
    error!(code = Event::HandlerPanicked.code(), ?caller, "a request's handler panicked");
    Response::Failed(ApiError::new(FailureKind::Internal, "an internal error of this member: see its log"))
}
