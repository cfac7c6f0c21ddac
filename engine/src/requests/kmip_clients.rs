//! Finds the client that connects to the KMIP port, and records its first connection with a key.

use super::Dispatcher;
use crate::context::internal;
use crate::transport::pki::ApplicationSubject;
use crate::transport::random_bytes;
use futures::FutureExt;
use keyraft_core::domain::{ClientCertificate, ClientChange, ClientId, ManagementChange, Name, RequestId};
use keyraft_core::limits::NEW_CLIENT_WAIT;
use keyraft_protocol::{ApiResult, Change, ClientRequest, ManagementRequest};
use keyraft_state::State;
use tokio::time::timeout;
use tracing::debug;

impl Dispatcher {
    pub(super) async fn recognize_client(
        &self,
        certificate: ClientCertificate,
    ) -> Option<ApplicationSubject> {
        let tls = certificate.tls;
        let find = || self.cx.state.read(|state| state.client_with_key(tls).cloned());
        let accepts =
            |name: &Name| self.cx.state.read(|state| state.accepts_client(name, tls, self.cx.clock.unix()));
        let mut found = find();
        if !found.as_ref().is_some_and(accepts) {
            // It may have been added a moment ago.
            let _ = timeout(NEW_CLIENT_WAIT, self.quorum.wait_read_index()).await;
            found = find();
        }
        let name = found?;
        if accepts(&name) && self.cx.state.read(|state| state.is_first_connection(&name, tls)) {
            // A client is served without a quorum too. Its next connection then tries again.
            let result = timeout(NEW_CLIENT_WAIT, self.record_connection(name.clone(), certificate)).await;
            debug!(%name, ?result, "recording the certificate of a KMIP client");
        }
        Some(ApplicationSubject { group: self.cx.group, name, tls })
    }

    async fn record_connection(&self, name: Name, certificate: ClientCertificate) -> ApiResult<()> {
        let nonce = u64::from_be_bytes(random_bytes().map_err(internal)?);
        let client = ClientId { born: self.cx.state.read(State::applied), nonce };
        let id = Change { request: RequestId { client, sequence: 1 }, watermark: 1 };
        let change = ManagementChange::Client(name, ClientChange::Connected(certificate));
        let request = ClientRequest::Management(ManagementRequest::Change { id, change }.into());
        let here = |request| self.execute_locally(request).boxed();
        self.router.at_primary(request, NEW_CLIENT_WAIT, here).await.map(drop)
    }
}
