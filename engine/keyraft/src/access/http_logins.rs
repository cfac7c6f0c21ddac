//! Manages the logins at the HTTP port: access tokens and JWT bindings.

use super::grants::ClientRole;
use crate::calls::{Call, Requests};
use crate::error::{Error, parse_name};
use crate::group::Admin;
use keyraft_client::domain::{
    self, AccessToken, BoundRole, HttpLoginChange, KeyAddress, KeyDefaults, LoginMethod, ManagementChange,
    Name, NewClient, TokenLife, TokenText,
};
use keyraft_client::protocol::{ApiError, FailureKind, typed};
use keyraft_macros::interface;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// An access token that was just issued. The group has only its hash, so this is the only copy.
#[derive(Clone, Debug)]
pub struct NewAccessToken {
    text: TokenText,
    /// What the group lists about it.
    pub info: AccessTokenInfo,
}

impl NewAccessToken {
    /// The token itself, for `VAULT_TOKEN`. Keep it secret.
    pub fn secret(&self) -> &str {
        self.text.expose()
    }
}

/// What a group lists about a valid access token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessTokenInfo {
    /// Its public name: the first 16 hexadecimal digits of its SHA-256.
    pub accessor: String,
    /// The client that it logs in as.
    pub client: String,
    /// For people: the operator that has issued it, or the certificate or JWT of its login.
    pub origin: String,
    /// When it ends, unless it is renewed.
    pub expires: SystemTime,
    /// When it ends however often it is renewed.
    pub latest_expiry: SystemTime,
}

impl AccessTokenInfo {
    fn new(token: &AccessToken) -> Self {
        let [expires, latest_expiry] =
            [token.expires, token.latest_expiry()].map(|time| UNIX_EPOCH + Duration::from_millis(time.0));
        let (accessor, client) = (token.accessor.to_string(), token.client.to_string());
        Self { accessor, client, origin: token.origin.to_string(), expires, latest_expiry }
    }
}

/// What a JWT needs in order to log in.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JwtBinding {
    /// Its claim `iss`.
    pub issuer: String,
    /// One of the values of its claim `aud`.
    pub audience: String,
    /// Its claim `sub`. After at least three parts, this may end in `:*`, as in `repo:org/name:*`.
    pub subject: String,
    /// Further claims, by their names or by JSON pointers such as `/kubernetes.io/namespace`.
    pub claims: BTreeMap<String, String>,
    /// The keys that may have signed it.
    pub keys: IssuerKeys,
    /// The lifetime of the access tokens that it gets, in whole seconds. By default one hour.
    pub ttl: Duration,
    /// Their lifetime with all renewals. By default one day.
    pub max_ttl: Duration,
}

/// The public keys of an issuer of JWTs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum IssuerKeys {
    /// The text of a JWKS, or of public keys in PEM.
    Given(String),
    /// Members fetch the JWKS at this HTTPS address. With CAs (PEM), they trust only those.
    Jwks(String, Option<String>),
    /// The same for the address of an OpenID Connect issuer, whose discovery document names the JWKS.
    Discovery(String, Option<String>),
}

/// A JWT binding of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JwtBindingInfo {
    /// The role that a login names.
    pub role: String,
    /// The client that it logs in as.
    pub client: String,
    /// What its JWT needs.
    pub binding: JwtBinding,
}

impl JwtBinding {
    /// A binding without further claims, and with the default lifetimes.
    pub fn new(
        issuer: impl Into<String>,
        audience: impl Into<String>,
        subject: impl Into<String>,
        keys: IssuerKeys,
    ) -> Self {
        let [ttl, max_ttl] = durations(TokenLife::default());
        let (issuer, audience, subject) = (issuer.into(), audience.into(), subject.into());
        Self { issuer, audience, subject, claims: BTreeMap::new(), keys, ttl, max_ttl }
    }

    fn stored(self) -> Result<domain::JwtBinding, String> {
        let Self { issuer, audience, subject, claims, keys, ttl, max_ttl } = self;
        let keys = match keys {
            IssuerKeys::Given(text) => domain::IssuerKeys::of(Some(text), None, None, None),
            IssuerKeys::Jwks(url, authority) => domain::IssuerKeys::of(None, Some(url), None, authority),
            IssuerKeys::Discovery(url, authority) => domain::IssuerKeys::of(None, None, Some(url), authority),
        }?;
        let binding =
            domain::JwtBinding { issuer, audience, subject, claims, keys, life: life_of(ttl, max_ttl) };
        binding.check().map(|()| binding)
    }

    fn of(domain::JwtBinding { issuer, audience, subject, claims, keys, life }: domain::JwtBinding) -> Self {
        let keys = match keys {
            domain::IssuerKeys::Given(text) => IssuerKeys::Given(text),
            domain::IssuerKeys::Fetched(KeyAddress { url, is_discovery, authority }) => match is_discovery {
                true => IssuerKeys::Discovery(url, authority),
                false => IssuerKeys::Jwks(url, authority),
            },
        };
        let [ttl, max_ttl] = durations(life);
        Self { issuer, audience, subject, claims, keys, ttl, max_ttl }
    }
}

fn durations(life: TokenLife) -> [Duration; 2] {
    [life.seconds, life.max_seconds].map(|seconds| Duration::from_secs(seconds.into()))
}

fn life_of(ttl: Duration, max_ttl: Duration) -> TokenLife {
    let [seconds, max_seconds] = [ttl, max_ttl].map(|time| time.as_secs().try_into().unwrap_or(u32::MAX));
    TokenLife { seconds, max_seconds }
}

/// # Logins at the HTTP port
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{ClientRole, IssuerKeys, JwtBinding};
/// use std::time::Duration;
///
/// let (admin, hour) = (group.admin(), Duration::from_secs(3600));
/// admin.add_http_client("shop", "default", ClientRole::User).await?;
/// let token = admin.issue_token("shop", hour, 24 * hour).await?;
/// assert!(token.secret().starts_with("krt_"));
/// assert_eq!(admin.tokens("shop").await?, [token.info.clone()]);
/// admin.revoke_token("shop", &token.info.accessor).await?;
/// admin.revoke_all_tokens("shop").await?;
/// assert!(admin.tokens("shop").await?.is_empty());
///
/// let keys = IssuerKeys::Discovery("https://127.0.0.1:6443".into(), None);
/// let binding = JwtBinding::new("https://127.0.0.1:6443", "keyraft", "system:serviceaccount:shop:web", keys);
/// admin.bind_jwt("shop", "shop", binding.clone()).await?;
/// assert_eq!(admin.jwt_bindings().await?[0].binding, binding);
/// admin.unbind_jwt("shop", "shop").await?;
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// Adds an application that has neither a TLS key nor a PIN, with a role in one partition. It uses the HTTP port with
    /// an [access token](Admin::issue_token) or [a JWT](Admin::bind_jwt).
    ///
    /// # Errors
    /// The name is invalid or taken, the partition does not exist, or see [`Error`].
    pub async fn add_http_client(
        &self,
        call: &Call,
        name: &str,
        partition: &str,
        role: ClientRole,
    ) -> Result<(), Error> {
        let new = NewClient {
            partition: Some(parse_name(partition)?),
            role: role.stored(),
            host_config: None,
            login: LoginMethod::Certificate,
            keys: KeyDefaults::Protected,
            scope: None,
        };
        Ok(call.of_operator()?.change_http_login(&parse_name(name)?, HttpLoginChange::AddClient(new)).await?)
    }

    /// Issues an access token that lasts for `ttl`, and with renewals for `max_ttl`. The token is made in this process, and
    /// exists only in the result.
    ///
    /// # Errors
    /// The client does not exist or logs in with a PIN, a time is not between a second and 366 days, the call waits for
    /// approval, or see [`Error`].
    pub async fn issue_token(
        &self,
        call: &Call,
        client: &str,
        ttl: Duration,
        max_ttl: Duration,
    ) -> Result<NewAccessToken, Error> {
        let (text, token) =
            call.of_operator()?.issue_token(&parse_name(client)?, life_of(ttl, max_ttl)).await?;
        Ok(NewAccessToken { text, info: AccessTokenInfo::new(&token) })
    }

    /// Lists the valid access tokens of a client, also those of its logins.
    ///
    /// # Errors
    /// The client does not exist, or see [`Error`].
    pub async fn tokens(&self, call: &Call, client: &str) -> Result<Vec<AccessTokenInfo>, Error> {
        let tokens = call.of_operator()?.access_tokens(Some(parse_name(client)?)).await?;
        Ok(tokens.iter().map(AccessTokenInfo::new).collect())
    }

    /// Revokes the access token of a client that has this [accessor](AccessTokenInfo::accessor).
    ///
    /// # Errors
    /// The client has no such token, or see [`Error`].
    pub async fn revoke_token(&self, call: &Call, client: &str, accessor: &str) -> Result<(), Error> {
        let accessor = accessor.parse().map_err(|why: &str| Error::Refused(why.into()))?;
        self.end_http_login(call, client, HttpLoginChange::RevokeTokens(Some(accessor))).await
    }

    /// Revokes all access tokens of a client. Its certificate and its bindings can get new ones.
    ///
    /// # Errors
    /// The client does not exist, or see [`Error`].
    pub async fn revoke_all_tokens(&self, call: &Call, client: &str) -> Result<(), Error> {
        self.end_http_login(call, client, HttpLoginChange::RevokeTokens(None)).await
    }

    /// Lets the JWTs that match a binding log in as a client, if they name this role. If the role had another binding,
    /// the tokens of that one end.
    ///
    /// # Errors
    /// The binding is invalid, the client does not exist or logs in with a PIN, the role belongs to another client, the
    /// call waits for approval, or see [`Error`].
    pub async fn bind_jwt(
        &self,
        call: &Call,
        client: &str,
        role: &str,
        binding: JwtBinding,
    ) -> Result<(), Error> {
        let binding = binding.stored().map_err(Error::Refused)?;
        self.end_http_login(call, client, HttpLoginChange::Bind(parse_name(role)?, binding.into())).await
    }

    /// Removes the binding of a role, and ends its tokens.
    ///
    /// # Errors
    /// The client has no such binding, or see [`Error`].
    pub async fn unbind_jwt(&self, call: &Call, client: &str, role: &str) -> Result<(), Error> {
        self.end_http_login(call, client, HttpLoginChange::Unbind(parse_name(role)?)).await
    }

    /// Lists the JWT bindings of all clients, by role.
    pub async fn jwt_bindings(&self, call: &Call) -> Result<Vec<JwtBindingInfo>, Error> {
        let describe = |(role, row): (Name, BoundRole)| JwtBindingInfo {
            role: role.into(),
            client: row.client.into(),
            binding: JwtBinding::of(row.binding),
        };
        Ok(call.of_operator()?.jwt_bindings().await?.into_iter().map(describe).collect())
    }

    /// For a change that may end tokens.
    async fn end_http_login(&self, call: &Call, client: &str, change: HttpLoginChange) -> Result<(), Error> {
        call.revoking(call.of_operator()?.change_http_login(&parse_name(client)?, change)).await
    }
}

#[doc(hidden)]
impl Requests<'_> {
    pub async fn change_http_login(self, client: &Name, change: HttpLoginChange) -> Result<(), ApiError> {
        self.manage(ManagementChange::HttpLogin(client.clone(), change)).await
    }

    /// Makes a token, and gives the group its hash.
    pub async fn issue_token(
        self,
        client: &Name,
        life: TokenLife,
    ) -> Result<(TokenText, AccessToken), ApiError> {
        life.check().map_err(|why| ApiError::new(FailureKind::BadRequest, why))?;
        let text = TokenText::generate().map_err(|why| ApiError::new(FailureKind::Internal, why))?;
        let token = self.request(typed::issue_token(client.clone(), text.hash(), life)).await?;
        let has_ended =
            || ApiError::new(FailureKind::Refused, "the new access token has already expired or was revoked");
        Ok((text, token.ok_or_else(has_ended)?))
    }

    /// The valid tokens of a client, or of all.
    pub async fn access_tokens(self, client: Option<Name>) -> Result<Vec<AccessToken>, ApiError> {
        let mut all = Vec::<AccessToken>::new();
        loop {
            let page =
                self.request(typed::access_tokens(client.clone(), all.last().map(|it| it.accessor))).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// All JWT bindings, by role.
    pub async fn jwt_bindings(self) -> Result<BTreeMap<Name, BoundRole>, ApiError> {
        let mut all = BTreeMap::<Name, BoundRole>::new();
        loop {
            let page = self.request(typed::jwt_bindings(all.keys().next_back().cloned())).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }
}
