//! Sends requests to a group over the network, with an operator's certificate.

use crate::encoding::{authority_pem, to_pem};
use crate::exit::{CommandError, Exit};
use crate::member_client::{MemberClient, on_thread, request};
use crate::text_file::{Access, replace_file};
use futures::future::BoxFuture;
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, MEMBERS, OperatorFolder, StoredMembers};
use keyraft_client::trust::KnownMembers;
use keyraft_client::{Credentials, MemberAddress, Sockets, run_blocking, topology};
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, typed};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The members in an operator's folder, with failover between them.
pub struct OperatorClient(Arc<GroupClient<Sockets>>);

impl OperatorClient {
    /// Reads the folder, and waits at most `limit` until a member accepts its certificate. `via` replaces the
    /// addresses in the folder.
    pub async fn connect(folder: &Path, via: Option<&str>, limit: Duration) -> Result<Self, CommandError> {
        let OperatorFolder { members, credentials, stored } =
            OperatorFolder::read(folder).map_err(|why| CommandError::new(Exit::Config, why, ""))?;
        let members = via.map_or(members, |address| vec![address.to_string()]);
        // Each call has its own limit.
        let options = ClientOptions::new(members.len(), Duration::MAX);
        let members =
            members.into_iter().map(|address| MemberAddress::HostPort(address, credentials.clone()));
        let sockets = Sockets::new(members, |problem| tracing::debug!("{problem}"));
        let client = Self(Arc::new(GroupClient::new(sockets, options)));
        match client.call(ClientRequest::Status, limit).await {
            Ok(_) => {
                // The command works with the old files too.
                if let Err(error) = client.renew(folder, &stored, &credentials).await {
                    eprintln!(
                        "note: the certificate and the members in {} were not updated: {error}",
                        folder.display()
                    );
                }
                Ok(client)
            }
            Err(failure) if failure.kind == FailureKind::Forbidden => Err(failure.into()),
            Err(failure) => {
                let remedy =
                    format!("check the addresses in {}, or use --via", folder.join(MEMBERS).display());
                Err(CommandError::new(Exit::Unreachable, failure, remedy))
            }
        }
    }

    /// Writes a new certificate, the current members and their CA to the folder, if that is due.
    async fn renew(
        &self,
        folder: &Path,
        stored: &StoredMembers,
        credentials: &Credentials,
    ) -> io::Result<()> {
        let renew = Some(credentials.certificate().first().to_vec());
        let signed =
            request(self, limits::ATTEMPT, typed::topology(renew)).await.map_err(io::Error::other)?;
        let topology = topology::verify(&signed, credentials.trust()).map_err(io::Error::other)?;
        if !stored.is_outdated_by(&topology) {
            return Ok(());
        }
        credentials.trust().update(KnownMembers { authority: None, ..KnownMembers::from(&topology) });
        let write = |name: &str, text: &str| {
            replace_file(&folder.join(name), text, Access::PUBLIC).map_err(io::Error::other)
        };
        write(MEMBERS, &stored.format_updated(&topology))?;
        let certificate =
            topology.certificate.as_ref().ok_or(io::Error::other("the member cannot sign now"))?;
        credentials.certificate().renew(certificate).map_err(io::Error::other)?;
        write(CERTIFICATE, &to_pem("CERTIFICATE", certificate))?;
        // This file has the version, so the next command repeats an interrupted renewal.
        write(AUTHORITY, &authority_pem(&topology))
    }
}

impl MemberClient for OperatorClient {
    fn call(&self, request: ClientRequest, limit: Duration) -> BoxFuture<'_, Result<Answer, ApiError>> {
        let group = self.0.clone();
        Box::pin(on_thread(move || run_blocking(group.send_within(limit, request))))
    }

    fn is_remote(&self) -> bool {
        true
    }

    /// The failover between the members retries already.
    fn call_with_retries(
        &self,
        request: ClientRequest,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Answer, ApiError>> {
        self.call(request, limit)
    }
}
