//! The files with which a client or an operator reaches the group.

use super::files::NewFile;
use crate::calls::Requests;
use crate::partitions::token_uri;
use keyraft_client::config::ClientFile;
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE};
use keyraft_client::protocol::{ApiError, KmipAuthorityRequest, PartitionRow, Topology, typed};
use keyraft_client::text::to_pem;
use keyraft_client::trust::KnownMembers;
use std::path::Path;

/// The module's configuration in a client folder.
pub const CONFIG: &str = "client.toml";

/// What a client's folder says about the group. It is read before the client is added, so that no later failure can lose
/// the certificate.
#[derive(Clone)]
pub struct FolderContents {
    /// The addresses of the members.
    pub members: Vec<String>,
    /// See [`Requests::kmip_authorities`].
    pub kmip_authorities: Vec<Vec<u8>>,
    /// The tokens of the client's partitions.
    pub token_uris: Vec<String>,
}

impl FolderContents {
    /// Asks the group, for a client of these partitions.
    pub async fn read(group: Requests<'_>, partitions: &[PartitionRow]) -> Result<Self, ApiError> {
        Ok(Self {
            members: group
                .objects()?
                .settings()
                .await?
                .members
                .into_values()
                .map(|member| member.address)
                .collect(),
            kmip_authorities: group.kmip_authorities().await?,
            token_uris: partitions.iter().map(token_uri).collect(),
        })
    }

    /// The same for a client of other partitions.
    pub fn with_partitions<'a>(&self, partitions: impl Iterator<Item = &'a PartitionRow>) -> Self {
        Self { token_uris: partitions.map(token_uri).collect(), ..self.clone() }
    }

    /// The text of [`CONFIG`]. Its paths are relative, because the folder is copied to another machine.
    pub fn config(&self) -> String {
        let mut config = ClientFile::of_folder(Path::new(""), &self.members, None).to_toml();
        config.extend(self.token_uris.iter().map(|uri| format!("# Token of this client: {uri}\n")));
        config
    }
}

impl Requests<'_> {
    /// The certificates (DER) that KMIP clients must trust, as a member knows them.
    pub async fn kmip_authorities(self) -> Result<Vec<Vec<u8>>, ApiError> {
        self.request(typed::kmip_authority(KmipAuthorityRequest::Show)).await
    }
}

/// The files certificate.pem and authority.pem.
pub fn certificate_files((certificate, topology): &typed::Certified, kmip: &[Vec<u8>]) -> [NewFile; 2] {
    [
        NewFile::public(CERTIFICATE, to_pem("CERTIFICATE", certificate)),
        NewFile::public(AUTHORITY, authority_pem_with(topology, kmip)),
    ]
}

/// The content of authority.pem: the certificate of the CA, those of the KMIP ports, and the keys of the members. The
/// module must not trust the CAs of the KMIP ports, and reads only the first certificate.
pub fn authority_pem_with(topology: &Topology, kmip: &[Vec<u8>]) -> String {
    let mut pem = to_pem("CERTIFICATE", &topology.authority);
    pem.extend(kmip.iter().filter(|der| **der != topology.authority).map(|der| to_pem("CERTIFICATE", der)));
    pem + &KnownMembers::from(topology).pem_lines()
}
