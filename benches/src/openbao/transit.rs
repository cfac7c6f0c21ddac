//! A caller of OpenBao's transit engine.

use super::target::{Routing, Target};
use crate::Fallible;
use crate::application::{Algorithm, Call, Operation};
use keyraft_core::clock::Clock;
use keyraft_core::limits::{HEDGE_DELAY_MIN, MEMBER_DEAD};
use keyraft_launcher::http::{Connection, format_request};
use keyraft_node::encoding::Encoding;
use rustls::ClientConfig;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const P256: &str = r#"{"type":"ecdsa-p256"}"#;
/// The keys that the callers use, each with the body of the request that creates it.
pub const KEYS: [(&str, &str); 3] =
    [("ec", P256), ("hmac", r#"{"type":"hmac","key_size":32}"#), ("aes", r#"{"type":"aes256-gcm96"}"#)];
/// The time limit of a call with all its attempts.
pub const CALL_LIMIT: Duration = Duration::from_secs(60);
/// The wait after every server has failed, so that the retries leave the processors to the election.
const BACKOFF: Duration = Duration::from_millis(5);

impl Target {
    /// Connects one thread. Returns a function that makes one call, and checks its answer.
    pub fn prepare(
        &self,
        call: Call,
        thread: usize,
        new_key_name: fn() -> String,
    ) -> Fallible<impl FnMut() -> Fallible<()>> {
        let offset = if self.routing == Routing::Active { 0 } else { 1 + thread };
        let tls = Arc::new(self.tls.client_config()?);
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
        let prepared = if let Call::Use(operation) = call { Some(self.format_use(operation)?) } else { None };
        Ok(move || match &prepared {
            Some((request, expected)) => client.call(request, expected),
            None => {
                let path = format!("transit/keys/{}", new_key_name());
                client.call(&format_request("POST", &path, &self.token, P256), "BEGIN PUBLIC KEY")
            }
        })
    }

    /// The request, and a text that its answer must contain.
    fn format_use(&self, operation: Operation) -> Fallible<(String, String)> {
        let data = String::from_utf8(Encoding::Base64.encode(&vec![7; operation.bytes]))?;
        let (path, body, field) = match operation.algorithm {
            Algorithm::Ecdsa => ("transit/sign/ec", json!({"input": data, "prehashed": true}), "signature"),
            Algorithm::Hmac => ("transit/hmac/hmac", json!({"input": data}), "hmac"),
            Algorithm::Gcm if !operation.decrypts => {
                ("transit/encrypt/aes", json!({"plaintext": data}), "ciphertext")
            }
            _ => return Err("this operation is not compared with OpenBao".into()),
        };
        Ok((format_request("POST", path, &self.token, &body.to_string()), format!(r#""{field}":"vault:v1:"#)))
    }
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
                return Err(format!("OpenBao: {error}").into());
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
