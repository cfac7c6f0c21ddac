//! How this release works with the one before it. Other code sees only the current types.
//!
//! A group is upgraded one member at a time, and applications follow later, so every connection may have release
//! 0.3.0 at its other end. Programs from before that are refused at the hello, whose form and whose refusal every
//! release can decode.
//!
//! A value is encoded in its released form whenever that can express it, and every form can be decoded without knowing
//! who has sent it. So only one step depends on the peer: [`Codec`] holds back what the peer cannot decode, because the
//! peer would close the connection, with all other requests on it. An answer needs no feature of its own, since it only
//! goes to a peer that knows its request.

mod growable; // released structs that can gain a field
#[cfg(test)]
mod tests;
mod twins; // variants that are sent in two forms

use crate::{
    Answer, ApiError, ApiResult, ApprovalAnswer, ClientRequest, Dependence, FailureKind, GroupStatus, Hello,
    MemberAnswer, MemberRequest, ProcessRequest, Request, Response, SlotAnswer,
};
use keyraft_core::domain::{Feature, FeatureLevel, MissingFeature, Release};

/// The level of release 0.3.0. It limits peers only: a member opens data of every level.
const OLDEST_PEER: FeatureLevel = Feature::Base.level();

/// Follows the model of a token whose PIN is sealed. Groups have stored it, so it never changes.
pub const SEALED_PIN_MARK: &str = ", PIN sealed by a device";

impl Hello {
    /// Refuses a peer whose release does not work with that of this hello, with a message for the operator.
    pub fn check_peer(&self, peer: &Self) -> Result<(), String> {
        let (ours, theirs) = (self.release, peer.release);
        // `force-quorum` must find members of every release, because they may still be a quorum.
        if theirs.newest_level < OLDEST_PEER && !ours.claims_all_levels() {
            return Err(format!(
                "keyraft {theirs} is too old: it has feature level {}, and keyraft {ours} works only with level \
                 {OLDEST_PEER} (release 0.3.0) and later. Upgrade that module, command or member. Upgrade the \
                 members of a group to 0.3.0 first, or stop them all and upgrade them at once",
                theirs.newest_level
            ));
        }
        ours.common_level(theirs).map(drop)
    }
}

/// Converts messages for the other side of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Codec {
    level: FeatureLevel,
}

impl Codec {
    /// For a peer that supports feature levels up to this one.
    pub fn new(level: FeatureLevel) -> Self {
        Self { level }
    }

    /// A client's request as the peer can decode it, unless the peer's release lacks it.
    pub fn write_client_request(self, request: &ClientRequest) -> ApiResult<&ClientRequest> {
        if self.is_current() {
            return Ok(request);
        }
        self.check(request.info().feature)?;
        Ok(match request {
            ClientRequest::Once(_, request) if !self.level.supports(Feature::Finality) => request,
            request => request,
        })
    }

    /// A member's request as the peer can decode it, unless the peer's release lacks it.
    pub fn write_request(self, mut request: Request) -> ApiResult<Request> {
        if !self.is_current()
            && let Request::Member(request) | Request::Process(ProcessRequest::Call(_, request)) =
                &mut request
        {
            self.check(request.info().feature)?;
            if let MemberRequest::Forward(request) = request
                && !self.level.supports(Feature::Finality)
            {
                request.take_id();
            }
        }
        Ok(request)
    }

    /// A response as the peer can decode it.
    #[must_use]
    pub fn write_response(self, mut response: Response) -> Response {
        let answer = match &mut response {
            _ if self.is_current() => return response,
            Response::Client(Answer::Certificates(report))
            | Response::Member(MemberAnswer::Certificates(report)) => {
                report.expiries.retain(|row| self.level.supports(Feature::HttpPorts) || !row.kind.is_http());
                return response;
            }
            Response::Client(Answer::DependentApplications(rows))
            | Response::Member(MemberAnswer::DependentApplications(rows)) => {
                rows.retain(|row| {
                    self.level.supports(Feature::HttpPorts) || row.why != Dependence::OneHttpPort
                });
                return response;
            }
            Response::Client(answer) => answer,
            Response::Member(MemberAnswer::Forwarded(answer)) => &mut **answer,
            _ => return response,
        };
        let needed = match &*answer {
            Answer::Approval(ApprovalAnswer::Request(Some(row))) => row.status.request.feature(),
            // Without its scope, a grant would be shown and exported as one of the whole partition.
            Answer::Partitions(rows) if rows.iter().any(|row| !row.scopes.is_empty()) => Feature::Scopes,
            _ => Feature::Base,
        };
        if needed != Feature::Base && !self.level.supports(needed) {
            let text = format!("the answer needs feature level {}: upgrade the caller", needed.level());
            return Response::Failed(ApiError::new(FailureKind::Unsupported, text));
        }
        match answer {
            Answer::Settings(settings) => settings.options = settings.options.at_level(self.level),
            Answer::Status(status) => status.options = status.options.at_level(self.level),
            Answer::Slot(reply) | Answer::Operator { reply, .. }
                if !self.level.supports(Feature::Transactions) =>
            {
                if let SlotAnswer::Values(values) = &mut reply.answer {
                    values.set_details(Vec::new());
                }
            }
            _ => {}
        }
        response
    }

    /// True if the peer can decode everything, so that no message has to be examined.
    fn is_current(self) -> bool {
        self.level >= Release::BUILT.newest_level
    }

    fn check(self, feature: Feature) -> ApiResult<()> {
        if self.level.supports(feature) {
            return Ok(());
        }
        let needed = feature.level();
        let text = format!(
            "the member runs a release without this request (feature level {needed}): upgrade and restart it"
        );
        Err(ApiError::new(FailureKind::Unsupported, text))
    }
}

impl GroupStatus {
    /// True if the group uses a feature.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level.supports(feature)
    }

    /// Refuses a feature that the group does not use yet.
    pub fn require(&self, feature: Feature) -> Result<(), MissingFeature> {
        self.feature_level.require(feature)
    }
}
