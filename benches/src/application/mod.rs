//! An application whose threads repeat one operation. It is a process of its own, because the module takes its
//! configuration from the environment. The same loop and the same clock measure every side of a comparison.

pub mod bare_tls; // round trips without keyraft
mod caller; // the application's process

pub use caller::serve;

use crate::openbao::target::Target;
use crate::{Fallible, programs};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

/// The environment variable of the application's process. It names the side.
pub const SIDE: &str = "KEYRAFT_BENCH_SIDE";

/// What the application calls.
#[derive(Clone, Serialize, Deserialize)]
pub enum Side {
    SoftHsm {
        library: PathBuf,
        conf: PathBuf,
    },
    /// The embedded token, with its directory.
    Token(PathBuf),
    BareTls(SocketAddr),
    /// With its configuration.
    Module(PathBuf),
    /// OpenBao's interface, at its servers or at members.
    Http(Target),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Algorithm {
    Ecdsa,
    Hmac,
    Gcm,
    Cbc,
}

/// A use of a key.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Operation {
    pub algorithm: Algorithm,
    pub decrypts: bool,
    pub bytes: usize,
}

impl Operation {
    const fn new(algorithm: Algorithm, bytes: usize) -> Self {
        Self { algorithm, decrypts: false, bytes }
    }

    fn output_bytes(self) -> usize {
        match self.algorithm {
            Algorithm::Ecdsa => 64,
            Algorithm::Hmac => 32,
            Algorithm::Gcm if !self.decrypts => self.bytes + 16,
            Algorithm::Gcm | Algorithm::Cbc => self.bytes,
        }
    }
}

/// What a thread repeats.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Call {
    Use(Operation),
    /// Creates an EC P-256 pair.
    Create,
    /// Reads the newest version of a KV secret.
    Read,
    /// Adds a version to a KV secret.
    Write,
}

impl Call {
    pub const HMAC: Self = Self::Use(Operation::new(Algorithm::Hmac, 32));
    pub const GCM: Self = Self::Use(Operation::new(Algorithm::Gcm, 1024));
    pub const ECDSA: Self = Self::Use(Operation::new(Algorithm::Ecdsa, 32));

    /// Its name in tables.
    pub fn name(self) -> String {
        let Operation { algorithm, bytes, .. } = match self {
            Self::Use(operation) => operation,
            Self::Create => return "create a P-256 key".into(),
            Self::Read => return "read a secret".into(),
            Self::Write => return "write a secret".into(),
        };
        match algorithm {
            Algorithm::Ecdsa => "ECDSA P-256".into(),
            Algorithm::Hmac => "HMAC-SHA256".into(),
            Algorithm::Gcm => format!("AES-GCM of {} KiB", bytes / 1024),
            Algorithm::Cbc => format!("AES-CBC of {} KiB", bytes / 1024),
        }
    }
}

/// When a thread stops. It makes at least one call, and always waits for the answer to its last one.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Length {
    Time(Duration),
    Calls(usize),
}

/// The result of a round, over all threads.
#[derive(Serialize, Deserialize)]
pub struct Summary {
    pub calls: usize,
    /// Calls per second.
    pub rate: f64,
    pub p50: Duration,
    pub p99: Duration,
    pub longest: Duration,
}

/// The running application. It keeps its login and its keys between rounds, and is killed when this is dropped.
pub struct Application(Child);

impl Application {
    /// Starts the process. Its first round waits for the login.
    pub fn start(side: Side) -> Fallible<Self> {
        Self::start_under(&[], side)
    }

    /// The same under a wrapper such as valgrind.
    pub fn start_under(wrapper: &[String], side: Side) -> Fallible<Self> {
        let mut command =
            Command::from(programs::wrapped_command(wrapper, &keyraft_node::process::own_path()?));
        command.env(SIDE, serde_json::to_string(&side)?);
        if let Side::Module(config) = &side {
            command.env("KEYRAFT_CONFIG", config).env("XDG_CACHE_HOME", config.with_extension("cache"));
        } else if let Side::SoftHsm { conf, .. } = &side {
            command.env("SOFTHSM2_CONF", conf);
        }
        Ok(Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?))
    }

    /// Runs one round. A failed call or a wrong answer is an error.
    pub async fn run(&mut self, call: Call, threads: usize, length: Length) -> Fallible<Summary> {
        let request = serde_json::to_string(&(call, threads, length))? + "\n";
        self.0.stdin.as_mut().expect("is piped").write_all(request.as_bytes()).await?;
        let answer = BufReader::new(self.0.stdout.as_mut().expect("is piped")).lines().next_line().await?;
        let answer = answer.ok_or("the application ended during a round")?;
        Ok(serde_json::from_str::<Result<Summary, String>>(&answer)??)
    }

    /// The id of its process.
    pub fn id(&self) -> u32 {
        self.0.id().expect("nothing waits for the process")
    }
}
