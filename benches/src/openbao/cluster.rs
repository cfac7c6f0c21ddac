//! Three OpenBao servers with Raft storage, TLS, the transit engine and KV version 2.

use super::caller::CALL_LIMIT;
use super::target::{Routing, Target};
use crate::application::Side;
use crate::certificate::{CertificateFiles, LOOPBACK};
use crate::members::{Process, TempDirectory, write_private};
use crate::{Fallible, Options};
use keyraft_core::clock::Clock;
use keyraft_launcher::{create_private_dir, free_port};
use serde_json::Value;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The servers. They end and their directory is deleted when this is dropped.
pub struct Cluster {
    program: PathBuf,
    // Dropped before the directory, so that the processes end first.
    servers: [Option<Process>; 3],
    dir: TempDirectory,
    tls: CertificateFiles,
    ports: [u16; 3],
    /// The root token, which spares OpenBao the evaluation of policies.
    token: String,
}

impl Cluster {
    /// Starts the servers, and creates the callers' keys and secret.
    pub async fn form(options: &Options) -> Fallible<Self> {
        let dir = TempDirectory::new(&options.dir, "openbao", options.log.is_some())?;
        let mut cluster = Self {
            program: options.bao.clone(),
            servers: Default::default(),
            tls: CertificateFiles::create(dir.path())?,
            dir,
            ports: std::array::from_fn(|_| free_port()),
            token: String::new(),
        };
        (0..3).try_for_each(|index| cluster.configure(index))?;
        cluster.start(0)?;
        retry(|| cluster.request(0, "GET", "sys/init", "")).await?;
        let secrets =
            cluster.request(0, "POST", "sys/init", r#"{"recovery_shares":1,"recovery_threshold":1}"#)?;
        cluster.token = secrets["root_token"].as_str().ok_or("OpenBao has returned no root token")?.into();
        retry(|| cluster.request(0, "POST", "sys/mounts/transit", r#"{"type":"transit"}"#)).await?;
        cluster.request(0, "POST", "sys/mounts/secret", r#"{"type":"kv","options":{"version":"2"}}"#)?;
        // A new KV engine refuses requests until it has prepared its storage.
        retry(|| cluster.request(0, "GET", "secret/config", "")).await?;
        cluster.target(0, Routing::Active).fill()?;
        (1..3).try_for_each(|index| cluster.start(index))?;
        cluster.wait_until_healthy().await?;
        Ok(cluster)
    }

    /// OpenBao's manual recommends this multiplier for production: the default makes Raft's timeouts five times as
    /// long. The static seal lets a server unseal itself, and takes no part in a call.
    fn configure(&self, index: usize) -> Fallible<()> {
        let (home, CertificateFiles { certificate, key }) = (self.home(index), &self.tls);
        let (port, cluster_port, first_port) = (self.ports[index], free_port(), self.ports[0]);
        let seal_key = "5a".repeat(32);
        let config = format!(
            r#"
            api_addr = "https://{LOOPBACK}:{port}"
            cluster_addr = "https://{LOOPBACK}:{cluster_port}"
            listener "tcp" {{
                address = "{LOOPBACK}:{port}"
                cluster_address = "{LOOPBACK}:{cluster_port}"
                tls_cert_file = {certificate:?}
                tls_key_file = {key:?}
                tls_disable_client_certs = true
            }}
            storage "raft" {{
                path = {home:?}
                node_id = "{index}"
                performance_multiplier = 1
                retry_join {{
                    leader_api_addr = "https://{LOOPBACK}:{first_port}"
                    leader_ca_cert_file = {certificate:?}
                }}
            }}
            seal "static" {{
                current_key_id = "bench"
                current_key = "{seal_key}"
            }}
            "#
        );
        create_private_dir(&home)?;
        Ok(write_private(&home.join("bao.hcl"), &config)?)
    }

    /// Starts a server's process.
    pub fn start(&mut self, index: usize) -> Fallible<()> {
        let home = self.home(index);
        let log = File::options().create(true).append(true).open(home.join("log"))?;
        let mut command = Command::new(&self.program);
        // The benchmark handles Ctrl-C and ends all processes.
        command.args(["server", "-config"]).arg(home.join("bao.hcl")).process_group(0);
        // Variables would override the configuration.
        command.env_clear().env("HOME", home).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = command.spawn().map_err(|e| {
            format!("cannot start {}: {e}. Install OpenBao with: make deps-bench", self.program.display())
        })?;
        self.servers[index] = Some(Process(child));
        Ok(())
    }

    /// Kills a server with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.servers[index] = None;
    }

    /// Waits until all servers answer and vote. A new server has no vote at first, and no commit waits for it.
    pub async fn wait_until_healthy(&self) -> Fallible<()> {
        retry(|| {
            (0..3).try_for_each(|index| self.request(index, "GET", "transit/keys/ec", "").map(drop))?;
            let state = self.request(self.active()?, "GET", "sys/storage/raft/autopilot/state", "")?;
            if state["data"]["failure_tolerance"] == 1 { Ok(()) } else { Err(state.to_string().into()) }
        })
        .await
    }

    /// The index of the active server.
    pub fn active(&self) -> Fallible<usize> {
        // A standby answers with status 429.
        let is_active = |index: &usize| self.request(*index, "GET", "sys/health", "").is_ok();
        Ok((0..3).find(is_active).ok_or("OpenBao has no active server")?)
    }

    /// The version that the servers report.
    pub fn version(&self) -> Fallible<String> {
        Ok(self.request(0, "GET", "sys/seal-status", "")?["version"].as_str().unwrap_or_default().into())
    }

    /// The side of an application that calls these servers.
    pub fn side(&self, routing: Routing) -> Fallible<Side> {
        Ok(Side::Http(self.target(self.active()?, routing)))
    }

    fn target(&self, active: usize, routing: Routing) -> Target {
        let (authority, token) = (self.tls.certificate.clone(), self.token.clone());
        Target { ports: self.ports, active, authority, token, routing }
    }

    /// For each running server, the ids of its processes.
    pub fn processes(&self) -> Vec<Vec<u32>> {
        self.servers.iter().flatten().map(|process| vec![process.0.id()]).collect()
    }

    fn home(&self, index: usize) -> PathBuf {
        self.dir.path().join(index.to_string())
    }

    fn request(&self, index: usize, method: &str, path: &str, body: &str) -> Fallible<Value> {
        self.target(index, Routing::Active).request(method, path, body)
    }
}

async fn retry<T>(attempt: impl Fn() -> Fallible<T>) -> Fallible<()> {
    let begin = Clock.now();
    while let Err(error) = attempt() {
        if Clock.now() - begin > CALL_LIMIT {
            return Err(format!("OpenBao is not ready: {error}. Keep its logs with: --log info").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
