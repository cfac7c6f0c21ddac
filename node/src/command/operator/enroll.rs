//! `operator enroll`: an operator's folder for a job that has only the join secret.

use crate::command::credentials::NewCredentials;
use crate::command::prelude::*;
use crate::secret::SecretSource;
use crate::setup::address::of_peers;
use keyraft_client::operator_folder::{MEMBERS, format_member};
use keyraft_core::domain::OperatorRole;
use keyraft_engine::formation::ask;
use keyraft_engine::transport::Pinned;
use keyraft_protocol::{PeerAnswer, PeerRequest};

/// An operator, and the way to its group.
#[derive(Debug, Args)]
pub struct Enroll {
    /// Name of the operator. The members must list it in formation.operators
    pub name: Name,
    /// Directory for the new files
    #[arg(long, value_name = "FOLDER")]
    pub out: PathBuf,
    /// Let the operator only create backups
    #[arg(long)]
    pub backup_only: bool,
    /// Addresses of one or more members, separated by commas
    #[arg(long, env = "KEYRAFT_PEERS", value_name = "HOST[:PORT]", value_delimiter = ',', required = true)]
    pub peers: Vec<String>,
    /// File with the group's join secret
    #[arg(long, env = "KEYRAFT_JOIN_SECRET_FILE", value_name = "FILE")]
    pub join_secret_file: PathBuf,
}

impl Enroll {
    /// Asks the members in turn, until one has a quorum or the time is over.
    pub(super) async fn write_folder(&self, limit: Duration) -> Result<()> {
        let (_, secret) = SecretSource::File(self.join_secret_file.clone()).read_join_secret()?;
        let new = NewCredentials::begin(&self.out, &format!("operator-{}", self.name), MEMBERS)?;
        let request = PeerRequest::Enroll(
            self.name.clone(),
            new.signing_request()?,
            self.backup_only.then_some(OperatorRole::BackupOnly),
        );
        let (peers, end) = (of_peers(&self.peers, None), tokio::time::Instant::now() + limit);
        let mut failures = BTreeMap::new();
        // During a rolling restart, only some members may have the new secret or the new list of operators.
        let mut is_refused = peers.is_empty();
        for peer in peers.iter().cycle() {
            let Ok(answer) = tokio::time::timeout_at(end, ask(&Pinned, &secret, peer, &request)).await else {
                break;
            };
            let failure = match answer {
                Ok(PeerAnswer::Enrolled(certificate, topology)) => {
                    let lines =
                        topology.members.iter().map(|member| format_member(&member.address, member.tls));
                    let members: String = lines.collect();
                    return new.finish(Ok((certificate, topology)), &members, &[]);
                }
                Ok(PeerAnswer::Refused(why)) => ApiError::new(FailureKind::Forbidden, why),
                Ok(PeerAnswer::Later(why)) => ApiError::new(FailureKind::Busy, why),
                Ok(PeerAnswer::NeedsApproval(id)) => return Err(new.fail(ApiError::needs_approval(id))),
                Ok(_) => ApiError::new(FailureKind::Busy, "it has no group yet"),
                Err(failure) => failure,
            };
            failures.insert(peer, failure);
            is_refused = failures.values().all(|failure| failure.kind == FailureKind::Forbidden);
            tokio::time::sleep(limits::RECONNECT_MAX).await;
        }
        let reasons = peers.iter().map(|peer| {
            format!("{peer}: {}", failures.get(peer).map_or("no answer in time", |failure| &failure.message))
        });
        let what = format!("no member has enrolled the operator: {}", reasons.collect::<Vec<_>>().join("; "));
        Err(new
            .fail(ApiError::new(if is_refused { FailureKind::Refused } else { FailureKind::Deadline }, what)))
    }
}
