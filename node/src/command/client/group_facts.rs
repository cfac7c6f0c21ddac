//! What the folder of a client needs to know of its group.

use crate::command::prelude::*;
use keyraft::operations::client_folder::FolderContents;
use keyraft_protocol::PartitionRow;
use tokio::sync::OnceCell;

/// Read when it is first needed, and then kept. The answers grow with the number of clients, and one waits for every member,
/// so the clients that `apply` adds together share them.
#[derive(Default)]
pub(crate) struct GroupFacts(OnceCell<Facts>);

pub(crate) struct Facts {
    pub status: GroupStatus,
    pub partitions: Vec<PartitionRow>,
    /// For a client without partitions.
    pub contents: FolderContents,
    pub kmip_servers: Vec<String>,
}

impl GroupFacts {
    pub async fn get(&self, client: Requests<'_>) -> Result<&Facts, ApiError> {
        let read = || async move {
            Ok::<_, ApiError>(Facts {
                status: client.status().await?,
                partitions: client.partition_rows().await?,
                contents: FolderContents::read(client, &[]).await?,
                kmip_servers: client.request(typed::certificates()).await?.ports,
            })
        };
        self.0.get_or_try_init(read).await
    }
}
