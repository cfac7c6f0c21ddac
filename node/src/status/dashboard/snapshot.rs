//! Asks a member for everything that the page shows.

use super::outage::Remembered;
use super::source::REQUEST_TIMEOUT;
use crate::exit::{CommandError, Result};
use crate::member_client::{MemberClient, Requests};
use keyraft::operations::status::gather::{Answers, Details};
use keyraft::operations::status::{Invocation, StatusReport};
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::MemberId;
use keyraft_protocol::{FoundObjects, MemberActivity, MemberHealth, PartitionRow, typed};

/// The status, and the lists that only the page has. A list that failed has its reason, and the page shows the others.
pub(crate) struct Snapshot {
    pub report: StatusReport,
    pub activity: Result<Vec<(MemberId, Option<MemberActivity>)>, String>,
    pub partitions: Result<Vec<PartitionRow>, String>,
    pub gaps: Result<FoundObjects, String>,
    /// Why it is not from the member at which the dashboard was started.
    pub detour: Option<String>,
    /// True if it has only what an application may know.
    pub is_limited: bool,
}

impl Snapshot {
    /// One with empty lists.
    pub fn of(report: StatusReport) -> Self {
        let (activity, partitions, gaps) = (Ok(Vec::new()), Ok(Vec::new()), Ok(FoundObjects::default()));
        Self { report, activity, partitions, gaps, detour: None, is_limited: false }
    }

    /// An error if the member gives no status or no health reports, without which the health is not known.
    pub(super) async fn fetch(client: &MemberClient, invocation: Invocation) -> Result<Self> {
        let client = Requests::new(client, REQUEST_TIMEOUT);
        let answers =
            async { Ok::<_, CommandError>(client.gather_status_partly(client.status().await?).await?) };
        // At the same time, because each waits for silent members.
        let (answers, partitions, activity, gaps) = tokio::join!(
            answers,
            client.request(typed::partitions()),
            client.request(typed::activity()),
            client.coverage_gaps(),
        );
        Ok(Self {
            partitions: partitions.map_err(|failure| failure.message),
            activity: activity.map_err(|failure| failure.message),
            gaps: gaps.map_err(|failure| failure.message),
            ..Self::of(StatusReport::for_caller(&answers?.with_reports()?, Clock.unix(), invocation))
        })
    }

    /// Sends only what applications may send, because members log each refusal. The verdict cannot be too good, although
    /// the health of the others is not known: the home member is silent.
    pub(super) async fn fetch_as_application(
        client: &MemberClient,
        known: &Remembered,
        since: UnixMillis,
    ) -> Result<Self> {
        let client = Requests::new(client, REQUEST_TIMEOUT);
        let (group, standing) = tokio::try_join!(client.status(), client.request(typed::standing()))?;
        let is_other = group.group == known.id && group.answered_by != known.home;
        if !is_other || group.members.iter().all(|row| row.member != known.home) {
            return Err(CommandError::unexpected("the answer says nothing about the silent member"));
        }
        let reports = Some(vec![MemberHealth { member: known.home, report: None, since }]);
        let details = Details { standing: Some(standing), ..Details::default() };
        let mut report = StatusReport::new(&Answers { group, reports, refusal: None, details }, Clock.unix());
        // They would ask the silent member.
        report.attention.iter_mut().for_each(|item| item.step.command.clear());
        Ok(Self { is_limited: true, ..Self::of(report) })
    }

    /// The activity of the members that have answered.
    pub fn activities(&self) -> impl Iterator<Item = (MemberId, &MemberActivity)> {
        self.activity.iter().flatten().filter_map(|(member, activity)| Some((*member, activity.as_ref()?)))
    }
}
