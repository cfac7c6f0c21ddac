//! Groups with HTTP ports, and clients that send JSON to one member. The clients block.

use crate::commands::{run, run_json};
use crate::group::free_port;
use crate::replication::replication;
use crate::{Group, STEP_LIMIT, TokenKind};
use keyraft_launcher::http::{Connection, client_config, format_request_with};
use keyraft_node::exit::Exit;
use serde_json::Value;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;

/// A group whose members all have an HTTP port. It has all methods of a [`Group`].
pub struct HttpGroup {
    /// The members.
    pub group: Group,
    /// The port of each member, at 127.0.0.1.
    pub ports: Vec<u16>,
}

impl Deref for HttpGroup {
    type Target = Group;

    fn deref(&self) -> &Group {
        &self.group
    }
}

impl DerefMut for HttpGroup {
    fn deref_mut(&mut self) -> &mut Group {
        &mut self.group
    }
}

impl HttpGroup {
    /// A running group with the first member as its primary.
    pub async fn form(kinds: &[TokenKind]) -> Self {
        Self::form_with(kinds, "").await
    }

    /// The same with further lines for the section `member` of all members.
    pub async fn form_with(kinds: &[TokenKind], settings: &str) -> Self {
        let mut group = Group::prepare(kinds);
        let ports = Vec::from_iter(kinds.iter().map(|_| free_port()));
        for (member, port) in group.members.iter().zip(&ports) {
            member.edit_config("[token]", &format!("http = '127.0.0.1:{port}'\n{settings}\n[token]"));
        }
        group.start_prepared(replication(), false).await;
        let http = Self { group, ports };
        let authority = run(&http, 0, "client authority --http", Exit::Done).await;
        std::fs::write(http.authority(), authority).expect("writes the CA");
        http
    }

    /// The PEM file with the CA of the ports, for `VAULT_CACERT`.
    pub fn authority(&self) -> PathBuf {
        self.path("port-ca.pem")
    }

    /// The address of a member, for `VAULT_ADDR`.
    pub fn url(&self, index: usize) -> String {
        format!("https://127.0.0.1:{}", self.ports[index])
    }

    /// Adds an officer of a new partition with the same name, and returns a token. Its certificate is in the folder of
    /// that name.
    pub async fn add_client(&self, name: &str) -> String {
        self.add_client_with(name, "--kmip").await
    }

    /// The same with these options of `client add`, such as `--kmip --partition shop --role user`.
    pub async fn add_client_with(&self, name: &str, options: &str) -> String {
        run_json(self, format!("client add {name} --out {name} {options}").trim()).await;
        self.token(name).await
    }

    /// A new token that all running members know. `arguments` are those of `client token`.
    pub async fn token(&self, arguments: &str) -> String {
        let printed = run_json(self, &format!("client token {arguments}")).await;
        self.wait_applied().await;
        printed["token"].as_str().expect("prints a token").into()
    }

    /// A client of one member. With an empty token, it sends none.
    pub fn client(&self, index: usize, token: &str) -> HttpClient {
        HttpClient::new(self.ports[index], self.authority(), token)
    }
}

/// A client of a member or of OpenBao. It connects at its first request, and keeps the connection. Paths are below
/// `/v1/`, and are sent as they are.
pub struct HttpClient {
    port: u16,
    authority: PathBuf,
    /// The folder with its `certificate.pem` and `key.pem`.
    folder: Option<PathBuf>,
    /// The token of the next requests. An empty one is not sent.
    pub token: String,
    connection: Option<Connection>,
}

/// A response.
#[derive(Clone, Debug)]
pub struct Reply {
    /// Its status code.
    pub status: u16,
    /// Its header lines, in lower case.
    pub headers: String,
    /// Its body.
    pub text: String,
    /// Its body, or null if that is not JSON.
    pub json: Value,
}

impl HttpClient {
    /// A client of this port at 127.0.0.1, which trusts the certificates in a PEM file.
    pub fn new(port: u16, authority: PathBuf, token: &str) -> Self {
        Self { port, authority, folder: None, token: token.into(), connection: None }
    }

    /// Presents the certificate in a folder that `client add` has written.
    #[must_use]
    pub fn with_certificate(self, folder: PathBuf) -> Self {
        Self { folder: Some(folder), connection: None, ..self }
    }

    /// Sends GET.
    pub fn get(&mut self, path: &str) -> Reply {
        self.send("GET", path, &[], "")
    }

    /// Sends LIST.
    pub fn list(&mut self, path: &str) -> Reply {
        self.send("LIST", path, &[], "")
    }

    /// Sends DELETE.
    pub fn delete(&mut self, path: &str) -> Reply {
        self.send("DELETE", path, &[], "")
    }

    /// Sends POST.
    pub fn post(&mut self, path: &str, body: Value) -> Reply {
        self.send("POST", path, &[], &body.to_string())
    }

    /// Sends any request, with further headers. The server must answer.
    pub fn send(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Reply {
        self.try_send(method, path, headers, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// The same for a server that may be down. After an error, the next request connects again.
    pub fn try_send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Reply, String> {
        let mut headers = headers.to_vec();
        headers.extend((!self.token.is_empty()).then_some(("X-Vault-Token", self.token.as_str())));
        let request = format_request_with(method, path, &headers, body);
        let mut connection = self.connection.take().map_or_else(|| self.connect(), Ok)?;
        let (status, text) = connection.send(&request).map_err(|error| error.to_string())?;
        let (text, json) = (text.to_string(), serde_json::from_str(text).unwrap_or_default());
        let headers = connection.headers().to_lowercase();
        self.connection = (!headers.contains("connection: close")).then_some(connection);
        Ok(Reply { status, headers, text, json })
    }

    /// A further connection, for bytes that are no proper request.
    pub fn connect(&self) -> Result<Connection, String> {
        let own = self.folder.as_ref().map(|folder| (folder.join("certificate.pem"), folder.join("key.pem")));
        let own = own.as_ref().map(|(certificate, key)| (certificate.as_path(), key.as_path()));
        client_config(&self.authority, own)
            .and_then(|tls| Connection::open(tls.into(), self.port, STEP_LIMIT))
            .map_err(|error| error.to_string())
    }
}

impl Reply {
    /// Checks the status, and returns the body.
    #[track_caller]
    pub fn expect(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.text);
        self.json
    }

    /// The field `data` of a response with the status 200.
    #[track_caller]
    pub fn data(self) -> Value {
        self.expect(200)["data"].clone()
    }

    /// Checks the status, and that the body has this text.
    #[track_caller]
    pub fn assert_error(&self, status: u16, part: &str) {
        assert!(self.status == status && self.text.contains(part), "{} {}", self.status, self.text);
    }
}
