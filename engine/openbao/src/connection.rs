//! Takes a request from its first line to the handler of its mount.

use crate::failure::{Failure, Result};
use crate::fields::Fields;
use crate::member::Member;
use crate::reply::{Reply, json_response};
use crate::route::{self, Verb};
use crate::session::{Session, Sessions};
use crate::sys;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Bytes};
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Response, StatusCode};
use keyraft_core::domain::{ApplicationName, PartitionId};
use keyraft_protocol::SecretBytes;
use parking_lot::Mutex;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The body of a request. It holds the base64 of the longest input of an operation.
pub const BODY_MAX_BYTES: usize = 2 * 1024 * 1024;
/// The body of a request whose sender is not known yet.
const ANONYMOUS_BODY_MAX_BYTES: usize = 64 * 1024;

type RequestBody = UnsyncBoxBody<Bytes, ()>;

/// What the handler of a mount gets.
pub(crate) struct Request<'a> {
    pub verb: Verb,
    /// The decoded segments after the mount. None is empty, `.` or `..`, or contains a slash or a control character.
    pub path: &'a [&'a str],
    pub namespace: Option<&'a str>,
    pub headers: &'a HeaderMap,
    /// Those of the body, or of the query if the method has no body. What the handler leaves becomes a warning.
    pub fields: Fields<'a>,
}

/// Answers the requests of one connection.
pub struct Connection {
    member: Arc<dyn Member>,
    sessions: Arc<Sessions>,
    /// The partition that the last request without a namespace has meant.
    unnamed: Mutex<Option<(ApplicationName, PartitionId)>>,
}

impl Connection {
    /// All connections of a member share `sessions`.
    pub fn new(member: Arc<dyn Member>, sessions: Arc<Sessions>) -> Self {
        Self { member, sessions, unnamed: Mutex::default() }
    }

    /// The response to a request. It needs no async runtime, and waits for the body as long as that takes. The body is
    /// read only after the token was accepted, and only up to its limit.
    pub fn answer<B>(&self, request: hyper::Request<B>) -> BoxFuture<'_, Response<Full<Bytes>>>
    where
        B: Body<Data = Bytes> + Send + 'static,
    {
        let (head, body) = request.into_parts();
        self.answer_parts(head, body.map_err(|_| ()).boxed_unsync())
    }

    /// It is not generic, so that this crate compiles it.
    fn answer_parts(&self, head: Parts, body: RequestBody) -> BoxFuture<'_, Response<Full<Bytes>>> {
        async move {
            self.route(&head, body).await.unwrap_or_else(|failure| Reply::from(failure).into_response())
        }
        .boxed()
    }

    async fn route(&self, head: &Parts, body: RequestBody) -> Result<Response<Full<Bytes>>> {
        let (headers, query) = (&head.headers, head.uri.query().unwrap_or_default());
        route::check_length(head.uri.path(), query)?;
        let mut query = Fields::of_query(query);
        let verb = Verb::of(&head.method, query.flag("list")?.unwrap_or(false))?;
        let segments = route::segments(head.uri.path(), verb)?;
        let segments = Vec::from_iter(segments.iter().map(|segment| &**segment));
        let (namespace, path) = match &segments[..] {
            ["v1", path @ ..] => route::split_namespace(path, headers)?,
            ["jwks", partition, ring] if verb == Verb::Read => return self.jwks(partition, ring).await,
            ["jwks", _, _] => return Err(Failure::wrong_method()),
            _ => return Err(Failure::unknown_route()),
        };
        route::refuse_wrapping(headers)?;
        let (&mount, path) = path.split_first().ok_or_else(Failure::unknown_route)?;
        let session = match (mount, path) {
            ("auth", _) => None,
            ("sys", [name]) if sys::is_public(name) => None,
            _ => Some(self.open_session(route::token(headers)?, namespace).await?),
        };
        let limit = if session.is_some() { BODY_MAX_BYTES } else { ANONYMOUS_BODY_MAX_BYTES };
        let body = if verb.has_body() { read_body(body, limit).await? } else { SecretBytes::default() };
        let fields = if verb.has_body() { Fields::of_body(&body.0)? } else { std::mem::take(&mut query) };
        let mut request = Request { verb, path, namespace, headers, fields };
        let reply = match (mount, &session) {
            ("auth", _) => crate::auth::answer(&*self.member, &self.sessions, &mut request).boxed().await,
            ("sys", None) => sys::answer_anybody(&*self.member, &mut request),
            ("sys", Some(_)) => sys::answer(&request),
            ("transit", Some(session)) => {
                crate::transit::answer(&*self.member, &self.sessions, session, &mut request).await
            }
            ("secret", Some(session)) => crate::kv::answer(session, &mut request).boxed().await,
            _ => Err(Failure::unknown_route()),
        };
        Ok(reply?.with_warning(request.fields.warning(&query)).into_response())
    }

    async fn open_session(&self, token: Option<&str>, namespace: Option<&str>) -> Result<Session> {
        let client = self.member.authenticate(token).await?;
        let name = client.name.clone();
        let session = self.sessions.open(client, namespace, self.member.change_marker()).await?;
        if namespace.is_none() {
            self.check_same_partition(name, session.objects.partition())?;
        }
        Ok(session)
    }

    /// A revocation must not make a running service use the keys and secrets of its next partition.
    fn check_same_partition(&self, client: ApplicationName, partition: PartitionId) -> Result<()> {
        let mut unnamed = self.unnamed.lock();
        if unnamed.as_ref().is_some_and(|(last, meant)| *last == client && *meant != partition) {
            return Err(Failure::denied(format_args!(
                "the client '{client}' has lost the partition that this connection has used: name another one as the \
                 namespace, or connect again"
            )));
        }
        *unnamed = Some((client, partition));
        Ok(())
    }

    /// A ring that is not published looks like one that does not exist.
    async fn jwks(&self, partition: &str, ring: &str) -> Result<Response<Full<Bytes>>> {
        let partition = partition.parse().map_err(|_| Failure::absent())?;
        let jwks = self.member.jwks(&partition, ring).await?.ok_or_else(Failure::absent)?;
        let caching = HeaderValue::try_from(format!("public, max-age={}", jwks.max_age.as_secs()));
        Ok(json_response(StatusCode::OK, jwks.json.into(), caching.expect("it is ASCII")))
    }
}

async fn read_body(mut body: RequestBody, limit: usize) -> Result<SecretBytes> {
    let too_large =
        || Failure::new(StatusCode::PAYLOAD_TOO_LARGE, format_args!("the body has more than {limit} bytes"));
    let announced = usize::try_from(body.size_hint().lower()).ok().filter(|bytes| *bytes <= limit);
    let mut bytes = Zeroizing::new(Vec::with_capacity(announced.ok_or_else(too_large)?));
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|()| Failure::bad_request("the body is incomplete"))?;
        let data = frame.data_ref().map_or(&[][..], |data| &data[..]);
        if bytes.len() + data.len() > limit {
            return Err(too_large());
        }
        bytes.extend_from_slice(data);
    }
    Ok(SecretBytes(bytes))
}
