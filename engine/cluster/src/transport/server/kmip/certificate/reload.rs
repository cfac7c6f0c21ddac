//! Notices that an operator's files have changed, and reports when a certificate ends and why it was not replaced.

use super::{KmipCertificate, read_certificate};
use crate::blocking::spawn_blocking;
use crate::transport::pki;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_protocol::{Expiry, ExpiryKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::warn;

/// How often a member looks whether the files of `kmip_certificate` and `kmip_key` have changed.
const KMIP_FILES_POLL: Duration = Duration::from_secs(1);

impl KmipCertificate {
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
            tokio::time::sleep(KMIP_FILES_POLL).await;
        }
    }

    /// Records why the certificate could not be replaced, and logs each reason once.
    pub fn report(&self, why: String) {
        if self.problem.lock().replace(why.clone()).as_ref() != Some(&why) {
            warn!(code = Event::KmipCertificateKept.code(), %why, "the KMIP port cannot replace its certificate");
        }
    }

    /// The ends of what the port presents, without the KMIP CA.
    pub fn expiries(&self, me: MemberId) -> Vec<Expiry> {
        let (kind, count) = match self.config.certificate {
            Some(_) => (ExpiryKind::KmipOwn(me), usize::MAX),
            None => (ExpiryKind::KmipPort(me), 1),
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
pub(super) type ChangeStamp = Option<(u64, u64, i64, i64)>;

pub(super) fn change_stamp(path: &Path) -> ChangeStamp {
    path.metadata().ok().map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}
