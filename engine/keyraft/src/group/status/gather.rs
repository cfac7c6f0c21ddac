//! Asks a member for everything that the report needs. None of it needs a quorum.

use super::members::with_reported_reasons;
use crate::calls::{Requests, try_join};
use keyraft_client::domain::{ApprovalRules, CeremonyPurpose, Feature, MemberId, Places, VirtualAddress};
use keyraft_client::limits;
use keyraft_client::protocol::typed;
use keyraft_client::protocol::{
    ApiError, BackupStatus, Callers, CertificateReport, Dependencies, DependentApplication, FailedLookup,
    FailureKind, GroupStatus, LockStatus, MemberHealth, OpenItems, ScrubStatus, Standing,
};

/// What a member has answered.
pub struct Answers {
    pub group: GroupStatus,
    /// None if the caller is no operator.
    pub reports: Option<Vec<MemberHealth>>,
    /// Why there are no reports.
    pub refusal: Option<ApiError>,
    pub details: Details,
}

impl Answers {
    /// A judgement without the members' reports could be good although all their tokens have failed.
    pub fn with_reports(self) -> Result<Self, ApiError> {
        self.refusal.clone().map_or(Ok(self), Err)
    }
}

/// The answers besides the members and their health. Those that the caller has no permission for are empty.
#[derive(Clone, Default)]
pub struct Details {
    /// One line for each copy of a member that is running.
    pub copies: Vec<String>,
    /// True if the process that has answered is such a copy.
    pub is_copy: bool,
    /// What a primary has just confirmed. None at a copy.
    pub standing: Option<Standing>,
    pub dependents: Vec<DependentApplication>,
    pub places: Places,
    pub dependencies: Dependencies,
    pub callers: Callers,
    pub addresses: Vec<VirtualAddress>,
    pub backup: Option<BackupStatus>,
    pub approval_rules: ApprovalRules,
    pub open_items: OpenItems,
    /// True if the member's release cannot list them.
    pub lacks_open_items: bool,
    pub certificates: Option<CertificateReport>,
    /// None for an ordinary group.
    pub lock: Option<LockStatus>,
    pub failed_lookups: Vec<FailedLookup>,
    pub scrubs: Vec<(MemberId, Option<ScrubStatus>)>,
    /// Why all of the above is missing.
    pub failure: Option<ApiError>,
}

impl Details {
    /// What is not known cannot be OK, so it counts as unconfirmed.
    pub fn missing(failure: ApiError) -> Self {
        let standing = Standing { unconfirmed: Some(failure.message.clone()), ..Standing::default() };
        Self { standing: Some(standing), failure: Some(failure), ..Self::default() }
    }
}

impl Requests<'_> {
    /// Completes the status that the member has just sent.
    pub async fn gather_status(self, group: GroupStatus) -> Result<Answers, ApiError> {
        let answers = self.gather_status_partly(group).await?;
        answers.details.failure.clone().map_or(Ok(answers), Err)
    }

    /// The same for a view that would rather show the members without the details than nothing.
    pub async fn gather_status_partly(self, group: GroupStatus) -> Result<Answers, ApiError> {
        let reports = async {
            match self.request(typed::health_reports()).await {
                Err(refusal) if refusal.kind == FailureKind::Forbidden => Ok((None, Some(refusal))),
                reports => reports.map(|reports| (Some(reports), None)),
            }
        };
        // Boxed, because its many requests would make the futures of all callers large.
        let details = async { Ok(Box::pin(self.details(&group)).await.unwrap_or_else(Details::missing)) };
        // At the same time, because each waits for silent members.
        let ((reports, refusal), details) = try_join(reports, details).await?;
        let group = with_reported_reasons(group, reports.as_deref().unwrap_or_default());
        Ok(Answers { group, reports, refusal, details })
    }

    async fn details(self, group: &GroupStatus) -> Result<Details, ApiError> {
        // They only explain other findings, so any error leaves them out.
        let failed_lookups = async {
            Ok(self.within(limits::ATTEMPT).request(typed::failed_lookups()).await.unwrap_or_default())
        };
        // The member has not reached its group yet, or the group waits for its upgrade. The state says nothing yet.
        if !group.supports(Feature::Base) {
            let (standing, failed_lookups) =
                try_join(self.request(typed::standing()), failed_lookups).await?;
            return Ok(Details { standing: Some(standing), failed_lookups, ..Details::default() });
        }
        // An error of this future ends the others, and contains the result.
        let own_state = async {
            let (is_copy, copies) =
                self.request_if_allowed(group, typed::copies()).await.map_err(Err)?.unwrap_or_default();
            // A copy refuses the other requests, which would be repeated until their deadline.
            if is_copy {
                return Err(Ok(Details { is_copy, copies, ..Details::default() }));
            }
            let standing = self.request_if_allowed(group, typed::standing()).await.map_err(Err)?;
            // All other findings of such a member are about a history that is not the group's.
            if standing.as_ref().is_some_and(|standing| standing.conflicts.contains(&group.answered_by)) {
                return Err(Ok(Details { standing, copies, ..Details::default() }));
            }
            Ok((copies, standing))
        };
        // Their errors wait for the answer about copies, which may explain them. Some take turns, because a command has five
        // connections.
        let dependents = async { Ok(self.request_if_allowed(group, typed::dependent_applications()).await) };
        let keys = async { Ok((self.places(group).await, self.dependencies(group).await)) };
        let service = async {
            Ok((
                self.request_if_allowed(group, typed::callers()).await,
                self.request_if_allowed(group, typed::addresses()).await,
            ))
        };
        let (((copies, standing), dependents), ((places, dependencies), (callers, addresses))) =
            match try_join(try_join(own_state, dependents), try_join(keys, service)).await {
                Ok(all) => all,
                Err(result) => return result,
            };
        // It needs only the answering member's release, whatever the group's level is.
        let open_items = match self.request(typed::open_items()).await {
            Err(failure) if failure.kind == FailureKind::Unsupported => None,
            Err(failure) if failure.kind == FailureKind::Forbidden => Some(OpenItems::default()),
            listed => Some(listed?),
        };
        let first = Details {
            copies,
            standing,
            // Every application depends on the only member.
            dependents: dependents?.filter(|_| group.members.len() > 1).unwrap_or_default(),
            places: places?,
            dependencies: dependencies?,
            callers: callers?.unwrap_or_default(),
            addresses: addresses?.unwrap_or_default(),
            backup: self.request_if_allowed(group, typed::backup_status()).await?,
            approval_rules: self
                .request_if_allowed(group, typed::approval_rules())
                .await?
                .unwrap_or_default(),
            lacks_open_items: open_items.is_none(),
            open_items: open_items.unwrap_or_default(),
            ..Details::default()
        };
        let ((certificates, lock), (failed_lookups, scrubs)) = try_join(
            try_join(self.request_if_allowed(group, typed::certificates()), self.lock_status(group)),
            try_join(failed_lookups, self.request_if_allowed(group, typed::scrub_status())),
        )
        .await?;
        Ok(Details { certificates, lock, failed_lookups, scrubs: scrubs.unwrap_or_default(), ..first })
    }

    /// What depends on some of the members. Empty if the caller has no permission.
    pub async fn dependencies(self, group: &GroupStatus) -> Result<Dependencies, ApiError> {
        Ok(self.request_if_allowed(group, typed::dependencies()).await?.unwrap_or_default())
    }

    /// The state of a locked group. None for an ordinary one, or if the caller has no permission.
    pub async fn lock_status(self, group: &GroupStatus) -> Result<Option<LockStatus>, ApiError> {
        let lock = self.request_if_allowed(group, typed::lock_status()).await?.flatten();
        // An ordinary group also holds a ceremony to receive a key from a locked one.
        Ok(lock.filter(|lock| {
            lock.smk.is_some() || lock.ceremony.as_ref().is_some_and(|it| it.purpose == CeremonyPurpose::Lock)
        }))
    }

    /// The places of the members. Empty if the caller has no permission.
    pub async fn places(self, group: &GroupStatus) -> Result<Places, ApiError> {
        Ok(self.request_if_allowed(group, typed::places()).await?.unwrap_or_default())
    }
}
