//! Asks a member for everything that the page shows.

use crate::exit::{CommandError, Exit, Result};
use crate::member_client::{self, MemberClient, Requests, request};
use crate::output::{Risks, with_refused_keys};
use keyraft::operations::status::gather::risks;
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{MemberId, VirtualAddress};
use keyraft_core::limits;
use keyraft_protocol::{CoverageGaps, GroupStatus, MemberActivity, MemberHealth, PartitionRow, typed};

/// The answers of a member at one time. A part that failed has its reason, and the page shows the others.
pub(super) struct Snapshot {
    pub now: UnixMillis,
    pub status: GroupStatus,
    pub reports: Vec<MemberHealth>,
    pub addresses: Result<Vec<VirtualAddress>, String>,
    pub risks: Result<Risks, String>,
    pub activity: Result<Vec<(MemberId, Option<MemberActivity>)>, String>,
    pub partitions: Result<Vec<PartitionRow>, String>,
    pub gaps: Result<CoverageGaps, String>,
}

impl Snapshot {
    /// An error if the member gives no status or no health reports, without which the health is not known.
    pub async fn fetch(client: &MemberClient) -> Result<Self> {
        let limit = limits::DASHBOARD_REFRESH_TIMEOUT;
        tokio::time::timeout(limit, Self::ask(client)).await.unwrap_or_else(|_| {
            let what = format!("the member did not answer within {} s", limit.as_secs());
            Err(CommandError::new(Exit::Unreachable, what, "check its process"))
        })
    }

    async fn ask(client: &MemberClient) -> Result<Self> {
        let limit = limits::DASHBOARD_REQUEST_TIMEOUT;
        // At the same time, because each waits for silent members.
        let status_and_risks = async {
            let status = member_client::status(client, limit).await?;
            let client = Requests::new(client, limit);
            let (risks, partitions) = tokio::join!(
                risks(&client, &status),
                client.request_if_allowed(&status, typed::partitions())
            );
            let partitions = partitions.map(Option::unwrap_or_default).map_err(|error| error.message);
            Ok::<_, CommandError>((status, partitions, risks.map_err(|error| error.message)))
        };
        let (status, reports, addresses, activity, gaps) = tokio::join!(
            status_and_risks,
            request(client, limit, typed::health_reports()),
            request(client, limit, typed::addresses()),
            request(client, limit, typed::activity()),
            request(client, limit, typed::coverage_gaps()),
        );
        let ((status, partitions, risks), reports) = (status?, reports?);
        Ok(Self {
            now: Clock.unix(),
            status: with_refused_keys(status, &reports),
            risks,
            partitions,
            reports,
            addresses: addresses.map_err(|failure| failure.message),
            activity: activity.map_err(|failure| failure.message),
            gaps: gaps.map_err(|failure| failure.message),
        })
    }

    /// The activity of the members that have answered.
    pub fn activities(&self) -> impl Iterator<Item = (MemberId, &MemberActivity)> {
        self.activity.iter().flatten().filter_map(|(member, activity)| Some((*member, activity.as_ref()?)))
    }

    /// A member's report. None if it did not answer.
    pub fn report(&self, member: MemberId) -> Option<&keyraft_protocol::MemberHealthReport> {
        self.reports.iter().find(|health| health.member == member)?.report.as_ref()
    }
}
