//! What a port presents: certificates of the KMIP CA, or an operator's files. A new certificate applies to new
//! connections.

use std::fmt::{self, Display};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits::CREDENTIALS_FILE_MAX_BYTES;
use keyraft_core::{bounded_read, text};
use keyraft_protocol::{Expiry, ExpiryKind};
use parking_lot::Mutex;
use rcgen::KeyPair;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tracing::{info, warn};
use zeroize::Zeroizing;

use super::{PortConfig, PortKind};
use crate::blocking::spawn_blocking;
use crate::transport::pki::{self, PkiError};

/// The certificates of a KMIP or HTTP port.
pub struct PortCertificate {
    config: PortConfig,
    /// The keys that the KMIP CA certifies. An operator's certificate needs none.
    keys: Vec<Zeroizing<KeyPair>>,
    /// One for each key, in order of preference.
    presented: watch::Sender<Vec<Arc<CertifiedKey>>>,
    /// The operator's files, just before they were first read.
    first_stamps: Option<[ChangeStamp; 2]>,
    /// Why the last replacement has failed.
    problem: Mutex<Option<String>>,
}

impl PortCertificate {
    /// Reads the operator's files, or else creates keys. Blocks.
    pub(super) fn open(config: PortConfig) -> io::Result<Self> {
        let first_stamps =
            config.certificate.as_ref().map(|(chain, key)| [change_stamp(chain), change_stamp(key)]);
        let (keys, presented) = match &config.certificate {
            Some((chain, key)) => (Vec::new(), vec![read_certificate(chain, key)?.into()]),
            // Some TLS 1.2 clients offer only cipher suites that need an RSA key.
            None => (pki::kmip::new_keys(config.tls12).map_err(io::Error::other)?, Vec::new()),
        };
        Ok(Self {
            config,
            keys,
            presented: watch::Sender::new(presented),
            first_stamps,
            problem: Mutex::default(),
        })
    }

    pub fn config(&self) -> &PortConfig {
        &self.config
    }

    /// Presents new certificates of this CA.
    pub fn issue(&self, authority: &[u8], authority_key: &[u8], hosts: &[String]) -> Result<(), PkiError> {
        let issue =
            |key: &Zeroizing<KeyPair>| pki::kmip::issue(authority, authority_key, key, hosts).map(Arc::new);
        self.present(self.keys.iter().map(issue).collect::<Result<_, _>>()?);
        Ok(())
    }

    fn present(&self, new: Vec<Arc<CertifiedKey>>) {
        let old = self.presented.send_replace(new.clone());
        *self.problem.lock() = None;
        if old.first().map(|old| &old.cert) != new.first().map(|new| &new.cert) {
            info!(
                code = Event::PortCertificateReplaced.code(),
                "the {} port has a new certificate", self.config.kind
            );
        }
    }

    /// A member that has just joined or started must read the CA first.
    pub(super) async fn wait_until_issued(&self) {
        let _ = self.presented.subscribe().wait_for(|all| !all.is_empty()).await;
    }
}

impl ResolvesServerCert for PortCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let all = self.presented.borrow();
        let usable = all.iter().find(|one| one.key.choose_scheme(hello.signature_schemes()).is_some());
        // With an unusable one, the handshake's error names what is missing.
        usable.or(all.first()).cloned()
    }
}

impl fmt::Debug for PortCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PortCertificate(..)")
    }
}

fn read_certificate(chain_file: &Path, key_file: &Path) -> io::Result<CertifiedKey> {
    let problem = |path: &Path, why: &dyn Display| io::Error::other(format!("{}: {why}", path.display()));
    let read = |path: &Path| {
        bounded_read::file(path, CREDENTIALS_FILE_MAX_BYTES).map_err(|error| problem(path, &error))
    };
    let (chain_pem, key_pem) = (read(chain_file)?, read(key_file)?);
    let chain = text::pem_contents(&chain_pem, "CERTIFICATE", usize::MAX)
        .map_err(|error| problem(chain_file, &error))?;
    let key = text::pem_content(&key_pem, "PRIVATE KEY").map_err(|error| problem(key_file, &error))?;
    let key = PrivateKeyDer::try_from(&key[..]).map_err(|why| problem(key_file, &why))?.clone_key();
    let chain = chain.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
    let certified =
        CertifiedKey::from_der(chain, key, &keyraft_client::tls::provider()).map_err(|error| {
            let why =
                format!("its first certificate cannot be used with the key {}: {error}", key_file.display());
            problem(chain_file, &why)
        })?;
    let mut labels = text::pem_labels(&chain_pem);
    if key_pem != chain_pem {
        labels.extend(text::pem_labels(&key_pem));
    }
    if labels.iter().filter(|label| *label != "EC PARAMETERS").count() > certified.cert.len() + 1 {
        let blocks = labels.join(", ");
        warn!(code = Event::PortBlocksUnused.code(), %blocks, file = %chain_file.display(), "a port does not use all blocks of its files");
    }
    Ok(certified)
}

// Notices that an operator's files have changed, and reports when a certificate ends and why it was not replaced.

/// How often a member looks whether the files of a certificate and its key have changed.
const FILES_POLL: Duration = Duration::from_secs(1);

impl PortCertificate {
    /// Reads the operator's files again whenever they change. Never returns.
    pub async fn reload_loop(&self, files: &(PathBuf, PathBuf)) {
        let (mut seen, mut loaded) = (None, self.first_stamps);
        loop {
            let (chain, key) = files.clone();
            let poll = spawn_blocking(move || {
                let stamps = Some([&chain, &key].map(|path| change_stamp(path)));
                // A file that is still being written may end after any certificate of its chain.
                (stamps, (stamps == seen && stamps != loaded).then(|| read_certificate(&chain, &key)))
            });
            let (stamps, read) = poll.await.unwrap_or_default();
            seen = stamps;
            match read {
                Some(Ok(certificate)) => {
                    self.present(vec![certificate.into()]);
                    loaded = stamps;
                }
                Some(Err(error)) => {
                    self.report(format!("{error}. Repair the files, or the member will not start again"));
                    loaded = None;
                }
                None => {}
            }
            tokio::time::sleep(FILES_POLL).await;
        }
    }

    /// Records why the certificate could not be replaced, and logs each reason once.
    pub fn report(&self, why: String) {
        if self.problem.lock().replace(why.clone()).as_ref() != Some(&why) {
            warn!(code = Event::PortCertificateKept.code(), %why, "the {} port cannot replace its certificate", self.config.kind);
        }
    }

    /// The ends of what the port presents, without the KMIP CA.
    pub fn expiries(&self, me: MemberId) -> Vec<Expiry> {
        let (kind, count) = match (self.config.kind, &self.config.certificate) {
            (PortKind::Kmip, Some(_)) => (ExpiryKind::KmipOwn(me), usize::MAX),
            (PortKind::Kmip, None) => (ExpiryKind::KmipPort(me), 1),
            (PortKind::Http, Some(_)) => (ExpiryKind::HttpOwn(me), usize::MAX),
            (PortKind::Http, None) => (ExpiryKind::HttpPort(me), 1),
        };
        let presented = self.presented.borrow().first().cloned();
        let chain = presented.iter().flat_map(|presented| &presented.cert).take(count);
        chain.filter_map(|der| pki::kmip::expiry(kind, der).ok()).collect()
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }
}

/// Changes when a file is written or replaced, also behind a link or with its old modification time.
type ChangeStamp = Option<(u64, u64, i64, i64)>;

fn change_stamp(path: &Path) -> ChangeStamp {
    path.metadata().ok().map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}
