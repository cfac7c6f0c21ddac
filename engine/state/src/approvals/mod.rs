//! The requests that wait for approval, and the check of every entry against them.
//!
//! An approval is a signature, which every member verifies when it applies the entry. So a member that passes it on
//! cannot invent one, and neither can the primary. Approvals are kept as the fingerprints of keys, and are counted anew
//! each time: one ends with its key, and a stricter rule also holds for requests that are open already.

mod rules; // which entries need approval, and by which rules
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey, VerificationAlgorithm,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    Approval, ApprovalChange, ApprovalId, ApprovalRequest, ApprovalRules, ApprovalStatus, ApprovalStep,
    ClientId, Feature, Fingerprint, GuardedAction, Name, NewClient, PartitionChange, Principal, RuleProgress,
    RuleScope,
};
use keyraft_core::mutant::{self, Mutant};
use keyraft_core::{codec, limits};
use serde::{Deserialize, Serialize};

use crate::{Applied, CommandResult, Effects, Rejection, State, malformed};

/// Open requests of a group.
const APPROVAL_REQUESTS_MAX: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approvals {
    rules: ApprovalRules,
    open: BTreeMap<ApprovalId, OpenRequest>,
    last: ApprovalId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OpenRequest {
    request: ApprovalRequest,
    command: Option<ClientId>,
    signers: BTreeSet<Fingerprint>,
    /// One for each step.
    progress: Vec<Progress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Progress {
    Waiting,
    /// Its requester has begun it in time. It stays so if it fails, and can be tried again.
    Begun,
    Done,
}

/// A request, and the position of one of its steps.
pub(crate) type StepId = (ApprovalId, usize);

impl Approvals {
    /// True if a request is still stored after its time.
    pub fn has_expired(&self, now: UnixMillis) -> bool {
        self.open.values().any(|open| open.request.expires <= now)
    }

    fn steps(&self) -> impl Iterator<Item = (StepId, &OpenRequest, &ApprovalStep, Progress)> {
        self.open.iter().flat_map(|(id, open)| {
            let steps = open.request.steps.iter().zip(&open.progress).enumerate();
            steps.map(move |(at, (step, progress))| ((*id, at), open, step, *progress))
        })
    }

    fn set_progress(&mut self, (id, at): StepId, progress: Progress) {
        let all = &mut self.open;
        all.entry(id).and_modify(|open| open.progress[at] = progress);
        all.retain(|_, open| open.progress.iter().any(|step| *step != Progress::Done));
    }

    pub(crate) fn use_up(&mut self, step: StepId) {
        if !mutant::is_on(Mutant::ReuseApproval) {
            self.set_progress(step, Progress::Done);
        }
    }

    /// For a new epoch: they may have run in the part of the history that is lost.
    pub(crate) fn drop_requests(&mut self) {
        self.open.clear();
    }

    /// The next holder of an operator's name must not inherit them.
    pub(crate) fn drop_requests_of(&mut self, requester: &Principal) {
        self.open.retain(|_, open| open.request.requester != *requester);
    }
}

impl State {
    pub fn approvals(&self) -> &Approvals {
        &self.approvals
    }

    /// The first request after this one that has not expired.
    pub fn approval_after(&self, last: ApprovalId, now: UnixMillis) -> Option<ApprovalStatus> {
        let mut later = self.approvals.open.range(last..).filter(|(id, _)| **id != last);
        later.find(|(_, open)| open.request.expires > now).map(|(_, open)| self.status_of(open))
    }

    /// The request in which this action of a requester still waits for approvers.
    pub fn awaited_approval(&self, requester: &Principal, action: &GuardedAction) -> Option<ApprovalId> {
        self.approvals.steps().find_map(|((id, _), open, step, _)| {
            (open.request.requester == *requester
                && step.action == *action
                && !self.status_of(open).is_approved())
            .then_some(id)
        })
    }

    /// The newest request to add a client that does not exist yet. Its further grants can be approved beside it.
    pub fn requested_client(&self, client: &Name) -> Option<(Fingerprint, &NewClient)> {
        if !self.supports(Feature::ClientOrigins) || self.applications.contains(client) {
            return None;
        }
        let additions = self.approvals.steps().filter_map(|(_, _, step, _)| match &step.action {
            GuardedAction::AddClient(name, key, new) if name == client => Some((*key, new)),
            _ => None,
        });
        additions.last()
    }

    fn status_of(&self, open: &OpenRequest) -> ApprovalStatus {
        let rules =
            BTreeMap::from_iter(open.request.steps.iter().flat_map(|step| self.rules_for(&step.action)));
        let rules = rules.into_iter().map(|(scope, rule)| {
            // By key, so that one that is listed under two names counts once.
            let name_of = |key| rule.operators.iter().find(|name| self.accepts_operator(name, key)).cloned();
            let approved_by = open.signers.iter().copied().filter_map(name_of).collect();
            RuleProgress { scope: scope.clone(), rule: rule.clone(), approved_by }
        });
        let by_recovery_key = !self.recovery_fingerprints().is_disjoint(&open.signers);
        ApprovalStatus { request: open.request.clone(), rules: rules.collect(), by_recovery_key }
    }

    pub fn recovery_fingerprints(&self) -> BTreeSet<Fingerprint> {
        self.recovery_keys().iter().map(|key| Fingerprint::of(key)).collect()
    }

    pub(crate) fn approvals_mut(&mut self) -> &mut Approvals {
        Arc::make_mut(&mut self.approvals)
    }

    pub(crate) fn change_approvals(&mut self, now: UnixMillis, change: ApprovalChange) -> Applied {
        let before = self.approvals.clone();
        self.approvals_mut().open.retain(|_, open| open.request.expires > now);
        let changed = match change {
            ApprovalChange::Begin { requester, step, command } => {
                self.begin_step(now, requester, step, command)
            }
            ApprovalChange::Expire => return Ok(Effects::default()),
            ApprovalChange::Approve(id, approval) => self.approve(id, &approval).map(|()| id),
            ApprovalChange::Cancel(id, who) => self.cancel(id, &who).map(|()| id),
            ApprovalChange::Finish(id, step) => {
                let begun = self.find_begun(|request, begun| request.id == id && *begun == step);
                begun
                    .map(|begun| self.approvals_mut().use_up(begun))
                    .map(|()| id)
                    .ok_or(ApprovalRejection::NotOpen(id).into())
            }
        };
        let id = changed.inspect_err(|_| self.approvals = before)?;
        let status = self.approvals.open.get(&id).map(|open| Box::new(self.status_of(open)));
        Ok(Effects { outcome: CommandResult::Approval(status), ..Effects::default() })
    }

    fn find_begun(&self, wanted: impl Fn(&ApprovalRequest, &ApprovalStep) -> bool) -> Option<StepId> {
        self.approvals.steps().find_map(|(id, open, step, progress)| {
            (progress == Progress::Begun && wanted(&open.request, step) && self.status_of(open).is_approved())
                .then_some(id)
        })
    }

    fn begin_step(
        &mut self,
        now: UnixMillis,
        requester: Principal,
        step: ApprovalStep,
        command: Option<ClientId>,
    ) -> Result<ApprovalId, Rejection> {
        // The request may have been on its way during the suspension.
        if self.suspended_operators().any(|name| Principal::of_operator(name) == requester) {
            return Err(malformed("the requester is suspended"));
        }
        self.check_possible(&step.action)?;
        let known = self.approvals.steps().find_map(|(id, open, known, progress)| {
            (open.request.requester == requester && *known == step && progress != Progress::Done)
                .then_some(id)
        });
        let id = match known {
            Some(id) => id,
            None => self.open_request(now, requester, step.clone(), command)?,
        };
        if self.approvals.open.get(&id.0).is_some_and(|open| self.status_of(open).is_approved()) {
            // An entry does not name its request, and must not use up another one.
            if let Some(other) =
                self.find_begun(|_, other| other.action == step.action && step.action.has_entry())
            {
                self.approvals_mut().set_progress(other, Progress::Waiting);
            }
            self.approvals_mut().set_progress(id, Progress::Begun);
        }
        Ok(id.0)
    }

    /// Nobody is asked to approve what would be refused.
    fn check_possible(&self, action: &GuardedAction) -> Result<(), Rejection> {
        use GuardedAction as A;
        let (mut copy, index) = (self.clone(), self.applied);
        let require = |exists: &dyn Fn(_) -> bool| match action.objects().iter().find(|id| !exists(**id)) {
            Some(missing) => Err(Rejection::NoSuchObject(*missing)),
            None => Ok(()),
        };
        match action.clone() {
            A::Delete(name, _)
            | A::ForceDelete(name, _)
            | A::Modify(name, _)
            | A::ChangeValues(name, _)
            | A::Use(name, _)
            | A::SetPin(name, _) => {
                let (partition, _) = self.partitions.named(&name)?;
                require(&|object| self.stored_in(partition, object).is_some())
            }
            A::Copy(..) => require(&|object| self.object(object).is_some()),
            A::Partition(name, change) => {
                if let PartitionChange::Grant(client, _) | PartitionChange::GrantScope(client, ..) = &change
                    && let Some(client) = client.application()
                    && let Some((key, new)) = self.requested_client(&client)
                {
                    copy.add_new_client(index, &client, key, new.clone())?;
                }
                copy.change_partition(index, name, change)
            }
            A::AddClient(name, key, new) => copy.add_new_client(index, &name, key, new),
            A::ReplaceClient(name, _) | A::LoginByCertificate(name) | A::ReadableKeys(name) => {
                self.check_client(Some(&Principal::of_application(&name)))
            }
            A::IssueToken(name, life) => {
                life.check().map_err(Rejection::Malformed).and(self.check_needs_no_pin(&name))
            }
            A::BindJwt(name, role, binding) => copy.change_http_login(
                index,
                name,
                keyraft_core::domain::HttpLoginChange::Bind(role, binding),
            ),
            A::ResumeClients(client) => copy.resume_clients(client),
            A::ResumeOperator(name) => copy.resume_operator(&name),
            A::AddOperator(name, key, role) => copy.add_operator(name, key, &role).map(drop),
            A::ReplaceOperator(name, key) => copy.replace_operator_key(name, key),
            A::SetOperatorScope(name, scope) => copy.set_operator_scope(name, &scope),
            A::RemoveOperator(name) => copy.remove_operator(name),
            A::SetRule(scope, rule) => copy.set_approval_rule(scope, rule),
            A::SetOption(option) => option.check().map_err(malformed),
            A::Invite(..) | A::RemoveMember(_) | A::AcceptTokens(_) | A::SetRecoveryKeys(_) => Ok(()),
        }
    }

    /// A request that gains a step gets a new number, so that nobody approves more than was shown under the old one.
    fn open_request(
        &mut self,
        now: UnixMillis,
        requester: Principal,
        step: ApprovalStep,
        command: Option<ClientId>,
    ) -> Result<StepId, Rejection> {
        let (group, epoch) =
            self.group().map(|group| (group.id, group.epoch)).ok_or(Rejection::NotBootstrapped)?;
        let life = self.rules_for(&step.action).values().map(|rule| rule.life_seconds).min();
        let expires =
            UnixMillis(now.0.saturating_add(life.ok_or(ApprovalRejection::NotNeeded)?.saturating_mul(1000)));
        let Approvals { open, last, .. } = self.approvals_mut();
        let is_own = |open: &OpenRequest| open.request.requester == requester;
        let earlier = open.extract_if(.., |_, open| {
            is_own(open) && command.is_some() && open.command == command && open.signers.is_empty()
        });
        let mut steps: Vec<_> = earlier.flat_map(|(_, open)| open.request.steps).collect();
        let at = steps.partition_point(|other| other.action.objects() < step.action.objects());
        steps.insert(at, step);
        if open.values().filter(|open| is_own(open)).count() >= limits::APPROVAL_REQUESTS_EACH_MAX
            || open.len() >= APPROVAL_REQUESTS_MAX
        {
            return Err(ApprovalRejection::TooManyRequests.into());
        }
        if !codec::encoded_len(&(&requester, &steps))
            .is_ok_and(|bytes| bytes <= limits::APPROVAL_STEPS_MAX_BYTES)
        {
            return Err(malformed("it is too large to be approved: divide it into several commands"));
        }
        last.0 += 1;
        let progress = vec![Progress::Waiting; steps.len()];
        let request = ApprovalRequest { group, epoch, id: *last, requester, expires, steps };
        open.insert(*last, OpenRequest { request, command, signers: BTreeSet::new(), progress });
        Ok((*last, at))
    }

    fn approve(&mut self, id: ApprovalId, approval: &Approval) -> Result<(), Rejection> {
        let open = self.approvals.open.get(&id).ok_or(ApprovalRejection::NotOpen(id))?;
        let (key, rules) = (Fingerprint::of(&approval.public_key), self.status_of(open).rules);
        let algorithm: &dyn VerificationAlgorithm = if self.recovery_fingerprints().contains(&key) {
            &RSA_PKCS1_2048_8192_SHA256
        } else if rules.iter().flat_map(|it| &it.rule.operators).any(|name| self.accepts_operator(name, key))
        {
            &ECDSA_P256_SHA256_ASN1
        } else {
            return Err(ApprovalRejection::NotAnApprover(id).into());
        };
        let signer = UnparsedPublicKey::new(algorithm, &approval.public_key);
        if !open.request.signed_bytes().is_ok_and(|bytes| signer.verify(&bytes, &approval.signature).is_ok())
        {
            return Err(ApprovalRejection::WrongSignature(id).into());
        }
        self.approvals_mut().open.entry(id).and_modify(|open| _ = open.signers.insert(key));
        Ok(())
    }

    /// Nobody cancels the request of another, or an operator could prevent its own removal.
    fn cancel(&mut self, id: ApprovalId, who: &Principal) -> Result<(), Rejection> {
        let key = self
            .access
            .operators()
            .find(|(name, _)| Principal::of_operator(name) == *who)
            .map(|(_, key)| key);
        let all = &mut self.approvals_mut().open;
        let open = all.get_mut(&id).ok_or(ApprovalRejection::NotOpen(id))?;
        if open.request.requester == *who {
            all.remove(&id);
        } else if !key.is_some_and(|key| open.signers.remove(&key)) {
            return Err(ApprovalRejection::NotOwn(id, open.request.requester.clone()).into());
        }
        Ok(())
    }

    /// Drops an operator's requests and approvals, and the requests that were to end an earlier suspension of it.
    pub(crate) fn drop_approvals_of_suspended(&mut self, name: &Name) {
        self.approvals_mut().drop_requests_of(&Principal::of_operator(name));
        let key = self.access.operators().find(|(listed, _)| *listed == name).map(|(_, key)| key);
        let resume = GuardedAction::ResumeOperator(name.clone());
        self.approvals_mut().open.retain(|_, open| {
            open.signers.retain(|signer| Some(*signer) != key);
            open.request.steps.iter().all(|step| step.action != resume)
        });
    }
}

// Why an approval, a rule or an entry that needs approval is rejected.

/// The reason. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ApprovalRejection {
    /// An entry was not approved.
    #[error("the operators have not approved this: {0}. See 'keyraft approval list'")]
    Missing(Box<GuardedAction>),
    /// The rule was removed while the request was on its way.
    #[error("the approval rules have just changed: try again")]
    NotNeeded,
    #[error(
        "request {0} is not open. It may have run, expired or been cancelled: see 'keyraft approval list'"
    )]
    NotOpen(ApprovalId),
    /// The signer has no say.
    #[error(
        "this key is neither an approver's of request {0} nor a recovery key of the group: 'keyraft approval show {0}' \
         names the approvers"
    )]
    NotAnApprover(ApprovalId),
    /// The signature is for something else.
    #[error(
        "the signature does not fit request {0}: run 'keyraft approval approve {0}' again, with the folder of \
         an approver or of an operator of the whole group"
    )]
    WrongSignature(ApprovalId),
    /// The caller has neither made nor approved it.
    #[error(
        "only {1} can cancel request {0}, and you have no approval to take back. The request expires by itself"
    )]
    NotOwn(ApprovalId, Principal),
    #[error("too many requests wait for approval: end some of yours with 'keyraft approval cancel'")]
    TooManyRequests,
    /// The key of such an operator lies on a server.
    #[error("the operator '{0}' only creates backups, so it cannot approve: name another one")]
    BackupOnly(Name),
    /// There would be no way out.
    #[error(
        "the group has no recovery key, which is the only way out if approvers lose their keys: add one with \
         'keyraft recovery-key add'"
    )]
    NoRecoveryKey,
    /// A rule needs this operator.
    #[error(
        "without the operator '{0}', {1} would have too few approvers: first change its rule with 'keyraft approval set'"
    )]
    LastApprovers(Name, RuleScope),
    /// Under the rule, its new folder would need its own approval.
    #[error(
        "the restore has ended the key of the operator '{0}', so it could not approve: first give it a new folder with \
         'keyraft operator add {0} --replace --out FOLDER'"
    )]
    KeyFromBeforeRestore(Name),
}
