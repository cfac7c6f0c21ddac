//! The certificate authorities of the members and of the KMIP ports, and this member's certificates.

use std::sync::Arc;

use keyraft_core::domain::{Generation, GroupId, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::envelope::{open_bytes, seal_bytes};
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, KmipAuthorityRequest};
use keyraft_state::{Authority, Command, KmipAuthorityChange, RequestContext, State};
use tracing::{debug, info, warn};
use zeroize::Zeroizing;

use super::Access;
use crate::context::internal;
use crate::telemetry::LogThrottle;
use crate::timer::next_tick;
use crate::transport::pki::{self, CertSubject};
use crate::transport::{PortCertificate, random_bytes};

// Rotates the CA with each SMK generation, and renews certificates. Every member can decrypt the CA's key, so a
// renewal needs neither a primary nor a quorum.

/// The context in which the CA's private key is encrypted.
pub fn authority_context(group: GroupId) -> Vec<u8> {
    [b"keyraft authority key ".as_slice(), &group.0].concat()
}

impl Access {
    /// True if the group lists this subject with this key. Nothing else in a certificate gives access.
    pub fn is_listed(&self, subject: &CertSubject) -> bool {
        match subject {
            CertSubject::Member(named) => self.processes.is_member(named),
            CertSubject::Operator(named) => self.is_listed_operator(named),
            CertSubject::Application(named) => {
                self.cx.state.read(|state| state.accepts_client(&named.name, named.tls, self.cx.clock.unix()))
            }
        }
    }

    pub(super) fn authority(&self) -> ApiResult<Authority> {
        let authority = self.cx.state.read(|state| state.authority().cloned());
        authority.ok_or_else(|| ApiError::new(FailureKind::NotInSync, "this member knows no group yet"))
    }

    pub(super) fn authority_key(&self, authority: &Authority) -> ApiResult<Zeroizing<Vec<u8>>> {
        let key = self.keyring.envelope_key(authority.generation)?;
        open_bytes(&key, &authority_context(self.cx.group), &authority.sealed_key).map_err(internal)
    }

    /// A new certificate for a listed application or operator. It is useless without the listed key, so it does not
    /// matter who asks. None if this member cannot sign now, which must not withhold the list of members.
    pub(super) fn renew_caller_certificate(&self, old: &[u8]) -> ApiResult<Option<Vec<u8>>> {
        let is_listed_caller = |subject: CertSubject| {
            !matches!(subject, CertSubject::Member(_))
                && subject.group() == self.cx.group
                && self.is_listed(&subject)
        };
        if old.len() > limits::CERTIFICATE_MAX_BYTES || !pki::cert_subject(old).is_ok_and(is_listed_caller) {
            let text =
                "the certificate is not renewed: its key belongs to no client or operator of this group";
            return Err(ApiError::new(FailureKind::Forbidden, text));
        }
        Ok(self
            .renew_certificate(old)
            .inspect_err(|failure| debug!(%failure, "a caller keeps its certificate"))
            .ok())
    }

    fn renew_certificate(&self, old: &[u8]) -> ApiResult<Vec<u8>> {
        let authority = self.authority()?;
        pki::renew(&authority.certificate, &self.authority_key(&authority)?, old).map_err(internal)
    }

    /// Renews this member's certificate if the CA or the period is not that of `renewed_for`.
    pub(super) fn renew_own_certificate(&self, renewed_for: &mut Option<(Generation, u32)>) -> ApiResult<()> {
        let (generation, period) = (self.authority()?.generation, self.renewal_period());
        if *renewed_for != Some((generation, period)) {
            self.certificate.renew(&self.renew_certificate(self.certificate.first())?).map_err(internal)?;
            *renewed_for = Some((generation, period));
            info!(code = Event::CertificateRenewed.code(), %generation, "this member has a new certificate");
        }
        Ok(())
    }

    /// Replaces the CA if this member is the primary and the SMK was rotated.
    pub(super) async fn rotate_authority(&self) -> ApiResult<()> {
        let Some(generation) = self.cx.state.read(State::authority_rotation_due).filter(|_| self.cx.leads())
        else {
            return Ok(());
        };
        let (certificate, key) = pki::new_authority(self.cx.group).map_err(internal)?;
        let authority = self.seal_authority(certificate, &key, generation)?;
        self.cx.propose_simple(Command::ReplaceAuthority(authority)).await?;
        info!(code = Event::AuthorityRotated.code(), %generation, "the group has a new CA");
        self.audit.audit_event("authority rotate", generation, &[("generation", &generation)]);
        Ok(())
    }

    /// Signs a new member's certificate with the group's CA.
    pub fn certify(&self, authority: &Authority, request: &[u8], member: MemberId) -> ApiResult<Vec<u8>> {
        let authority_key = self.authority_key(authority)?;
        pki::sign(&authority.certificate, &authority_key, request, member, self.cx.group)
            .map_err(|e| ApiError::new(FailureKind::BadRequest, e))
    }

    /// The number of the current renewal period.
    pub(super) fn renewal_period(&self) -> u32 {
        let period = u128::from(self.cx.clock.unix().0) / limits::CERTIFICATE_RENEWAL_PERIOD.as_millis();
        u32::try_from(period).unwrap_or(u32::MAX)
    }

    /// Keeps this member's certificate up to date, and as primary also the CA.
    pub async fn certificate_loop(self: Arc<Self>) {
        let (mut renewed_for, failures) = (None, LogThrottle::default());
        loop {
            let results = [
                self.rotate_authority().await,
                self.reencrypt_kmip_authority().await,
                self.renew_own_certificate(&mut renewed_for),
            ];
            for failure in results.into_iter().filter_map(Result::err) {
                // The other kinds end by themselves: an election, or a generation that is still being imported.
                if failure.kind == FailureKind::Internal && failures.should_log((), self.cx.clock.now()) {
                    warn!(code = Event::RenewalFailed.code(), %failure, "a certificate could not be replaced");
                } else {
                    debug!(%failure, "a certificate could not be replaced yet");
                }
            }
            next_tick(limits::MEMBER_HEARTBEAT).await;
        }
    }
}

// The CA of the KMIP ports, and the certificate of this member's port, which needs no quorum.

impl Access {
    /// Answers with the certificates of the current CA, and of the next one if there is one.
    pub async fn execute_kmip_authority(
        &self,
        request: KmipAuthorityRequest,
        id: Option<RequestContext>,
    ) -> ApiResult<Answer> {
        let change = match request {
            KmipAuthorityRequest::Show => return Ok(Answer::KmipAuthorities(self.kmip_authorities())),
            KmipAuthorityRequest::Create => {
                let generation = self.cx.state.read(State::writable_generation).ok_or_else(|| {
                    ApiError::new(FailureKind::NotInSync, "the SMK is being rotated: try again")
                })?;
                let (certificate, key) = pki::kmip::new_authority(self.cx.group).map_err(internal)?;
                KmipAuthorityChange::Create(self.seal_authority(certificate, &key, generation)?)
            }
            KmipAuthorityRequest::Activate(key) => {
                self.quorum.wait_read_index_with_retry().await?;
                let found = self.kmip_authorities().into_iter().find(|der| pki::fingerprint(der) == Ok(key));
                let text = "the group has no such KMIP CA: run 'keyraft kmip-ca create'";
                KmipAuthorityChange::Activate(
                    found.ok_or_else(|| ApiError::new(FailureKind::BadRequest, text))?,
                )
            }
        };
        self.cx.propose_simple(Command::ChangeKmipAuthority(change).once(id)).await?;
        Ok(Answer::KmipAuthorities(self.kmip_authorities()))
    }

    fn kmip_authorities(&self) -> Vec<Vec<u8>> {
        self.cx.state.read(|state| {
            let both = state.kmip_authority().into_iter().chain(state.next_kmip_authority());
            both.map(|authority| authority.certificate.clone()).collect()
        })
    }

    /// The certificate (DER) and the key (PKCS#8 DER) of the KMIP CA.
    pub(super) fn kmip_issuer(&self) -> ApiResult<(Vec<u8>, Zeroizing<Vec<u8>>)> {
        let authority = self.cx.state.read(|state| state.kmip_authority().cloned());
        let authority = authority.map_or_else(|| self.authority(), Ok)?;
        let key = self.authority_key(&authority)?;
        Ok((authority.certificate, key))
    }

    /// Encrypts a CA's key for the replicated state.
    pub(super) fn seal_authority(
        &self,
        certificate: Vec<u8>,
        key: &[u8],
        generation: Generation,
    ) -> ApiResult<Authority> {
        let (envelope_key, nonce) =
            (self.keyring.envelope_key(generation)?, random_bytes().map_err(internal)?);
        let sealed_key =
            seal_bytes(&envelope_key, &authority_context(self.cx.group), key, nonce).map_err(internal)?;
        Ok(Authority { certificate, generation, sealed_key })
    }

    /// Moves the KMIP CA to the current generation if this member is the primary and the SMK was rotated.
    pub(super) async fn reencrypt_kmip_authority(&self) -> ApiResult<()> {
        let due = self.cx.state.read(State::kmip_reencryption_due).filter(|_| self.cx.leads());
        let Some((old, generation)) = due else { return Ok(()) };
        let new = self.seal_authority(old.certificate.clone(), &self.authority_key(&old)?, generation)?;
        self.cx
            .propose_simple(Command::ChangeKmipAuthority(KmipAuthorityChange::Reencrypt(new)))
            .await
            .map(drop)
    }

    /// Keeps the certificate of this member's KMIP or HTTP port up to date.
    pub async fn port_certificate_loop(self: Arc<Self>, port: Arc<PortCertificate>) {
        if let Some(files) = &port.config().certificate {
            return port.reload_loop(files).await;
        }
        let mut issued_for = None;
        loop {
            let mut hosts = port.config().names.clone();
            let authority = self.cx.state.read(|state| {
                hosts.extend(state.access().addresses().iter().map(|address| address.ip.to_string()));
                state.kmip_authority().map(|authority| authority.certificate.clone())
            });
            let wanted = Some((authority, self.renewal_period(), hosts.clone()));
            if issued_for != wanted {
                let issued = self
                    .kmip_issuer()
                    .and_then(|(authority, key)| port.issue(&authority, &key, &hosts).map_err(internal));
                issued_for = wanted.filter(|_| issued.is_ok());
                // The other kinds end when this member has caught up.
                if let Some(failure) = issued.err().filter(|failure| failure.kind == FailureKind::Internal) {
                    port.report(failure.message);
                }
            }
            next_tick(limits::MEMBER_HEARTBEAT).await;
        }
    }
}
