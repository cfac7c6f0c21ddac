//! Keeps the client folder of this machine (`member.client_folder`) up to date. A new process of an application
//! knows only the members in these files, and has to find the others when this machine's member is down.

use crate::config::Config;
use crate::encoding::authority_pem_with;
use crate::exit::{CommandError, Exit, Result};
use crate::files::text_file::{Access, replace_file};
use crate::member_client::Requests;
use crate::member_client::SocketClient;
pub(crate) use keyraft::operations::client_folder::CONFIG;
use keyraft_client::config::{ClientFile, read_text, with_members};
use keyraft_client::operator_folder::AUTHORITY;
use keyraft_core::bounded_read;
use keyraft_core::events::Event;
use keyraft_core::limits::CREDENTIALS_FILE_MAX_BYTES;
use keyraft_core::{codec, limits};
use keyraft_protocol::{Topology, typed};
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often the files are compared with the member's state.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The first client.toml of a folder. Its paths are absolute, because applications read it through a link.
pub(crate) fn config_text(folder: &Path, topology: &Topology) -> String {
    let file = ClientFile::of_folder(folder, &addresses(topology), Some(0)).to_toml();
    format!(
        "# The member on this machine updates the list of members, and leaves all other lines as they are.\n{file}"
    )
}

fn addresses(topology: &Topology) -> Vec<&str> {
    topology.members.iter().map(|member| member.address.as_str()).collect()
}

/// The members and the CA as a member knows them, which may be out of date.
pub(crate) async fn local_topology(client: Requests<'_>) -> Result<Topology> {
    let signed = client.request(typed::topology(None)).await?;
    // The connection has authenticated the signer.
    codec::decode(&signed.body, limits::TOPOLOGY_MAX_BYTES)
        .map_err(|error| CommandError::new(Exit::Unexpected, error, "use the keyraft version of the member"))
}

/// The members and the CA after all committed changes. Needs a quorum.
pub(crate) async fn committed_topology(client: Requests<'_>) -> Result<Topology> {
    // This waits for the read index, so that the member has applied every removal.
    client.objects()?.settings().await?;
    local_topology(client).await
}

/// Updates the configured folder, if there is one, until the future is dropped. A problem is logged once.
pub(crate) async fn keep_updated(config: &Config) -> Infallible {
    let Some(folder) = &config.client_folder else { return std::future::pending().await };
    let client = SocketClient::for_person(config.member.socket.clone());
    let mut is_logged = false;
    loop {
        let result = update(folder, Requests::new(&client, limits::OVERALL)).await;
        if let (Err(problem), false) = (&result, is_logged) {
            tracing::warn!(
                code = Event::ClientFolderNotUpdated.code(),
                "the applications of this machine do not learn of new and removed members: {}",
                problem.message
            );
        }
        is_logged = result.is_err();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Only problems with the files are errors. A member that is starting or has no quorum reports that itself.
async fn update(folder: &Path, client: Requests<'_>) -> Result<()> {
    let Ok(known) = local_topology(client).await else { return Ok(()) };
    let Ok(kmip) = client.kmip_authorities().await else { return Ok(()) };
    if outdated_files(folder, &known, &kmip)?.is_empty() {
        return Ok(());
    }
    // A member that is catching up must not make applications trust a removed member again.
    let Ok(committed) = committed_topology(client).await else { return Ok(()) };
    let Ok(kmip) = client.kmip_authorities().await else { return Ok(()) };
    let folder = folder.to_path_buf();
    let write = tokio::task::spawn_blocking(move || {
        let access = Access { user: None, group: None, mode: 0o640 };
        outdated_files(&folder, &committed, &kmip)?
            .iter()
            .try_for_each(|(path, text)| replace_file(path, text, access))
    });
    write.await.map_err(CommandError::unexpected)?
}

/// The files that differ from a topology, with their new content. The keys of members come before their addresses.
fn outdated_files(folder: &Path, topology: &Topology, kmip: &[Vec<u8>]) -> Result<Vec<(PathBuf, String)>> {
    let (config_path, authority_path) = (folder.join(CONFIG), folder.join(AUTHORITY));
    let config = match read_text(&config_path) {
        // Setup adds the client after the member has started.
        Err(error) if error.kind() == io::ErrorKind::NotFound && folder.is_dir() => return Ok(Vec::new()),
        read => read.map_err(|e| CommandError::io(format_args!("reading {}", config_path.display()), &e))?,
    };
    let mut files = Vec::new();
    let authority = authority_pem_with(topology, kmip);
    if !bounded_read::text(&authority_path, CREDENTIALS_FILE_MAX_BYTES)
        .is_ok_and(|present| *present == authority)
    {
        files.push((authority_path, authority));
    }
    // A file with clusters has no such list: its owner chooses the members.
    files.extend(
        with_members(&config, &addresses(topology))
            .filter(|new| *new != config)
            .map(|new| (config_path, new)),
    );
    Ok(files)
}
