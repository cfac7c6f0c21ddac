//! The CA of the KMIP ports, and the certificate of this member's port, which needs no quorum.

use super::{Access, authority_context};
use crate::context::internal;
use crate::timer::next_tick;
use crate::transport::{KmipCertificate, pki, random_bytes};
use keyraft_core::domain::Generation;
use keyraft_core::limits;
use keyraft_custody::envelope::seal_bytes;
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, KmipAuthorityRequest};
use keyraft_state::{Authority, Command, KmipAuthorityChange, RequestContext, State};
use std::sync::Arc;
use zeroize::Zeroizing;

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

    /// Keeps the certificate of this member's KMIP port up to date.
    pub async fn kmip_certificate_loop(self: Arc<Self>, port: Arc<KmipCertificate>) {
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
