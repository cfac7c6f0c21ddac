//! `auth/`: logins, and what the holder of a token can do with it. The member decides about all of them.
//!
//! A token names a client, and is valid in all partitions of that client. A namespace that is none of them is refused
//! here too, so that no caller concludes from an answer that it has logged in there.

use crate::connection::Request;
use crate::failure::{Failure, Result};
use crate::member::{Client, Member};
use crate::reply::Reply;
use crate::route::{self, Verb};
use crate::session::Sessions;
use keyraft_core::domain::{AccessToken, LoginProof, TokenOrigin, ValidToken};
use keyraft_core::time_format::format_utc;
use keyraft_protocol::{ApiError, FailureKind};
use serde_json::{Value, json};

/// Grants take the place of policies, but clients expect a token to have one.
const POLICIES: [&str; 1] = ["default"];

pub(crate) async fn answer(
    member: &dyn Member,
    sessions: &Sessions,
    request: &mut Request<'_>,
) -> Result<Reply> {
    let caller = Caller { member, sessions, namespace: request.namespace };
    match (request.path, request.verb) {
        // A Kubernetes service account token is a JWT, and is checked without a call to its cluster.
        (["jwt" | "kubernetes", "login"], Verb::Write) => {
            let (Some(role), Some(jwt)) = (request.fields.text("role")?, request.fields.text("jwt")?) else {
                return Err(Failure::bad_request("a login needs the fields role and jwt"));
            };
            caller.log_in(LoginProof::Jwt { role: &role, jwt: &jwt }, None).await
        }
        (["cert", "login"], Verb::Write) => {
            let name = request.fields.text("name")?.filter(|name| !name.is_empty());
            caller.log_in(LoginProof::Certificate, name.as_deref()).await
        }
        (["token", "lookup-self"], Verb::Read | Verb::Write) => {
            let token = caller.admit(route::token(request.headers)?).await?;
            Ok(Reply::data(&description(token, &member.look_up(token).await?)))
        }
        (["token", "renew-self"], Verb::Write) => {
            let token = caller.admit(route::token(request.headers)?).await?;
            let increment = request.fields.duration("increment")?.map(|time| time.as_secs());
            Ok(Reply::envelope(&(), &auth(token, &member.renew(token, increment).await?)))
        }
        (["token", "revoke-self"], Verb::Write) => {
            member.revoke(caller.admit(route::token(request.headers)?).await?).await?;
            Ok(Reply::empty())
        }
        (
            ["jwt" | "kubernetes" | "cert", "login"]
            | ["token", "lookup-self" | "renew-self" | "revoke-self"],
            _,
        ) => Err(Failure::wrong_method()),
        _ => Err(Failure::unsupported(
            "this path under auth/",
            "keyraft has the logins jwt, kubernetes and cert, and lookup-self, renew-self and revoke-self. An operator \
             manages tokens and roles with 'keyraft client'",
        )),
    }
}

struct Caller<'a> {
    member: &'a dyn Member,
    sessions: &'a Sessions,
    namespace: Option<&'a str>,
}

impl Caller<'_> {
    /// Without a namespace, the client needs no partition.
    async fn check_namespace(&self, client: Client) -> Result<()> {
        if self.namespace.is_some() {
            self.sessions.open(client, self.namespace, self.member.change_marker()).await?;
        }
        Ok(())
    }

    /// Returns the token if it is valid in the namespace.
    async fn admit<'t>(&self, token: Option<&'t str>) -> Result<&'t str> {
        self.check_namespace(self.member.authenticate(token).await?).await?;
        token.ok_or_else(|| Failure::denied("the request has no access token"))
    }

    /// `name` is the client that the caller means to be.
    async fn log_in(&self, proof: LoginProof<'_>, name: Option<&str>) -> Result<Reply> {
        let refusal = |error: ApiError| match error.kind {
            FailureKind::Forbidden if !error.is_unconfirmed() => Failure::bad_request(error),
            _ => error.into(),
        };
        let (client, issuing) = self.member.log_in(proof).await.map_err(refusal)?;
        let own = client.name.to_string();
        if name.is_some_and(|name| name != own) {
            let text =
                format!("the certificate is that of the client '{own}': give this as the name, or none");
            return Err(Failure::bad_request(text));
        }
        self.check_namespace(client).await?;
        let (text, valid) = issuing.await.map_err(refusal)?;
        Ok(Reply::envelope(&(), &auth(text.expose(), &valid)))
    }
}

/// The field `auth` of an answer.
fn auth(text: &str, valid @ ValidToken { token, .. }: &ValidToken) -> Value {
    json!({
        "client_token": text, "accessor": token.accessor.to_string(), "policies": POLICIES, "token_policies": POLICIES,
        "metadata": metadata(token), "lease_duration": valid.seconds_left(), "renewable": true, "entity_id": "",
        "token_type": "service", "orphan": true, "mfa_requirement": null, "num_uses": 0,
    })
}

fn description(text: &str, valid @ ValidToken { token, .. }: &ValidToken) -> Value {
    let path = match token.origin {
        TokenOrigin::Operator(_) => "auth/token/create",
        TokenOrigin::Certificate(_) => "auth/cert/login",
        TokenOrigin::Jwt { .. } => "auth/jwt/login",
    };
    json!({
        "id": text, "accessor": token.accessor.to_string(), "policies": POLICIES, "meta": metadata(token),
        "display_name": token.client.to_string(), "path": path, "creation_time": token.issued.0 / 1000,
        "issue_time": format_utc(token.issued), "expire_time": format_utc(token.expires), "ttl": valid.seconds_left(),
        "creation_ttl": token.life.seconds, "explicit_max_ttl": token.life.max_seconds, "renewable": true,
        "entity_id": "", "type": "service", "orphan": true, "num_uses": 0,
    })
}

fn metadata(token: &AccessToken) -> Value {
    let client = token.client.to_string();
    match &token.origin {
        TokenOrigin::Operator(_) => json!({ "client": client }),
        TokenOrigin::Certificate(_) => json!({ "client": client, "cert_name": client }),
        TokenOrigin::Jwt { role, .. } => json!({ "client": client, "role": role.to_string() }),
    }
}
