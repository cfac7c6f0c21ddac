//! `keyraft kms-plugin`: lets a Kubernetes API server encrypt its data keys with a key ring.
//!
//! The plugin reports that it is healthy only after the newest version has encrypted and decrypted a test message. It
//! ends each call shortly before the API server's timeout, so that both logs have the cause. It replaces the socket
//! of a killed plugin, and refuses that of a running one. After SIGTERM, it gives its calls 5 seconds to finish.

mod key_id; // what the API server knows a key by (pure)
pub mod messages; // the messages of KMS v2
mod server; // gRPC at a Unix socket
mod service; // the three calls

use crate::command::prelude::*;
use crate::process;
use crate::secret::{SecretPurpose, SecretSource};
use keyraft::Error;
use keyraft_engine::transport::bind_unix;
use service::Service;
use std::sync::Arc;

/// Let Kubernetes encrypt its Secrets with a key ring. Runs in the foreground beside an API server, and speaks KMS v2
#[derive(Debug, Args)]
pub struct KmsPlugin {
    /// Path of the Unix socket for the API server. Only this user and root can connect
    #[arg(long, value_name = "SOCKET")]
    listen: PathBuf,
    /// Name of a key ring from 'keyraft key-ring create'
    #[arg(long, value_name = "NAME")]
    key: keyraft_core::domain::RingName,
    /// The client.toml with which the plugin reaches the group
    #[arg(long, value_name = "FILE", env = "KEYRAFT_CONFIG")]
    client_config: PathBuf,
    /// File with the partition's user PIN. A client that logs in by certificate needs none
    #[arg(long, value_name = "FILE")]
    pin_file: Option<PathBuf>,
    /// The partition of the key ring. By default that of the client's oldest grant
    #[arg(long, value_name = "NAME")]
    partition: Option<Name>,
}

impl Action for KmsPlugin {
    const TASK: Task = Task::SetUp(10);
    const EXAMPLES: &[&str] = &["kms-plugin --listen kms.sock --key k8s --client-config client.toml"];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if self.listen.starts_with("unix:") {
            return Err(CommandError::usage("--listen is a path, and not a URL", "leave out unix://"));
        }
        process::harden_process()?;
        let read_pin = |file| SecretSource::File(file).read(SecretPurpose::NewPin);
        let pin = self.pin_file.clone().map(read_pin).transpose()?.unwrap_or_default();
        let service = Service::connect(self, &pin, global.has_explicit_deadline.then(|| global.deadline()))
            .map_err(|why| CommandError::new(Exit::Config, why, ""))?;
        runtime(false)?.block_on(self.serve(Arc::new(service))).map(|()| CommandOutput::default())
    }
}

impl KmsPlugin {
    async fn serve(&self, service: Arc<Service>) -> Result<()> {
        let mut stop = std::pin::pin!(process::stop_signal());
        let first = tokio::select! {
            biased;
            _ = &mut stop => return Ok(()),
            first = service.check(None) => first,
        };
        // The group may start later. A wrong PIN must not end the process either: each restart would try it again, and
        // lock out the plugins of the other API servers.
        if let Err(error @ Error::NotFound(_)) = first {
            let help = "check --key and --partition. If Kubernetes has used this ring, bring its keys back with \
                        'keyraft key restore' or 'keyraft backup restore'. Otherwise run 'keyraft key-ring create'";
            return Err(CommandError::new(Exit::NotFound, error, help));
        }
        let path = self.listen.display();
        let listener = bind_unix(&self.listen, false)
            .map_err(|error| CommandError::refused(format!("cannot listen at {path}: {error}"), ""))?;
        eprintln!("listening at {path}");
        process::notify_systemd("READY=1");
        server::serve(&listener, service, stop).await;
        // While the listener exists, no other process has taken the path. A socket that stays is replaced at the next start.
        let _ = std::fs::remove_file(&self.listen);
        Ok(())
    }
}
