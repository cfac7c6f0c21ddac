//! Access tokens: the logins at the HTTP port, which expire. An operator issues one, or a client gets one for its
//! certificate or for a JWT.
//!
//! **The log has the hash of each token.** A signed token would need no entry, but could be neither listed nor revoked,
//! and a removed member could forge one. Checking a token takes one hash and a few lookups in this member's state.
//!
//! **A token is handed out when the members in sync have stored it,** so it works at whichever of them survives. A
//! member that does not know a token catches up before it refuses it. All such callers share one request to the primary
//! at a time, so wrong tokens cost the group little.
//!
//! **Without a quorum, a member holds logins and renewals in its memory** (`held`), and commits them when a quorum
//! returns. The state then checks them again. Until then they count only at this member. A revocation is never held,
//! because its caller has to know that it has not happened.
//!
//! **The time is that of the majority** (`group_time`), so one wrong clock neither ends nor extends a token.

mod group_time; // the time on which most members agree
mod held; // the logins and renewals that await a quorum (pure)
mod issuer_keys; // fetches and caches the keys of issuers
pub mod jwt; // verifies a JWT against a binding (pure)
mod upkeep; // commits what is held, and drops expired tokens

pub use issuer_keys::KeyFetcher;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AccessToken, Accessor, Fingerprint, HttpLoginChange, IsolatedService, IssuerKeys, KeyIssuer, LoginProof,
    ManagementChange, Name, TokenChange, TokenLife, TokenOrigin, TokenText, ValidToken,
};
use keyraft_core::events::Event;
use keyraft_core::{escape, limits};
use keyraft_policy::{Caller, Guard};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, AuditDetails, ClientRequest, FailureKind, Issuing, ManagementRequest,
    Request, TokenRequest,
};
use keyraft_state::{Command, RequestContext, State, StoredToken};
use parking_lot::RwLock;
use tokio::time::timeout;
use tracing::warn;

use crate::audit::AuditLog;
use crate::context::{Context, internal, rejection_failure, truncated};
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::router::Router;
use crate::serving::Serving;
use crate::telemetry::LogThrottle;
use group_time::GroupTime;
use held::Held;
use issuer_keys::KeyCache;
use jwt::Jwt;

/// Tokens in one page of their list. Each has less than 600 bytes.
const TOKENS_PAGE_MAX: usize = 4096;
/// The same for bindings, which have up to [`limits::JWT_BINDING_MAX_BYTES`].
const BINDINGS_PAGE_MAX: usize = 256;

/// Checks, issues, renews and revokes access tokens. A refusal of the caller is [`FailureKind::Forbidden`].
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub struct AccessTokens {
    cx: Arc<Context>,
    quorum: Arc<Quorum>,
    audit: Arc<AuditLog>,
    quotas: Arc<Quotas>,
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    router: Arc<Router>,
    fetcher: Option<Arc<dyn KeyFetcher>>,
    #[new(default)]
    time: GroupTime,
    #[new(default)]
    held: RwLock<Held>,
    #[new(default)]
    keys: KeyCache,
    /// The refused logins that were recorded recently, by their client if they name one.
    #[new(default)]
    refusals: LogThrottle<(Option<Name>, String)>,
}

/// What is known about a login, for its record.
#[derive(Default)]
struct Attempt {
    client: Option<Name>,
    details: AuditDetails,
}

impl Attempt {
    /// The value may come from anybody.
    fn note(&mut self, name: &'static str, value: impl Display) {
        self.details.0.push((name, escape::line(&truncated(&value.to_string()))));
    }
}

/// The token of a caller whose proof is accepted.
struct NewToken {
    text: TokenText,
    row: StoredToken,
    has_quorum: bool,
}

/// Records a login with a valid proof if the port drops it between its two steps.
struct Unfinished<'a>(&'a AccessTokens, Option<Attempt>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Some(attempt) = self.1.take() {
            let why = "the proof is valid, but the name or the namespace is not its client's, or the member takes no \
                       further connection of that client";
            self.0.refuse_login(attempt, ApiError::new(FailureKind::Refused, why));
        }
    }
}

fn forbidden(why: impl Display) -> ApiError {
    ApiError::new(FailureKind::Forbidden, why)
}

fn invalid_token() -> ApiError {
    forbidden("the access token is unknown, has expired or was revoked: log in again")
}

/// True if the state has rejected a change. After any other error, it may accept it later.
fn is_rejection(failure: &ApiError) -> bool {
    matches!(failure.kind, FailureKind::Refused | FailureKind::NotFound)
}

// What the HTTP port calls.

impl AccessTokens {
    /// Finds the token that a caller presents. For a valid one that this member knows, the future is ready at once, and
    /// needs no runtime.
    pub async fn authenticate(&self, text: &str) -> ApiResult<ValidToken> {
        match self.known(text) {
            Some(valid) => Ok(valid),
            None => self.look_up(text).await,
        }
    }

    /// The token, if this member can tell by itself that it is valid.
    pub fn known(&self, text: &str) -> Option<ValidToken> {
        self.serving.check_lease().ok()?;
        self.find(TokenText::hash_of(text)?)
    }

    /// Finds a token after this member has caught up, if it can.
    fn look_up<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ApiResult<ValidToken>> {
        Box::pin(async move {
            let hash = TokenText::hash_of(text).ok_or_else(invalid_token)?;
            if self.catch_up(limits::FIND_WAIT).await {
                return self.find(hash).ok_or_else(invalid_token);
            }
            self.serving.check_may_answer()?;
            self.find(hash).ok_or_else(|| invalid_token().unconfirmed())
        })
    }

    /// Checks a proof, and names its client. The caller can still refuse that one without leaving a token behind. `tls` is
    /// the key of the connection's certificate.
    pub fn log_in<'a>(
        &'a self,
        proof: LoginProof<'a>,
        tls: Option<Fingerprint>,
    ) -> BoxFuture<'a, ApiResult<(Name, Issuing<'a>)>> {
        Box::pin(async move {
            let mut attempt = Attempt::default();
            let proved = match proof {
                LoginProof::Jwt { role, jwt } => self.try_jwt(role, jwt, &mut attempt).await,
                LoginProof::Certificate => {
                    let text =
                        "the connection has no usable client certificate: see 'keyraft client add --help'";
                    self.try_certificate(tls.ok_or_else(|| forbidden(text))?, &mut attempt).await
                }
            };
            match proved {
                Ok(new) => Ok((
                    new.row.token.client.clone(),
                    self.issue(new, Unfinished(self, Some(attempt))).boxed(),
                )),
                Err(failure) => Err(self.refuse_login(attempt, failure)),
            }
        })
    }

    /// Lets a token last for this many seconds from now, or by default for its lifetime, up to its latest expiry. `tls` is
    /// the key of the connection's certificate.
    pub fn renew<'a>(
        &'a self,
        text: &'a str,
        increment_seconds: Option<u64>,
        tls: Option<Fingerprint>,
    ) -> BoxFuture<'a, ApiResult<ValidToken>> {
        Box::pin(async move {
            let ValidToken { token, now } = self.authenticate(text).await?;
            let expires = token.renewed_expiry(increment_seconds, now);
            let change = TokenChange::Renew(token.client.clone(), token.accessor, expires);
            let renew = async {
                if matches!(token.origin, TokenOrigin::Certificate(own) if Some(own) != tls) {
                    return Err(forbidden(
                        "an access token from a certificate is renewed only with that certificate",
                    ));
                }
                if expires == token.expires {
                    return Ok(());
                }
                // The group would reject the renewal of a login that it does not know yet, so both are committed together.
                let is_held = self.held.read().login(token.accessor).is_some();
                let may_commit = !is_held && self.catch_up(limits::QUORUM_WAIT).await;
                self.commit_or_hold(change, may_commit).await
            };
            self.recorded("token renew", &token, renew).await?;
            Ok(ValidToken { token: AccessToken { expires, ..token }, now })
        })
    }

    /// Revokes a token for its holder. That needs a quorum.
    pub fn revoke<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ApiResult<()>> {
        Box::pin(async move {
            let ValidToken { token, .. } = self.authenticate(text).await?;
            let revoke = async {
                self.quorum.share_confirmed_index(limits::QUORUM_WAIT).await?;
                let login = self.held.read().login(token.accessor);
                for change in
                    login.into_iter().chain([TokenChange::Revoke(token.client.clone(), token.accessor)])
                {
                    self.commit(change, limits::OVERALL).await?;
                }
                Ok(())
            };
            self.recorded("token revoke", &token, revoke).await.map_err(|failure| {
                match is_rejection(&failure) {
                    true => invalid_token(),
                    false => ApiError {
                        message: format!("the access token may still be valid: {failure}"),
                        ..failure
                    },
                }
            })
        })
    }
}

// The steps of these calls.

impl AccessTokens {
    fn now(&self) -> UnixMillis {
        self.time.now(&self.cx.clock)
    }

    fn find(&self, hash: Fingerprint) -> Option<ValidToken> {
        let now = self.now();
        let token = self.cx.state.read(|state| self.held.read().find(state, hash, now))?;
        Some(ValidToken { token, now })
    }

    /// False without a quorum. Logins and renewals wait through an election, because other members do not know what is held.
    async fn catch_up(&self, patience: Duration) -> bool {
        let has_quorum = self.quorum.share_confirmed_index(patience).await.is_ok();
        if has_quorum {
            self.time.learn(&self.cx).await;
        }
        has_quorum
    }

    async fn try_jwt(&self, role: &str, text: &str, attempt: &mut Attempt) -> ApiResult<NewToken> {
        attempt.note("login", "jwt");
        attempt.note("jwt_role", role);
        let jwt = Jwt::parse(text).map_err(forbidden)?;
        attempt.note("issuer", jwt.claimed("iss"));
        attempt.note("subject", jwt.claimed("sub"));
        let no_role = || forbidden("no JWT binding has this role: see 'keyraft client list-bindings'");
        let role: Name = role.parse().map_err(|_| no_role())?;
        let has_quorum = self.catch_up(limits::QUORUM_WAIT).await;
        let state = self.cx.state.read(State::clone);
        let row = state.jwt_binding(&role).ok_or_else(no_role)?;
        attempt.client = Some(row.client.clone());
        if row.is_suspended {
            return Err(keyraft_policy::suspension_error(
                &Caller::Application(row.client.clone()).principal(),
            ));
        }
        let signed = match &row.binding.keys {
            IssuerKeys::Given(text) => jwt::parse_keys(text).and_then(|keys| jwt.verify(&keys)),
            IssuerKeys::Fetched(address) => self.verify_with_fetched_keys(&jwt, address).await?,
        };
        let subject = signed.and_then(|signed| signed.check(&row.binding, self.now())).map_err(forbidden)?;
        let origin = TokenOrigin::Jwt { role: role.clone(), bound: row.bound, subject: truncated(&subject) };
        self.new_token(&state, &row.client, origin, row.binding.life, has_quorum)
    }

    async fn try_certificate(&self, tls: Fingerprint, attempt: &mut Attempt) -> ApiResult<NewToken> {
        attempt.note("login", "certificate");
        attempt.note("tls_key", tls);
        let has_quorum = self.catch_up(limits::QUORUM_WAIT).await;
        let state = self.cx.state.read(State::clone);
        let client =
            state.client_with_key(tls).ok_or_else(|| forbidden("no client has this certificate's key"))?;
        attempt.client = Some(client.clone());
        if !state.accepts_client(client, tls, self.now()) {
            return Err(forbidden("this TLS key of the client has ended, or is suspended since a restore"));
        }
        self.new_token(&state, client, TokenOrigin::Certificate(tls), TokenLife::default(), has_quorum)
    }

    /// Makes a token for a caller that this state accepts.
    fn new_token(
        &self,
        state: &State,
        client: &Name,
        origin: TokenOrigin,
        life: TokenLife,
        has_quorum: bool,
    ) -> ApiResult<NewToken> {
        let text = TokenText::generate().map_err(internal)?;
        let (hash, generation) = (text.hash(), state.token_generation(client));
        let token = AccessToken::new(hash, client.clone(), origin, life, self.now());
        let row = StoredToken { hash, token, generation, is_revoked: false };
        state.check_access_token(&row).map_err(forbidden)?;
        Ok(NewToken { text, row, has_quorum })
    }

    async fn issue(&self, new: NewToken, mut login: Unfinished<'_>) -> ApiResult<(TokenText, ValidToken)> {
        let mut attempt = login.1.take().unwrap_or_default();
        let NewToken { text, row, has_quorum } = new;
        let store = async {
            self.limit_rate(&row.token.client).await?;
            self.commit_or_hold(held::addition(&row), has_quorum).await
        };
        if let Err(failure) = store.await {
            return Err(self.refuse_login(attempt, failure));
        }
        attempt.note("accessor", row.token.accessor);
        self.audit.record_token_change("login", &row.token.client, attempt.details, None).await?;
        Ok((text, ValidToken { now: row.token.issued, token: row.token }))
    }

    /// Records a refused login. Its caller has proved nothing, so only the operator learns why.
    fn refuse_login(&self, Attempt { client, details }: Attempt, failure: ApiError) -> ApiError {
        let why = escape::line(&failure.message);
        if self.refusals.should_log_for(&client, format!("{details}: {why}"), self.cx.clock.now()) {
            warn!(code = Event::LoginRefused.code(), %details, "a login was refused: {why}");
            self.audit.record_refused_login(details.with_some("client", client), &failure);
        }
        if failure.kind != FailureKind::Forbidden {
            return failure;
        }
        // A member that does not serve may lack the binding or the key, and the caller has to try another one.
        self.serving.check_may_answer().err().unwrap_or_else(|| {
            let member = self.cx.named(self.cx.me);
            forbidden(format!("the login was refused: an operator finds the reason in the log of {member}"))
        })
    }

    /// Makes a change for the holder of a token, and records its result.
    async fn recorded(
        &self,
        action: &str,
        token: &AccessToken,
        change: impl Future<Output = ApiResult<()>>,
    ) -> ApiResult<()> {
        self.limit_rate(&token.client).await?;
        let result = change.await;
        let details = AuditDetails::default().with("accessor", token.accessor);
        let recorded =
            self.audit.record_token_change(action, &token.client, details, result.as_ref().err()).await;
        result.and(recorded)
    }

    /// Each of these calls costs a log entry and an audit record, so it counts against the client's quota.
    async fn limit_rate(&self, client: &Name) -> ApiResult<()> {
        self.audit.check_may_record()?;
        let (caller, mut any) = (Caller::Application(client.clone()), Request::Client(ClientRequest::Status));
        self.quotas.limit_call_rate(&caller, &mut any).await
    }

    /// A full disk stops the log as the loss of the quorum does, and must not stop logins either.
    async fn commit_or_hold(&self, change: TokenChange, may_commit: bool) -> ApiResult<()> {
        let request = ClientRequest::from(TokenRequest::Commit(change.clone()));
        self.cx.state.read(|state| Guard::of(&request).check(state))?;
        let result = match may_commit {
            true => self.commit(change.clone(), limits::QUORUM_WAIT + limits::ATTEMPT).await,
            false => Err(ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable")),
        };
        let Err(failure) = result else { return Ok(()) };
        if is_rejection(&failure) {
            return Err(forbidden(failure));
        }
        if self.cx.state.read(|state| state.options().isolated_service != IsolatedService::Serve) {
            return Err(failure);
        }
        self.serving.check_may_answer()?;
        self.held.write().hold(change);
        Ok(())
    }

    async fn commit(&self, change: TokenChange, patience: Duration) -> ApiResult<()> {
        let request = TokenRequest::Commit(change);
        let here = |_| self.execute(request.clone(), None, None).boxed();
        let committed =
            timeout(patience, self.router.at_primary(request.clone().into(), patience, here)).await;
        committed
            .map_err(|_| ApiError::new(FailureKind::Deadline, "the group did not answer in time"))?
            .map(drop)
    }
}

// The requests of operators and of other members.

impl AccessTokens {
    pub(crate) async fn execute(
        &self,
        request: TokenRequest,
        id: Option<RequestContext>,
        issuer: Option<KeyIssuer>,
    ) -> ApiResult<Answer> {
        match request {
            TokenRequest::Issue { client, hash, life } => {
                let origin = TokenOrigin::Operator(issuer.ok_or_else(|| internal("a token has no issuer"))?);
                self.time.learn(&self.cx).await;
                let generation = self.cx.state.read(|state| state.token_generation(&client));
                let token = Box::new(AccessToken::new(hash, client, origin, life, self.now()));
                self.propose(Command::Tokens(TokenChange::Add { hash, token, generation }).once(id)).await?;
                Ok(Answer::AccessTokens(self.find(hash).map(|valid| valid.token).into_iter().collect()))
            }
            TokenRequest::List { client, after } => {
                self.quorum.wait_read_index_with_retry().await?;
                self.cx.state.read(|state| self.list(state, client, after))
            }
            TokenRequest::Bindings { after } => {
                self.quorum.wait_read_index_with_retry().await?;
                Ok(Answer::JwtBindings(self.cx.state.read(|state| {
                    let rows = state.jwt_bindings().filter(|(role, _)| Some(*role) > after.as_ref());
                    rows.take(BINDINGS_PAGE_MAX).map(|(role, row)| (role.clone(), row.clone())).collect()
                })))
            }
            TokenRequest::Commit(change @ TokenChange::Revoke(..)) => {
                self.cx.propose_simple(Command::Tokens(change)).await?;
                let index = self.cx.state.read(State::last_revocation);
                // The holder can do nothing about a member that is away. The status tells the operators.
                match self.primary.wait_for_finality(index, "the revocation").await {
                    Err(failure) if !failure.is_not_final() => Err(failure),
                    _ => Ok(Answer::Done),
                }
            }
            TokenRequest::Commit(change) => {
                self.propose(Command::Tokens(change)).await.map(|()| Answer::Done)
            }
        }
    }

    async fn propose(&self, command: Command) -> ApiResult<()> {
        self.cx.propose_simple(command).await?;
        self.primary.store_at_members_in_sync().await;
        Ok(())
    }

    fn list(&self, state: &State, client: Option<Name>, after: Option<Accessor>) -> ApiResult<Answer> {
        if let Some(unknown) = client.clone().filter(|name| state.applications().key_of(name).is_none()) {
            return Err(rejection_failure(&keyraft_state::Rejection::NoSuchClient(unknown)));
        }
        let (now, rows) = (self.now(), state.access_tokens().after(after));
        let own = rows.filter(|row| client.as_ref().is_none_or(|name| row.token.client == *name));
        let valid = own.filter(|row| held::is_valid(state, row, now)).map(|row| row.token.clone());
        Ok(Answer::AccessTokens(valid.take(TOKENS_PAGE_MAX).collect()))
    }
}

/// Refuses a binding whose keys no member could read. The state cannot check that, because what a release reads may change.
pub(crate) fn check_binding(request: &ManagementRequest) -> ApiResult<()> {
    match request {
        ManagementRequest::Change {
            change: ManagementChange::HttpLogin(_, HttpLoginChange::Bind(_, binding)),
            ..
        } => jwt::check_binding(binding).map_err(|why| ApiError::new(FailureKind::BadRequest, why)),
        _ => Ok(()),
    }
}
