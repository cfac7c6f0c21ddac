//! Asks a member for everything that the page shows.

use crate::exit::{CommandError, Exit, Result};
use crate::member_client::{MemberClient, Requests};
use keyraft::operations::status::StatusReport;
use keyraft_core::clock::Clock;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{CoverageGaps, MemberActivity, PartitionRow, typed};
use std::time::Duration;

/// How long the dashboard retries one request to the member.
const DASHBOARD_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it waits for all answers, including a connection to a member that hangs.
const DASHBOARD_REFRESH_TIMEOUT: Duration = Duration::from_secs(6);

/// The status, and the lists that only the page has. A list that failed has its reason, and the page shows the others.
pub(crate) struct Snapshot {
    pub report: StatusReport,
    pub activity: Result<Vec<(MemberId, Option<MemberActivity>)>, String>,
    pub partitions: Result<Vec<PartitionRow>, String>,
    pub gaps: Result<CoverageGaps, String>,
}

impl Snapshot {
    /// An error if the member gives no status or no health reports, without which the health is not known.
    pub async fn fetch(client: &MemberClient) -> Result<Self> {
        let limit = DASHBOARD_REFRESH_TIMEOUT;
        tokio::time::timeout(limit, Self::ask(client)).await.unwrap_or_else(|_| {
            let what = format!("the member did not answer within {} s", limit.as_secs());
            Err(CommandError::new(Exit::Unreachable, what, "check its process"))
        })
    }

    async fn ask(client: &MemberClient) -> Result<Self> {
        let client = Requests::new(client, DASHBOARD_REQUEST_TIMEOUT);
        let answers =
            async { Ok::<_, CommandError>(client.gather_status_partly(client.status().await?).await?) };
        // At the same time, because each waits for silent members.
        let (answers, partitions, activity, gaps) = tokio::join!(
            answers,
            client.request(typed::partitions()),
            client.request(typed::activity()),
            client.request(typed::coverage_gaps()),
        );
        Ok(Self {
            report: StatusReport::new(&answers?.with_reports()?, Clock.unix()),
            partitions: partitions.map_err(|failure| failure.message),
            activity: activity.map_err(|failure| failure.message),
            gaps: gaps.map_err(|failure| failure.message),
        })
    }

    /// The activity of the members that have answered.
    pub fn activities(&self) -> impl Iterator<Item = (MemberId, &MemberActivity)> {
        self.activity.iter().flatten().filter_map(|(member, activity)| Some((*member, activity.as_ref()?)))
    }
}
