//! Sends requests to a group over the network, with an operator's certificate.

use crate::exit::{CommandError, Exit};
use crate::member_client::MemberClient;
use futures::future::BoxFuture;
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::operator_folder::{MEMBERS, OperatorFolder};
use keyraft_client::{MemberAddress, Sockets, run_blocking};
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The members in an operator's folder, with failover between them.
pub struct OperatorClient(Arc<GroupClient<Sockets>>);

impl OperatorClient {
    /// Reads the folder, and waits at most `limit` until a member accepts its certificate. `via` replaces the
    /// addresses in the folder.
    pub async fn connect(folder: &Path, via: Option<&str>, limit: Duration) -> Result<Self, CommandError> {
        let OperatorFolder { members, credentials } =
            OperatorFolder::read(folder).map_err(|why| CommandError::new(Exit::Config, why, ""))?;
        let members = via.map_or(members, |address| vec![address.to_string()]);
        let options = ClientOptions::new(members.len(), limit);
        let members =
            members.into_iter().map(|address| MemberAddress::HostPort(address, credentials.clone()));
        let sockets = Sockets::new(members, |problem| tracing::debug!("{problem}"));
        let client = Self(Arc::new(GroupClient::new(sockets, options)));
        match client.call(ClientRequest::Status, limit).await {
            Ok(_) => Ok(client),
            Err(failure) if failure.kind == FailureKind::Forbidden => Err(failure.into()),
            Err(failure) => {
                let remedy =
                    format!("check the addresses in {}, or use --via", folder.join(MEMBERS).display());
                Err(CommandError::new(Exit::Unreachable, failure, remedy))
            }
        }
    }
}

impl MemberClient for OperatorClient {
    fn call(&self, request: ClientRequest, limit: Duration) -> BoxFuture<'_, Result<Answer, ApiError>> {
        let group = self.0.clone();
        Box::pin(async move {
            let call = tokio::task::spawn_blocking(move || run_blocking(group.send_within(limit, request)));
            call.await.map_err(|error| ApiError::new(FailureKind::Internal, error))?
        })
    }
}
