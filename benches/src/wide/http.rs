//! The HTTP port. Its keys are key rings, and its values are KV secrets.

use super::Setup;
use super::call::{Answer, Call, ISSUER, Interface, KeyKind, Lacking, PORT_CLIENT, ROTATED};
use crate::Fallible;
use crate::members::STEP_LIMIT;
use keyraft_launcher::http::{Connection, client_config, format_request};
use keyraft_node::encoding::Encoding;
use rustls::ClientConfig;
use serde_json::{Value, json};
use std::sync::Arc;

pub struct Http {
    by_certificate: Login,
    by_jwt: Login,
    session: Session,
}

/// A way to log in.
struct Login {
    tls: Arc<ClientConfig>,
    port: u16,
    path: &'static str,
    body: String,
}

struct Session {
    connection: Connection,
    token: String,
}

/// The TLS settings of the client of both ports.
pub fn port_client(setup: &Setup) -> Fallible<Arc<ClientConfig>> {
    let [authority, certificate, key] =
        ["authority.pem", "certificate.pem", "key.pem"].map(|name| setup.port_client.join(name));
    Ok(client_config(&authority, Some((&certificate, &key)))?.into())
}

fn base64(bytes: &[u8]) -> Fallible<String> {
    Ok(String::from_utf8(Encoding::Base64.encode(bytes))?)
}

fn text(value: &Value) -> Fallible<Answer> {
    Ok(Answer::Bytes(value.as_str().ok_or("the answer lacks its result")?.into()))
}

pub fn decoded(value: &Value) -> Fallible<Answer> {
    Ok(Answer::Bytes(Encoding::Base64.decode(&text(value)?.bytes()?, "the result")?))
}

fn ring_type(kind: KeyKind) -> Fallible<Value> {
    Ok(match kind {
        KeyKind::P256 => json!({"type": "ecdsa-p256"}),
        KeyKind::Rsa => json!({"type": "rsa-2048"}),
        KeyKind::Ed25519 => json!({"type": "ed25519"}),
        KeyKind::Hmac => json!({"type": "hmac", "key_size": 32}),
        KeyKind::Aes => json!({"type": "aes256-gcm96"}),
        KeyKind::MlDsa | KeyKind::MlKem => return Err(Lacking.into()),
    })
}

impl Http {
    pub fn open(setup: &Setup) -> Fallible<Self> {
        let port = setup.http_port;
        let by_certificate =
            Login { tls: port_client(setup)?, port, path: "auth/cert/login", body: "{}".into() };
        let by_jwt = Login {
            tls: client_config(&setup.port_client.join("authority.pem"), None)?.into(),
            port,
            path: "auth/jwt/login",
            body: json!({"role": PORT_CLIENT, "jwt": ISSUER.jwt("job")}).to_string(),
        };
        let mut http = Self { session: Session::open(&by_certificate)?, by_certificate, by_jwt };
        for kind in KeyKind::ALL.into_iter().filter(|kind| ring_type(*kind).is_ok()) {
            http.call(Call::Create(kind, kind.label()))?;
        }
        Ok(http)
    }

    fn use_secrets(&mut self, call: Call<'_>) -> Fallible<Answer> {
        let session = &mut self.session;
        match call {
            Call::Put(name, content) => session
                .post(&format!("secret/data/{name}"), &json!({"data": {"text": content}}))
                .map(|_| Answer::Done),
            Call::Get(name) => session.read_secret(name),
            Call::GetFirst(name) => session.read_secret(&format!("{name}?version=1")),
            Call::DeleteValue(name) => {
                session.send("DELETE", &format!("secret/metadata/{name}"), "").map(|_| Answer::Done)
            }
            Call::ListValues(prefix) => session.count(&format!("secret/metadata/{prefix}")),
            _ => Err(Lacking.into()),
        }
    }
}

impl Session {
    fn open(Login { tls, port, path, body }: &Login) -> Fallible<Self> {
        let connection = Connection::open(tls.clone(), *port, STEP_LIMIT)?;
        let mut session = Self { connection, token: String::new() };
        let login = session.send("POST", path, body)?;
        session.token = login["auth"]["client_token"].as_str().ok_or("the login has no token")?.into();
        Ok(session)
    }

    /// Null if there is no result, no such key, or nothing to list.
    fn send(&mut self, method: &str, path: &str, body: &str) -> Fallible<Value> {
        match self.connection.send(&format_request(method, path, &self.token, body))? {
            (200, body) => Ok(serde_json::from_str(body)?),
            (204, _) => Ok(Value::Null),
            (404, _) if matches!(method, "GET" | "LIST") => Ok(Value::Null),
            (status, body) => Err(format!("{path} was answered with status {status}: {body}").into()),
        }
    }

    /// Returns the `data` of the answer.
    fn post(&mut self, path: &str, body: &Value) -> Fallible<Value> {
        Ok(self.send("POST", path, &body.to_string())?.get_mut("data").map(Value::take).unwrap_or_default())
    }

    fn read_secret(&mut self, path: &str) -> Fallible<Answer> {
        text(&self.send("GET", &format!("secret/data/{path}"), "")?["data"]["data"]["text"])
    }

    fn count(&mut self, path: &str) -> Fallible<Answer> {
        Ok(Answer::Number(self.send("LIST", path, "")?["data"]["keys"].as_array().map_or(0, Vec::len)))
    }
}

/// The route that signs with a key, and the field of its result.
fn signing(kind: KeyKind) -> Fallible<(&'static str, &'static str)> {
    ring_type(kind).map(|_| if kind.is_pair() { ("sign", "signature") } else { ("hmac", "hmac") })
}

impl Interface for Http {
    fn call(&mut self, call: Call<'_>) -> Fallible<Answer> {
        let (aes, session) = (KeyKind::Aes.label(), &mut self.session);
        match call {
            Call::Random(bytes) => {
                decoded(&session.post("transit/random", &json!({"bytes": bytes}))?["random_bytes"])
            }
            Call::Sign(kind, data) => {
                let (route, field) = signing(kind)?;
                text(
                    &session.post(
                        &format!("transit/{route}/{}", kind.label()),
                        &json!({"input": base64(data)?}),
                    )?[field],
                )
            }
            Call::Verify(kind, data, signature) => {
                let mut body = json!({"input": base64(data)?});
                body[signing(kind)?.1] = str::from_utf8(signature)?.into();
                let valid =
                    session.post(&format!("transit/verify/{}", kind.label()), &body)?["valid"].as_bool();
                Ok(Answer::Number(valid.ok_or("the answer lacks its result")?.into()))
            }
            Call::Encrypt(data) | Call::RingEncrypt(data) => text(
                &session.post(&format!("transit/encrypt/{aes}"), &json!({"plaintext": base64(data)?}))?["ciphertext"],
            ),
            Call::Decrypt(data) | Call::RingDecrypt(data) => {
                let body = json!({"ciphertext": str::from_utf8(data)?});
                decoded(&session.post(&format!("transit/decrypt/{aes}"), &body)?["plaintext"])
            }
            Call::Rewrap(data) => {
                let body = json!({"ciphertext": str::from_utf8(data)?});
                text(&session.post(&format!("transit/rewrap/{aes}"), &body)?["ciphertext"])
            }
            Call::DataKey => {
                let key = session.post(&format!("transit/datakey/plaintext/{aes}"), &json!({}))?;
                Ok(Answer::Bytes(
                    [decoded(&key["plaintext"])?.bytes()?, text(&key["ciphertext"])?.bytes()?].concat(),
                ))
            }
            Call::RingSign(data) => self.call(Call::Sign(KeyKind::P256, data)),
            Call::RingVerify(data, signature) => self.call(Call::Verify(KeyKind::P256, data, signature)),
            Call::Hash(data) => {
                let body = json!({"input": base64(data)?, "format": "base64"});
                decoded(&session.post("transit/hash", &body)?["sum"])
            }
            Call::Create(kind, name) => {
                session.post(&format!("transit/keys/{name}"), &ring_type(kind)?).map(|_| Answer::Done)
            }
            Call::Find(_, name) => {
                let found = session.send("GET", &format!("transit/keys/{name}"), "")?;
                Ok(Answer::Number((found["data"]["name"] == name).into()))
            }
            Call::List => session.count("transit/keys"),
            Call::Delete(name) => {
                session.post(&format!("transit/keys/{name}/config"), &json!({"deletion_allowed": true}))?;
                session.send("DELETE", &format!("transit/keys/{name}"), "").map(|_| Answer::Done)
            }
            Call::Rotate => {
                let version =
                    session.post(&format!("transit/keys/{ROTATED}/rotate"), &json!({}))?["latest_version"]
                        .as_u64();
                Ok(Answer::Number(version.ok_or("the answer has no version")?.try_into()?))
            }
            Call::LogIn | Call::LogInWithJwt => {
                let login = if matches!(call, Call::LogIn) { &self.by_certificate } else { &self.by_jwt };
                self.session = Session::open(login)?;
                Ok(Answer::Done)
            }
            _ => self.use_secrets(call),
        }
    }
}
