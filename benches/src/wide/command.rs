//! The command line. Each call is a process of its own, at the follower's socket.

use super::call::{Answer, Call, Interface, KeyKind, Lacking, ROTATED, VALUE_LIFE};
use super::http::decoded;
use crate::members::Process;
use crate::{Fallible, programs};
use keyraft_node::encoding::Encoding;
use keyraft_node::exit::Exit;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Output, Stdio};

pub struct CommandLine {
    /// The member's directory, in which the commands run.
    pub home: PathBuf,
    watch: Option<(Process, BufReader<ChildStdout>)>,
}

impl CommandLine {
    pub fn new(home: &Path) -> Self {
        Self { home: home.into(), watch: None }
    }

    /// Spaces separate the arguments.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(programs::keyraft());
        keyraft_launcher::select_member(&mut command, &self.home);
        command.args(line.split(' ')).current_dir(&self.home);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command that ends with success, or with one other code.
    fn run_or(&self, line: &str, input: &[u8], other: Exit) -> Fallible<Output> {
        let mut child = self.command(line).spawn()?;
        // All commands read their whole input before they write. One that fails earlier says why.
        let _ = child.stdin.take().ok_or("has no input")?.write_all(input);
        let output = child.wait_with_output()?;
        if output.status.success() || output.status.code() == Some(other.code().into()) {
            return Ok(output);
        }
        Err(format!("'keyraft {line}' has failed: {}", String::from_utf8_lossy(&output.stderr)).into())
    }

    /// Returns the output of a command that succeeds.
    pub fn run(&self, line: &str, input: &[u8]) -> Fallible<Vec<u8>> {
        Ok(self.run_or(line, input, Exit::Done)?.stdout)
    }

    fn json(&self, line: &str, other: Exit) -> Fallible<Value> {
        Ok(serde_json::from_slice(&self.run_or(&format!("--json {line}"), b"", other)?.stdout)?)
    }

    fn count(&self, line: &str, field: &str) -> Fallible<Answer> {
        let output = self.json(line, Exit::Degraded)?;
        Ok(Answer::Number(output[field].as_array().ok_or(format!("the output has no {field}"))?.len()))
    }

    /// `key` is the command with the name of a key or a key ring.
    fn verify(&self, key: &str, data: &[u8], signature: &[u8]) -> Fallible<Answer> {
        std::fs::write(self.home.join("signature"), signature)?;
        let output = self.run_or(&format!("{key} --signature signature"), data, Exit::BadSignature)?;
        Ok(Answer::Number(output.status.success().into()))
    }

    fn put_watched(&mut self, content: &str) -> Fallible<Vec<u8>> {
        if self.watch.is_none() {
            let mut process = Process(self.command("value watch --name watched --with-data").spawn()?);
            // Its note says that it has begun.
            process.0.stderr.as_mut().ok_or("has no errors")?.read_exact(&mut [0])?;
            let changes = BufReader::new(process.0.stdout.take().ok_or("has no output")?);
            self.watch = Some((process, changes));
        }
        self.run("value put watched", content.as_bytes())?;
        let mut line = String::new();
        self.watch.as_mut().ok_or("has no watch")?.1.read_line(&mut line)?;
        Ok(Encoding::Base64
            .decode(line.split_whitespace().last().unwrap_or_default().as_bytes(), "the change")?)
    }
}

/// The input of `value txn` and `value import`.
pub fn puts(names: &[String], content: &str) -> Vec<u8> {
    let puts = Vec::from_iter(names.iter().map(|name| json!({"name": name, "text": content})));
    json!({"put": puts}).to_string().into_bytes()
}

impl Interface for CommandLine {
    fn call(&mut self, call: Call<'_>) -> Fallible<Answer> {
        let (aes, nothing) = (KeyKind::Aes.label(), &b""[..]);
        let (p256, kem) = (KeyKind::P256.label(), KeyKind::MlKem.label());
        let (line, input) = match call {
            Call::Sign(kind, data) => (format!("key sign {}", kind.label()), data),
            Call::Verify(kind, data, signature) => {
                return self.verify(&format!("key verify {}", kind.label()), data, signature);
            }
            Call::RingSign(data) => (format!("key-ring sign {p256} --text"), data),
            Call::RingVerify(data, signature) => {
                return self.verify(&format!("key-ring verify {p256}"), data, signature);
            }
            Call::Encapsulate => {
                let output = self.json(&format!("key encapsulate {kem}"), Exit::Done)?;
                let both = [decoded(&output["secret"])?.bytes()?, decoded(&output["ciphertext"])?.bytes()?];
                return Ok(Answer::Bytes(both.concat()));
            }
            Call::Decapsulate(data) => (format!("key decapsulate {kem}"), data),
            Call::Encrypt(data) => (format!("key encrypt {aes}"), data),
            Call::Decrypt(data) => (format!("key decrypt {aes}"), data),
            Call::RingEncrypt(data) => (format!("key-ring encrypt {aes}"), data),
            Call::RingDecrypt(data) => (format!("key-ring decrypt {aes}"), data),
            Call::Rewrap(data) => (format!("key-ring rewrap {aes}"), data),
            Call::Create(kind, label) => (format!("key create {} --label {label}", kind.key_type()), nothing),
            Call::Import(label, value) => (format!("key import aes:256 --label {label}"), value),
            Call::Find(_, label) => {
                let shown = self.run_or(&format!("key show {label}"), nothing, Exit::NotFound)?;
                return Ok(Answer::Number(shown.status.success().into()));
            }
            Call::List => return self.count("key list --limit 100000", "objects"),
            Call::Delete(label) => (format!("key delete {label}"), nothing),
            Call::Rotate => return self.count(&format!("key-ring rotate {ROTATED}"), "versions"),
            Call::Put(name, content) => (format!("value put {name}"), content.as_bytes()),
            Call::Get(name) => (format!("value get {name}"), nothing),
            Call::PutExpiring(name, content) => {
                (format!("value put {name} --expires {}s", VALUE_LIFE.as_secs()), content.as_bytes())
            }
            Call::GetFirst(name) => (format!("value get {name} --version 1"), nothing),
            Call::DeleteValue(name) => (format!("value delete {name}"), nothing),
            Call::ListValues(prefix) => return self.count(&format!("value list {prefix}"), "values"),
            Call::Transact(names, content) => {
                return self.run("value txn -", &puts(names, content)).map(Answer::Bytes);
            }
            Call::PutWatched(content) => return self.put_watched(content).map(Answer::Bytes),
            Call::Lock => {
                let token = self.run("value lock lock -- printenv KEYRAFT_FENCING_TOKEN", nothing)?;
                return Ok(Answer::Number(String::from_utf8(token)?.trim().parse()?));
            }
            Call::Status => return self.count("status", "members"),
            Call::Backup(file) => {
                (format!("backup create {}", file.strip_prefix(&self.home)?.display()), nothing)
            }
            _ => return Err(Lacking.into()),
        };
        self.run(&line, input).map(Answer::Bytes)
    }
}
