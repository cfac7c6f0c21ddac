//! Background processes, and a minimal HTTP client that can send any header.

use keyraft_tests::group::program;
use keyraft_tests::{STEP_LIMIT, eventually};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

pub const HOSTILE_LABEL: &str =
    "<img src=x onerror=\"document.title='taken'\"></td><script>alert(1)</script>";

/// A process that ends with its children when this is dropped.
pub struct Process(Child);

impl Process {
    pub fn start(command: &mut Command) -> Self {
        let child = command.stdin(Stdio::null()).process_group(0).spawn();
        Self(child.unwrap_or_else(|error| panic!("{command:?}: {error}: 'make deps-rest' installs it")))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

/// A running `keyraft dashboard`.
pub struct Dashboard {
    pub link: String,
    pub port: u16,
    _process: Process,
}

impl Dashboard {
    /// `option` and `path` say how it reaches the group: `--socket`, `--config` or `--operator`.
    pub async fn start(option: &str, path: &Path) -> Self {
        Self::start_with(Command::new(program()), option, path).await
    }

    /// The same with a command that runs the program elsewhere.
    pub async fn start_with(mut command: Command, option: &str, path: &Path) -> Self {
        let output = tempfile::NamedTempFile::new().expect("creates a file");
        command.arg(option).arg(path).args(["--json", "dashboard"]);
        let process = Process::start(command.stdout(output.reopen().expect("opens")));
        let printed: Value = eventually(async || {
            serde_json::from_slice(&fs::read(&output).expect("reads"))
                .map_err(|error| format!("no link: {error}"))
        })
        .await;
        let port = serde_json::from_value(printed["port"].clone()).expect("has a port");
        Self { link: printed["link"].as_str().expect("has a link").into(), port, _process: process }
    }

    /// The path and the token in its link.
    pub fn path_and_token(&self) -> (&str, &str) {
        let rest =
            self.link.strip_prefix(&format!("http://127.0.0.1:{}", self.port)).expect("is on loopback");
        rest.split_once("#token=").expect("has a token")
    }
}

/// Runs a command as a user would paste it into a shell, and returns its output.
pub fn paste(command: &str, dir: &Path) -> String {
    let path = format!("{}:/usr/bin:/bin", program().parent().expect("is in a directory").display());
    let output =
        Command::new("sh").args(["-c", command]).env("PATH", path).current_dir(dir).output().expect("runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    // A group that lacks a member is degraded.
    assert!(matches!(output.status.code(), Some(0 | 11)), "{command}: {text}");
    text
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    head: String,
    pub body: String,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Sends `request`, such as `GET /`, to a port on loopback. `headers` may replace Host.
pub fn http(port: u16, request: &str, headers: &[&str], body: &str) -> io::Result<Response> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(STEP_LIMIT * 2))?;
    let mut text = format!("{request} HTTP/1.1\r\nContent-Length: {}\r\nConnection: close\r\n", body.len());
    if !headers.iter().any(|header| header.starts_with("Host:")) {
        text += &format!("Host: 127.0.0.1:{port}\r\n");
    }
    text.extend(headers.iter().map(|header| format!("{header}\r\n")));
    stream.write_all(format!("{text}\r\n{body}").as_bytes())?;
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let status = head.split(' ').nth(1).and_then(|word| word.parse().ok());
    let status = status.ok_or_else(|| io::Error::other(format!("this is not HTTP: {head}")))?;
    let mut response = Response { status, head, body: String::new() };
    let length = response.header("content-length").and_then(|length| length.parse().ok());
    reader.take(length.unwrap_or(u64::MAX)).read_to_string(&mut response.body)?;
    Ok(response)
}
