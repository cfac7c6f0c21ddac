//! Issues or accepts the certificate of a client, for `client add` and `client renew`.

use super::Access;
use crate::transport::client_certificate::{describe, issue};
use crate::transport::pki::{self, PkiError};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ClientChange, KeyIssuer, ManagementChange};
use keyraft_core::events::Event;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CertificateSource, Change, Enrollment, EnrollmentPurpose, FailureKind,
};
use tracing::info;

impl Access {
    pub(super) async fn enroll(
        &self,
        id: Change,
        enrollment: Enrollment,
        sender: Option<KeyIssuer>,
    ) -> ApiResult<Answer> {
        // The change has times, which differ when the request is repeated.
        let request = self.keyring.request_context(id.request, id.watermark, &enrollment)?;
        let is_plain = enrollment.is_plain();
        let Enrollment { name, purpose, source, used_by } = enrollment;
        let bad_request = |error: PkiError| ApiError::new(FailureKind::BadRequest, error);
        let refuse = |why: &str| Err(bad_request(PkiError::Certificate(why.into())));
        let authority = self.authority()?;
        let certificate = match source {
            CertificateSource::Existing(certificate) => certificate,
            CertificateSource::Issue { public_key, subject, days } => {
                // The module gets its renewals from the members' CA, which heads its authority.pem. A certificate that is
                // to last longer than those must outlive rotations, as the KMIP CA does.
                let (issuer, issuer_key) = match is_plain {
                    true => (authority.certificate.clone(), self.authority_key(&authority)?),
                    false => self.kmip_issuer()?,
                };
                issue((&issuer, &issuer_key), (self.cx.group, &name), &public_key, subject.as_deref(), days)
                    .map_err(bad_request)?
            }
        };
        let (described, now) = (describe(&certificate, used_by).map_err(bad_request)?, self.cx.clock.unix());
        if described.expires <= now {
            return refuse("it has expired: create a new one, or use --csr");
        }
        // Every member knows these keys, also after its removal.
        let kmip_ca = self.cx.state.read(|state| state.kmip_authority().cloned());
        if kmip_ca.iter().chain([&authority]).any(|ca| pki::fingerprint(&ca.certificate) == Ok(described.tls))
        {
            return refuse("it is that of the group's CA: use the client's own certificate");
        }
        let key = described.tls;
        let change = match purpose {
            EnrollmentPurpose::Add(new) => ClientChange::Add(described, new),
            EnrollmentPurpose::Renew { overlap_seconds } => {
                let end = UnixMillis(now.0 + 1000 * u64::from(overlap_seconds));
                ClientChange::Renew(described, (end > now).then_some(end))
            }
        };
        self.propose_in_context(request, ManagementChange::Client(name.clone(), change), sender).await?;
        info!(code = Event::ClientCertified.code(), %name, %key, "a client has a certificate");
        Ok(Answer::Certified { certificate, topology: Box::new(self.current_topology(None, None)?) })
    }
}
