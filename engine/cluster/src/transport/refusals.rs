//! Logs refused callers. They retry again and again, so each one is logged only once in a while.

use super::connection_limits::Origin;
use super::pki::CertSubject;
use super::{Caller, Handler, tls};
use crate::log_throttle::LogThrottle;
use keyraft_core::clock::Clock;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_protocol::frames::frame::FrameError;
use keyraft_protocol::{ApiError, FailureKind, Hello};
use std::fmt::Display;
use std::io;
use tracing::{debug, info, warn};

/// What was logged recently.
#[derive(Default)]
pub(super) struct Refusals(LogThrottle<LogSubject>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LogSubject {
    /// Too many unauthenticated callers.
    TooManyCallers,
    /// A refusal of a caller whose certificate names this member, or none.
    Refusal(Event, Option<MemberId>),
    /// A connection that was closed without an answer.
    Closed(Event),
    /// An access token that is not valid.
    Token,
}

/// The event for a refusal.
pub(super) fn event(ours: &Hello, theirs: &Hello, has_certificate: bool, failure: &ApiError) -> Event {
    match failure.kind {
        FailureKind::Forbidden if theirs.group == ours.group && theirs.epoch != ours.epoch => {
            Event::OldEpochRefused
        }
        FailureKind::Forbidden if theirs.group.is_some() || has_certificate => Event::CertificateRefused,
        _ => Event::ConnectionRefused,
    }
}

impl Refusals {
    /// There are more unauthenticated callers than connections for them, most of them from this origin.
    pub(super) fn log_too_many_callers(&self, busiest: &Origin) {
        if self.0.should_log(LogSubject::TooManyCallers, Clock.now()) {
            warn!(
                code = Event::UnauthenticatedConnectionLimit.code(), from = %busiest,
                "too many callers that have not proved who they are, most of them from {busiest}: their \
                 oldest connections are closed. Members and applications have connections reserved for \
                 them"
            );
        }
    }

    /// Logs a failed TLS handshake, unless the caller has ended it or the connection was lost.
    pub(super) fn log_tls_error(&self, error: &io::Error, origin: &Origin) {
        match tls::refusal_event(error) {
            Some(event) => self.log_closed(event, error, origin),
            None => debug!(%error, "a connection failed before its hello"),
        }
    }

    /// Logs an invalid frame. A lost connection is not the caller's fault.
    pub(super) fn log_frame_error(&self, error: &FrameError, origin: &Origin) {
        match error {
            FrameError::Stream(_) => debug!(%error, "a connection failed"),
            _ => self.log_closed(Event::InvalidDataReceived, error, origin),
        }
    }

    /// Logs why a connection is closed without an answer.
    pub(super) fn log_closed(&self, event: Event, why: &dyn Display, origin: &Origin) {
        if self.0.should_log(LogSubject::Closed(event), Clock.now()) {
            info!(code = event.code(), from = %origin, %why, "a connection was closed");
        }
    }

    /// Logs a request at the HTTP port whose token is refused. The failure does not contain it.
    pub(super) fn log_refused_token(&self, failure: &ApiError, origin: &Origin) {
        if failure.kind == FailureKind::Forbidden && self.0.should_log(LogSubject::Token, Clock.now()) {
            info!(code = Event::RequestRefused.code(), from = %origin, why = %failure, "a request was refused");
        }
    }

    /// Logs a request that this kind of caller may not send.
    pub(super) fn log_forbidden_request(&self, caller: &Caller, origin: &Origin) {
        if self.0.should_log(LogSubject::Refusal(Event::RequestRefused, None), Clock.now()) {
            info!(
                code = Event::RequestRefused.code(), ?caller, from = %origin,
                "a request was refused: its caller may not send it"
            );
        }
    }

    /// Logs a refusal, but only once in a while, because a refused caller retries again and again.
    pub(super) fn log_refusal(
        &self,
        handler: &dyn Handler,
        event: Event,
        subject: Option<&CertSubject>,
        failure: &ApiError,
        origin: &Origin,
    ) {
        let member = match subject {
            Some(CertSubject::Member(identity)) => Some(identity.member),
            Some(CertSubject::Application(_) | CertSubject::Operator(_)) | None => None,
        };
        let removed = member.and_then(|member| Some((member, handler.removed(member)?)));
        let event = if removed.is_some() { Event::RemovedMemberRuns } else { event };
        // Anybody can invent ids, which must not displace the refusals of real members from the log.
        let known =
            member.filter(|_| removed.is_some() || subject.is_some_and(|subject| handler.admits(subject)));
        if !self.0.should_log(LogSubject::Refusal(event, known), Clock.now()) {
            return debug!(?member, why = %failure, "a connection was refused again");
        }
        let code = event.code();
        match (removed, event) {
            (Some((member, when)), _) => {
                warn!(
                    code, %member, from = %origin,
                    "{member} was removed {when} and is still running at {origin}: shut it down"
                );
            }
            (None, Event::TokenNotProved) => {
                warn!(
                    code, ?member, from = %origin, why = %failure,
                    "a connection was refused: a copy of a member's data directory may be in use"
                );
            }
            (None, _) => info!(code, ?member, from = %origin, why = %failure, "a connection was refused"),
        }
    }
}
