//! A caller of the transit and KV routes. It is the same for OpenBao and for keyraft.

use super::target::{Routing, Target};
use crate::Fallible;
use crate::application::{Algorithm, Call, Operation};
use keyraft_core::clock::Clock;
use keyraft_core::limits::{HEDGE_DELAY_MIN, MEMBER_DEAD};
use keyraft_launcher::http::{Connection, client_config, format_request};
use keyraft_node::encoding::Encoding;
use rustls::ClientConfig;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const P256: &str = r#"{"type":"ecdsa-p256"}"#;
/// The keys that the callers use, each with the body of the request that creates it.
const KEYS: [(&str, &str); 3] =
    [("ec", P256), ("hmac", r#"{"type":"hmac","key_size":32}"#), ("aes", r#"{"type":"aes256-gcm96"}"#)];
/// The secret that all callers read.
const SHARED_SECRET: &str = "secret/data/shared";
/// The `data` of all secrets.
const CONTENT: &str = r#"{"password":"0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}"#;
/// The time limit of a call with all its attempts.
pub const CALL_LIMIT: Duration = Duration::from_secs(60);
/// The wait after every server has failed, so that the retries leave the processors to the election.
const BACKOFF: Duration = Duration::from_millis(5);

impl Target {
    /// Creates the keys and the secret that the callers use.
    pub fn fill(&self) -> Fallible<()> {
        for (name, body) in KEYS {
            self.request("POST", &format!("transit/keys/{name}"), body)?;
        }
        self.request("POST", SHARED_SECRET, &secret_body()).map(drop)
    }

    /// Sends a request that is not measured to the active server.
    pub fn request(&self, method: &str, path: &str, body: &str) -> Fallible<Value> {
        let tls = client_config(&self.authority, None)?;
        let mut connection = Connection::open(tls.into(), self.ports[self.active], CALL_LIMIT)?;
        match connection.send(&format_request(method, path, &self.token, body))? {
            (200, body) => Ok(serde_json::from_str(body)?),
            (204, _) => Ok(Value::Null),
            (status, body) => Err(format!("{path} was answered with status {status}: {body}").into()),
        }
    }

    /// Connects one thread. Returns a function that makes one call, and checks its answer.
    pub fn prepare(
        &self,
        call: Call,
        thread: usize,
        new_key_name: fn() -> String,
    ) -> Fallible<impl FnMut() -> Fallible<()>> {
        let offset = if self.routing == Routing::Active { 0 } else { 1 + thread };
        let tls = Arc::new(client_config(&self.authority, None)?);
        let timeout = match (self.routing == Routing::Failover, &call) {
            (true, Call::Create) => MEMBER_DEAD,
            (true, _) => HEDGE_DELAY_MIN,
            (false, _) => CALL_LIMIT,
        };
        let mut client = Client {
            target: self,
            tls,
            timeout,
            connections: Default::default(),
            server: (self.active + offset) % 3,
        };
        for server in 0..3 {
            if server == client.server || self.routing == Routing::Failover {
                client.connections[server] = Some(client.connect(server)?);
            }
        }
        let format = |method, path: &str, body: &str| format_request(method, path, &self.token, body);
        let own_secret = format!("secret/data/caller-{thread}");
        let (mut request, mut expected, mut version) = (String::new(), String::new(), 0);
        match call {
            Call::Use(operation) => (request, expected) = self.prepare_use(operation)?,
            Call::Create => expected = "BEGIN PUBLIC KEY".into(),
            Call::Read => (request, expected) = (format("GET", SHARED_SECRET, ""), CONTENT.into()),
            Call::Write => {
                request = format("POST", &own_secret, &secret_body());
                let written = self.request("POST", &own_secret, &secret_body())?;
                version = written["data"]["version"].as_u64().ok_or("a write has returned no version")?;
            }
        }
        Ok(move || {
            if let Call::Create = call {
                request = format("POST", &format!("transit/keys/{}", new_key_name()), P256);
            } else if let Call::Write = call {
                version += 1;
                expected = format!(r#""version":{version}"#);
            }
            client.call(&request, &expected)
        })
    }

    /// The request, and a text that its answer must contain. One answer is also verified or decrypted.
    fn prepare_use(&self, operation: Operation) -> Fallible<(String, String)> {
        let data = String::from_utf8(Encoding::Base64.encode(&vec![7; operation.bytes]))?;
        let (route, key, mut body, field) = match operation.algorithm {
            Algorithm::Ecdsa => ("sign", "ec", json!({"input": data, "prehashed": true}), "signature"),
            Algorithm::Hmac => ("hmac", "hmac", json!({"input": data}), "hmac"),
            Algorithm::Gcm if !operation.decrypts => {
                ("encrypt", "aes", json!({"plaintext": data}), "ciphertext")
            }
            _ => return Err("this operation is not compared with OpenBao".into()),
        };
        let (path, text) = (format!("transit/{route}/{key}"), body.to_string());
        let answer = self.request("POST", &path, &text)?;
        body[field] = answer["data"][field].clone();
        let (inverse, result, right) = match operation.algorithm {
            Algorithm::Gcm => ("decrypt", "plaintext", json!(data)),
            _ => ("verify", "valid", json!(true)),
        };
        if self.request("POST", &format!("transit/{inverse}/{key}"), &body.to_string())?["data"][result]
            != right
        {
            return Err(format!("the answer to {path} does not {inverse}").into());
        }
        Ok((format_request("POST", &path, &self.token, &text), format!(r#""{field}":"vault:v1:"#)))
    }
}

fn secret_body() -> String {
    format!(r#"{{"data":{CONTENT}}}"#)
}

/// The connections of one thread.
struct Client<'a> {
    target: &'a Target,
    tls: Arc<ClientConfig>,
    timeout: Duration,
    connections: [Option<Connection>; 3],
    /// The index of the server that gets the next attempt.
    server: usize,
}

impl Client<'_> {
    fn call(&mut self, request: &str, expected: &str) -> Fallible<()> {
        let (begin, first) = (Clock.now(), self.server);
        while let Err(error) = self.attempt(request, expected) {
            if self.target.routing != Routing::Failover || Clock.now() - begin > CALL_LIMIT {
                return Err(format!("port {}: {error}", self.target.ports[self.server]).into());
            }
            self.server = (self.server + 1) % 3;
            if self.server == first {
                std::thread::sleep(BACKOFF);
            }
        }
        Ok(())
    }

    fn attempt(&mut self, request: &str, expected: &str) -> Fallible<()> {
        let mut connection =
            self.connections[self.server].take().map_or_else(|| self.connect(self.server), Ok)?;
        let result = match connection.send(request)? {
            (200, body) if body.contains(expected) => Ok(()),
            (status, body) => Err(format!("unexpected answer with status {status}: {body}").into()),
        };
        self.connections[self.server] = Some(connection);
        result
    }

    fn connect(&self, server: usize) -> Fallible<Connection> {
        Connection::open(self.tls.clone(), self.target.ports[server], self.timeout)
    }
}
