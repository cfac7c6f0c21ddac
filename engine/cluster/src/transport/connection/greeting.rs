//! Opens a connection: both sides send a hello, and members prove that they have the envelope key. No request can be
//! sent before that.

use super::{Connection, PeerMonitor};
use crate::transport::LinkError;
use crate::transport::monitored_stream;
use crate::transport::token_proof::TokenProofs;
use keyraft_core::limits;
use keyraft_protocol::compat::Codec;
use keyraft_protocol::frames::frame;
use keyraft_protocol::frames::frame::{FrameError, NO_REQUEST, RequestFrame, ResponseFrame};
use keyraft_protocol::{FailureKind, Hello, Request, Response};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// The message if a member has the right certificate but not the token.
const NO_TOKEN_PROOF: &str = "it does not prove that it has the group's envelope key, as a member with its \
                          token does: a copy of that member's data directory may be in use there";

impl Connection {
    /// Sends the hello on a new stream, and starts the connection. Also returns the hello of the other side,
    /// which the caller has to check. If `proofs` is given, both sides prove that they have the envelope key,
    /// and a side that does not is refused. The caller sets a timeout.
    pub(in crate::transport) async fn open<S>(
        mut stream: S,
        hello: &Hello,
        kind: PeerMonitor,
        proofs: Option<&TokenProofs>,
    ) -> Result<(Self, Hello), LinkError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let encode = |request: &RequestFrame<&Request>| {
            frame::encode(NO_REQUEST, request, limits::FRAME_UNPROVEN_MAX_BYTES)
                .map_err(|e| LinkError::Refused(e.to_string()))
        };
        let mut first = encode(&RequestFrame::Hello(hello.clone()))?;
        if let Some(proofs) = proofs {
            // Sent in the same write as the hello, because a refusal could be lost if data were still unread.
            first.extend_from_slice(&encode(&RequestFrame::Proof(proofs.ours.clone()))?);
        }
        stream.write_all(&first).await.map_err(|e| handshake_error(&e.into()))?;
        stream.flush().await.map_err(|e| handshake_error(&e.into()))?;
        let (reader, writer) = tokio::io::split(stream);
        let (mut reader, activity) = monitored_stream::monitor(reader);
        let answer: Option<(u64, ResponseFrame<Response>)> =
            monitored_stream::read(&mut reader, limits::FRAME_UNPROVEN_MAX_BYTES)
                .await
                .map_err(|e| handshake_error(&e))?;
        let welcome = match answer {
            Some((_, ResponseFrame::Welcome(welcome))) => welcome,
            Some((_, ResponseFrame::Refused(failure))) => {
                return Err(match failure.kind {
                    FailureKind::Busy | FailureKind::Stopping => LinkError::Unreachable(failure.message),
                    _ => LinkError::Refused(failure.message),
                });
            }
            Some(_) => return Err(LinkError::Refused("it does not begin with a hello".into())),
            None => return Err(LinkError::Unreachable("it closed the connection before its hello".into())),
        };
        if let Some(proofs) = proofs {
            let proof = monitored_stream::read::<ResponseFrame<Response>, _>(
                &mut reader,
                limits::FRAME_UNPROVEN_MAX_BYTES,
            )
            .await;
            match proof.map_err(|e| handshake_error(&e))? {
                Some((_, ResponseFrame::Proof(theirs))) if proofs.accept(&theirs) => {}
                Some(_) => return Err(LinkError::Refused(NO_TOKEN_PROOF.into())),
                None => {
                    return Err(LinkError::Unreachable("it closed the connection before its proof".into()));
                }
            }
        }
        let codec = Codec::new(hello.release.newest_level.min(welcome.release.newest_level));
        Ok((Self::start(reader, writer, activity, kind, codec), welcome))
    }
}

/// The meaning of a failed handshake: a certificate was refused, or the connection was lost.
pub(in crate::transport) fn handshake_error(error: &FrameError) -> LinkError {
    let FrameError::Stream(io) = error else { return LinkError::Refused(error.to_string()) };
    let tls = io.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(why)) => LinkError::Refused(format!(
            "its certificate is invalid ({why:?}): check the address and the invitation"
        )),
        Some(rustls::Error::AlertReceived(alert)) => LinkError::Refused(format!(
            "it does not accept this member's certificate ({alert:?}): another group answers at this address"
        )),
        Some(other) => LinkError::Refused(format!("it does not speak keyraft's protocol ({other})")),
        None => LinkError::Unreachable(io.to_string()),
    }
}
