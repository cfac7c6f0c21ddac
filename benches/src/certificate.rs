//! The self-signed certificate that the servers of etcd or OpenBao share with their clients.

use crate::Fallible;
use crate::members::write_private;
use keyraft_core::text::to_pem;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

/// The only name in the certificate.
pub const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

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
        let (certificate, mut roots) =
            (CertificateDer::from_pem_file(&self.certificate)?, RootCertStore::empty());
        roots.add(certificate.clone())?;
        Ok(ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], PrivateKeyDer::from_pem_file(&self.key)?)?)
    }
}
