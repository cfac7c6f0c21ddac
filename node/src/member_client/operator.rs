//! Sends requests to a group over the network, with an operator's certificate.

use crate::encoding::{authority_pem, to_pem};
use crate::exit::{CommandError, Exit, Result};
use crate::files::text_file::{Access, replace_file};
use crate::member_client::{MemberClient, request};
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, MEMBERS, OperatorFolder, StoredMembers};
use keyraft_client::trust::KnownMembers;
use keyraft_client::{Credentials, MemberAddress, Sockets, topology};
use keyraft_core::limits;
use keyraft_protocol::{ClientRequest, FailureKind, typed};
use std::io;
use std::path::Path;
use std::time::Duration;

/// The members in an operator's folder, with failover between them. Waits at most `limit` until one accepts its
/// certificate. `via` replaces the addresses in the folder.
pub async fn connect_as_operator(folder: &Path, via: Option<&str>, limit: Duration) -> Result<MemberClient> {
    let OperatorFolder { members, credentials, stored } =
        OperatorFolder::read(folder).map_err(|why| CommandError::new(Exit::Config, why, ""))?;
    let members = via.map_or(members, |address| vec![address.to_string()]);
    let count = members.len();
    let members = members.into_iter().map(|address| MemberAddress::HostPort(address, credentials.clone()));
    let client = MemberClient::remote(Sockets::new(members, |problem| tracing::debug!("{problem}")), count);
    match client.call(ClientRequest::Status, limit).await {
        Ok(_) => {
            // The command works with the old files too.
            if let Err(error) = renew(&client, folder, &stored, &credentials).await {
                eprintln!(
                    "note: the certificate and the members in {} were not updated: {error}",
                    folder.display()
                );
            }
            Ok(client)
        }
        Err(failure) if failure.kind == FailureKind::Forbidden => Err(failure.into()),
        Err(failure) => {
            let remedy = format!("check the addresses in {}, or use --via", folder.join(MEMBERS).display());
            Err(CommandError::new(Exit::Unreachable, failure, remedy))
        }
    }
}

/// Writes a new certificate, the current members and their CA to the folder, if that is due.
async fn renew(
    client: &MemberClient,
    folder: &Path,
    stored: &StoredMembers,
    credentials: &Credentials,
) -> io::Result<()> {
    let renew = Some(credentials.certificate().first().to_vec());
    let signed = request(client, limits::ATTEMPT, typed::topology(renew)).await.map_err(io::Error::other)?;
    let topology = topology::verify(&signed, credentials.trust()).map_err(io::Error::other)?;
    if !stored.is_outdated_by(&topology) {
        return Ok(());
    }
    credentials.trust().update(KnownMembers { authority: None, ..KnownMembers::from(&topology) });
    let write = |name: &str, text: &str| {
        replace_file(&folder.join(name), text, Access::PUBLIC).map_err(io::Error::other)
    };
    write(MEMBERS, &stored.format_updated(&topology))?;
    let certificate = topology.certificate.as_ref().ok_or(io::Error::other("the member cannot sign now"))?;
    credentials.certificate().renew(certificate).map_err(io::Error::other)?;
    write(CERTIFICATE, &to_pem("CERTIFICATE", certificate))?;
    // This file has the version, so the next command repeats an interrupted renewal.
    write(AUTHORITY, &authority_pem(&topology))
}
