//! The self-signed certificate that the servers of etcd or OpenBao share with their clients.

use crate::Fallible;
use crate::members::write_private;
use keyraft_core::text::to_pem;
pub use keyraft_launcher::http::LOOPBACK;
use keyraft_launcher::http::client_config;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The PEM files of a certificate and its key.
#[derive(Clone, Serialize, Deserialize)]
pub struct CertificateFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl CertificateFiles {
    /// Writes new ones into a directory.
    pub fn create(dir: &Path) -> Fallible<Self> {
        let own = rcgen::generate_simple_self_signed([LOOPBACK.to_string()])?;
        let (certificate, key) = (dir.join("certificate.pem"), dir.join("key.pem"));
        write_private(&certificate, &to_pem("CERTIFICATE", own.cert.der()))?;
        write_private(&key, &to_pem("PRIVATE KEY", own.signing_key.serialized_der()))?;
        Ok(Self { certificate, key })
    }

    /// A client that trusts only this certificate, and presents it if the server asks for one.
    pub fn client_config(&self) -> Fallible<ClientConfig> {
        client_config(&self.certificate, Some((&self.certificate, &self.key)))
    }
}
