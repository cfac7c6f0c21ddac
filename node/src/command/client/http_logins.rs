//! `client add --http`, and the commands for access tokens and JWT bindings.

use crate::command::prelude::*;
use crate::command::streams;
use keyraft_core::domain::{
    AccessToken, Accessor, BoundRole, GrantScope, HttpLoginChange, IssuerKeys, JwtBinding, NewClient,
    TokenLife,
};
use keyraft_engine::access_tokens::jwt::check_binding;

/// A file with keys or CAs. It may have more white space than a binding keeps.
const KEY_FILE_MAX_BYTES: usize = 4 * limits::JWT_BINDING_MAX_BYTES;

#[derive(Debug, Subcommand)]
pub enum HttpLoginCommand {
    /// Print a new access token, with which a client uses the HTTP port
    Token {
        /// Name of the application
        name: Name,
        #[command(flatten)]
        life: LifeOptions,
    },
    /// List the valid access tokens, also those of logins
    ListTokens {
        /// Only those of this application
        name: Option<Name>,
    },
    /// Revoke one access token of a client, or all
    #[command(group = clap::ArgGroup::new("tokens").required(true))]
    RevokeToken {
        /// Name of the application
        name: Name,
        /// The token's accessor, from 'keyraft client list-tokens'
        #[arg(group = "tokens")]
        accessor: Option<Accessor>,
        /// Revoke all its tokens. Its certificate and its JWT bindings can get new ones
        #[arg(long, group = "tokens")]
        all: bool,
    },
    /// Let a workload log in as a client with a JWT, from Kubernetes or a CI system. The access tokens of an earlier
    /// binding of the role end
    BindJwt(Box<BindJwt>),
    /// Remove a JWT binding, and end its access tokens
    UnbindJwt {
        /// Name of the application
        name: Name,
        /// The role of the binding. By default the name of the application
        #[arg(long, value_name = "NAME")]
        role: Option<Name>,
    },
    /// List the JWT bindings
    ListBindings {
        /// Only those of this application
        name: Option<Name>,
    },
}

#[derive(Debug, Args)]
pub struct LifeOptions {
    /// How long a token lasts, unless it is renewed. By default 1h
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<u32>,
    /// How long it lasts with all renewals. By default 1d, or --ttl if that is longer
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    max_ttl: Option<u32>,
}

pub(crate) fn parse_ttl(text: &str) -> Result<u32, String> {
    values::seconds(1..=limits::ACCESS_TOKEN_LIFE_MAX_SECONDS.into())(text)
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub struct BindJwt {
    /// Name of the application
    name: Name,
    /// The role that a login names. By default the name of the application
    #[arg(long, value_name = "NAME")]
    role: Option<Name>,
    /// The JWT's claim 'iss'
    #[arg(long, value_name = "TEXT")]
    issuer: String,
    /// One of the values of its claim 'aud'
    #[arg(long, value_name = "TEXT")]
    audience: String,
    /// Its claim 'sub'. After at least three parts, this may end in ':*', as in 'repo:org/name:*'
    #[arg(long, value_name = "TEXT")]
    subject: String,
    /// A further claim (repeatable). A nested one is named by a JSON pointer, such as /kubernetes.io/namespace
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_claim)]
    claim: Vec<(String, String)>,
    /// File with the issuer's public keys: a JWKS, or PEM
    #[arg(long, value_name = "FILE", group = "source")]
    keys: Option<StreamPath>,
    /// HTTPS address of the issuer's JWKS, which each member fetches
    #[arg(long, value_name = "URL", group = "source")]
    jwks_url: Option<String>,
    /// HTTPS address of an OpenID Connect issuer, whose discovery document names the JWKS
    #[arg(long, value_name = "URL", group = "source")]
    discovery_url: Option<String>,
    /// File with the CA of that address. By default the members trust the CAs of their machines
    #[arg(long, value_name = "FILE", conflicts_with = "keys")]
    ca: Option<StreamPath>,
    #[command(flatten)]
    life: LifeOptions,
}

fn parse_claim(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.into(), value.into())).ok_or("expected NAME=VALUE")
}

impl BindJwt {
    fn binding(&self) -> Result<JwtBinding> {
        let read = |path: &Option<StreamPath>| -> Result<Option<String>> {
            let Some(path) = path else { return Ok(None) };
            let bytes = streams::read_or_advise(
                Some(path),
                KEY_FILE_MAX_BYTES,
                "give only the keys that are needed",
            )?;
            Ok(Some(keyraft_core::text::decode(&bytes).as_str().into()))
        };
        let invalid = |why: String| CommandError::usage(why, "see 'keyraft client bind-jwt --help'");
        let (jwks_url, discovery_url) = (self.jwks_url.clone(), self.discovery_url.clone());
        let binding = JwtBinding {
            issuer: self.issuer.clone(),
            audience: self.audience.clone(),
            subject: self.subject.clone(),
            claims: self.claim.iter().cloned().collect(),
            keys: IssuerKeys::of(read(&self.keys)?, jwks_url, discovery_url, read(&self.ca)?)
                .map_err(invalid)?,
            life: TokenLife::new(self.life.ttl, self.life.max_ttl),
        };
        if binding.claims.len() < self.claim.len() {
            return Err(invalid("a claim is named twice, and can have only one value".into()));
        }
        check_binding(&binding).map(|()| binding).map_err(invalid)
    }
}

impl Action for HttpLoginCommand {
    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        match self {
            Self::Token { name, life } => {
                let (text, token) = client.issue_token(name, TokenLife::new(life.ttl, life.max_ttl)).await?;
                Ok(CommandOutput::new(text.expose(), Token::new(&token))
                    .with(Secret { token: text.expose().into() }))
            }
            Self::ListTokens { name } => Ok(list_tokens(client.access_tokens(name.clone()).await?)),
            Self::RevokeToken { name, accessor, .. } => {
                client.change_http_login(name, HttpLoginChange::RevokeTokens(*accessor)).await?;
                Ok(CommandOutput::done(match accessor {
                    Some(accessor) => format!("the access token {accessor} of the client {name} was revoked"),
                    None => format!("all access tokens of the client {name} were revoked"),
                }))
            }
            Self::BindJwt(bind) => {
                let (name, role) = (&bind.name, bind.role.as_ref().unwrap_or(&bind.name));
                client
                    .change_http_login(name, HttpLoginChange::Bind(role.clone(), bind.binding()?.into()))
                    .await?;
                Ok(CommandOutput::done(format!(
                    "matching JWTs log in as the client {name} under the role {role}"
                )))
            }
            Self::UnbindJwt { name, role } => {
                let role = role.as_ref().unwrap_or(name);
                client.change_http_login(name, HttpLoginChange::Unbind(role.clone())).await?;
                Ok(CommandOutput::done(format!("the JWT binding {role} was removed, with its access tokens")))
            }
            Self::ListBindings { name } => {
                let mut rows = client.jwt_bindings().await?;
                rows.retain(|_, row| name.as_ref().is_none_or(|name| row.client == *name));
                Ok(list_bindings(&rows))
            }
        }
    }
}

/// `client add --http`.
pub(super) async fn add(client: Requests<'_>, name: &Name, new: NewClient) -> Result<CommandOutput> {
    let partition = new.partition.as_ref().unwrap_or(name).clone();
    let text = format!(
        "the client {name} was added as {} of the partition {partition}{}. Give it a token with 'keyraft client token \
         {name}', or let it log in by a JWT with 'keyraft client bind-jwt {name}'",
        new.role,
        GrantScope::clause(new.scope.as_ref())
    );
    client.change_http_login(name, HttpLoginChange::AddClient(new)).await?;
    Ok(CommandOutput::new(text, Added { client: name.clone(), partition }))
}

fn list_tokens(mut tokens: Vec<AccessToken>) -> CommandOutput {
    tokens.sort_by(|a, b| (&a.client, a.issued).cmp(&(&b.client, b.issued)));
    let tokens = Vec::from_iter(tokens.iter().map(Token::new));
    let row = |it: &Token| {
        [&it.accessor, &it.client, &it.expires, &it.latest_expiry, &it.origin].map(String::clone).to_vec()
    };
    let text = match tokens.is_empty() {
        true => "there is no valid access token: 'keyraft client token' issues one".into(),
        false => table(&["ACCESSOR", "CLIENT", "EXPIRES", "AT THE LATEST", "ORIGIN"], tokens.iter().map(row)),
    };
    CommandOutput::new(text, Tokens { tokens })
}

fn list_bindings(rows: &BTreeMap<Name, BoundRole>) -> CommandOutput {
    let line = |(role, row): (&Name, &BoundRole)| {
        let by = row.bound_by.as_ref().map_or("-".into(), |issuer| issuer.who.to_string());
        let state = if row.is_suspended { "suspended" } else { "" };
        vec![role.to_string(), row.client.to_string(), state.into(), by, row.binding.to_string()]
    };
    let text = match rows.is_empty() {
        true => "there is no JWT binding: 'keyraft client bind-jwt' makes one".into(),
        false => table(&["ROLE", "CLIENT", "STATE", "BOUND BY", "BINDING"], rows.iter().map(line)),
    };
    CommandOutput::new(
        text,
        Bindings { bindings: rows.iter().map(|(role, row)| Binding::new(role, row)).collect() },
    )
}

fields! {
    struct Added { client: Name, partition: Name }
    struct Secret { token: String }
    struct Tokens { tokens: Vec<Token> }
    struct Token(it: &AccessToken) {
        accessor: String = it.accessor.to_string(),
        client: String = it.client.to_string(),
        origin: String = it.origin.to_string(),
        issued: String = format_utc(it.issued),
        expires: String = format_utc(it.expires),
        latest_expiry: String = format_utc(it.latest_expiry()),
    }
    struct Bindings { bindings: Vec<Binding> }
    struct Binding(role: &Name, row: &BoundRole) {
        role: Name = role.clone(),
        client: Name = row.client.clone(),
        issuer: String = row.binding.issuer.clone(),
        audience: String = row.binding.audience.clone(),
        subject: String = row.binding.subject.clone(),
        claims: BTreeMap<String, String> = row.binding.claims.clone(),
        keys: String = row.binding.keys.to_string(),
        ttl_seconds: u32 = row.binding.life.seconds,
        max_ttl_seconds: u32 = row.binding.life.max_seconds,
        bound_by: Option<String> = row.bound_by.as_ref().map(|issuer| issuer.who.to_string()),
        suspended: bool = row.is_suspended,
    }
}
