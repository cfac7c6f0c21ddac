//! Which rules an action has to satisfy.
//!
//! Invariants: an active rule is for the group or an existing partition, and names enough existing operators.

use std::collections::BTreeMap;

use keyraft_core::domain::{
    ApprovalRule, ApprovalRules, Certification, Feature, Fingerprint, GrantScope, GuardedAction,
    GuardedAction as A, KeyDefaults, Name, ObjectClass, ObjectId, OperatorRole, PartitionChange, PartitionId,
    Principal, RuleScope,
};
use keyraft_core::domain::{TokenChange, TokenOrigin};
use keyraft_core::limits;

use super::StepId;
use crate::command::FIRST_VERSION;
use crate::{
    ApprovalRejection, Approvals, Authorship, Command, DeletionKind, LeaseChange, LockChange, ObjectChange,
    PinChange, Rejection, RotationChange, State, ValueAction, malformed,
};

/// Approval rules of a group.
const APPROVAL_RULES_MAX: usize = 64;
/// Operators that one rule names.
const APPROVERS_MAX: usize = 16;

type Rule<'a> = (&'a RuleScope, &'a ApprovalRule);

impl Approvals {
    pub fn rules(&self) -> &ApprovalRules {
        &self.rules
    }

    fn rule(&self, scope: &RuleScope) -> Option<Rule<'_>> {
        self.rules.active.get_key_value(scope)
    }

    fn rule_named(&self, partition: &Name) -> Option<Rule<'_>> {
        self.rule(&RuleScope::Partition(partition.clone())).or_else(|| self.rule(&RuleScope::Group))
    }

    /// Takes an operator out of all rules, unless one of them could then never be satisfied.
    pub(crate) fn remove_approver(&mut self, name: &Name) -> Result<(), Rejection> {
        let rules = &mut self.rules.active;
        let needs_all = |rule: &ApprovalRule| rule.operators.len() <= rule.required.into();
        if let Some((scope, _)) =
            rules.iter().find(|(_, rule)| rule.operators.contains(name) && needs_all(rule))
        {
            return Err(ApprovalRejection::LastApprovers(name.clone(), scope.clone()).into());
        }
        rules.values_mut().for_each(|rule| _ = rule.operators.remove(name));
        Ok(())
    }
}

impl State {
    /// True if a rule holds for this partition.
    pub fn is_guarded(&self, partition: PartitionId) -> bool {
        !self.approvals.rules.active.is_empty() && self.rule_in(partition).is_some()
    }

    /// True if an action has to satisfy a rule.
    pub fn needs_approval(&self, action: &GuardedAction) -> bool {
        !self.rules_for(action).is_empty() && !self.is_harmless(action)
    }

    /// True if a rule names `approver`, and `operator` matters for what that rule guards. The approver of one partition
    /// has no say about the operators of other partitions, unless it manages the whole group anyway.
    pub fn oversees(&self, approver: &Name, operator: &Name) -> bool {
        let manages_group = self.operator_role(approver) == Ok(OperatorRole::of_group(false));
        let reaches = |partition| {
            self.operator_role(operator)
                .is_ok_and(|role| role.partitions().is_none_or(|own| own.contains(partition)))
        };
        let mut own =
            self.approvals.rules.active.iter().filter(|(_, rule)| rule.operators.contains(approver));
        own.any(|(scope, rule)| match scope {
            RuleScope::Group => true,
            RuleScope::Partition(name) => manages_group || rule.operators.contains(operator) || reaches(name),
        })
    }

    fn rule_in(&self, partition: PartitionId) -> Option<Rule<'_>> {
        self.approvals.rule_named(&self.partitions.get(partition)?.name)
    }

    pub(super) fn rules_for(&self, action: &GuardedAction) -> BTreeMap<&RuleScope, &ApprovalRule> {
        let all = || self.approvals.rules.active.iter();
        // A new member or recovery key gets the keys of all partitions. Without a rule for the group, each has a say.
        let has_group_rule = self.approvals.rule(&RuleScope::Group).is_some();
        let of_group = all().filter(|(scope, _)| !has_group_rule || **scope == RuleScope::Group);
        match action {
            A::Delete(name, _)
            | A::ForceDelete(name, _)
            | A::Modify(name, _)
            | A::ChangeValues(name, _)
            | A::Use(name, _)
            | A::SetPin(name, _)
            | A::Partition(name, _) => BTreeMap::from_iter(self.approvals.rule_named(name)),
            A::Copy(objects, _) if objects.iter().all(|id| self.object(*id).is_some()) => objects
                .iter()
                .filter_map(|id| self.rule_in(self.partitions.placement(*id).partition))
                .collect(),
            A::AddClient(name, _, new) => {
                BTreeMap::from_iter(self.approvals.rule_named(new.partition.as_ref().unwrap_or(name)))
            }
            A::ReplaceClient(name, _)
            | A::LoginByCertificate(name)
            | A::ReadableKeys(name)
            | A::IssueToken(name, _)
            | A::BindJwt(name, ..) => {
                let grants = self.partitions.grants().of(&Principal::of_application(name));
                grants.into_iter().filter_map(|(partition, _)| self.rule_in(partition)).collect()
            }
            A::ResumeClients(Some(client)) => self
                .partitions
                .grants()
                .of(client)
                .into_iter()
                .filter_map(|(partition, _)| self.rule_in(partition))
                .collect(),
            A::ResumeClients(None) => all().collect(),
            A::ReplaceOperator(name, _) | A::RemoveOperator(name) | A::ResumeOperator(name) => {
                of_group.chain(all().filter(|(_, rule)| rule.operators.contains(name))).collect()
            }
            A::SetRule(scope, _) if self.approvals.rule(scope).is_some() => {
                self.approvals.rule(scope).into_iter().chain(self.approvals.rule(&RuleScope::Group)).collect()
            }
            A::SetRule(..)
            | A::Copy(..)
            | A::AddOperator(..)
            | A::SetOperatorScope(..)
            | A::Invite(..)
            | A::RemoveMember(_)
            | A::AcceptTokens(_)
            | A::SetOption(_)
            | A::SetRecoveryKeys(_) => of_group.collect(),
        }
    }

    /// True if it widens nothing in this state. So a command can be run again if its answer was lost, or if a later one
    /// of its changes has had to wait for approval.
    fn is_harmless(&self, action: &GuardedAction) -> bool {
        let is_public = |id: &ObjectId| {
            self.object(*id)
                .is_some_and(|row| matches!(row.class, ObjectClass::PublicKey | ObjectClass::Certificate))
        };
        match action {
            A::Use(_, objects) | A::Copy(objects, _) => objects.iter().all(is_public),
            A::AddClient(name, key, _) | A::ReplaceClient(name, key) => self.applications.has(name, *key),
            A::AddOperator(name, key, _) | A::ReplaceOperator(name, key) => {
                self.access.has_operator(name, *key)
            }
            A::BindJwt(name, role, binding) => self.is_bound(name, role, binding),
            A::ResumeClients(client) => !self.has_suspended(client.as_ref()),
            A::ResumeOperator(name) => !self.is_suspended_operator(name),
            A::RemoveMember(member) => self.member(*member).is_none(),
            A::AcceptTokens(names) => names.is_subset(&self.lock.accepted_names),
            A::LoginByCertificate(name) => {
                self.access.certificate_logins.contains(&Principal::of_application(name))
            }
            A::ReadableKeys(name) => self.clients.key_defaults(name) == Some(KeyDefaults::Readable),
            A::SetRule(scope, rule) => self.approvals.rules.active.get(scope) == rule.as_ref(),
            A::SetOption(option) => {
                let mut options = self.options;
                options.set(*option);
                options == self.options
            }
            // `partition create` sets the first PINs.
            A::SetPin(name, role) => self.partitions.named(name).is_ok_and(|(id, _)| {
                let is_granted = id.is_default()
                    || self.partitions.grants().clients().any(|who| self.role_in(who, id).is_some());
                !is_granted
                    && self.partition_usage(id).objects + self.deleted.kept_usage(id).objects == 0
                    && self.pins_in(id).pin(*role).hash.is_none()
            }),
            A::Partition(name, change) => {
                self.partitions.named(name).is_ok_and(|(id, partition)| match change {
                    PartitionChange::Grant(client, role) => self.role_in(client, id) >= Some(*role),
                    PartitionChange::GrantScope(client, role, scope) => {
                        self.role_in(client, id) >= Some(*role)
                            && !GrantScope::widens(self.scope_of(client, id), scope.as_ref())
                    }
                    PartitionChange::Set(settings) => {
                        settings.keep_deleted_seconds >= Some(partition.keep_deleted_seconds)
                    }
                    PartitionChange::RefuseUnlocked(_) => !partition.refuses_unlocked_keys,
                    _ => false,
                })
            }
            _ => false,
        }
    }

    pub(crate) fn set_approval_rule(
        &mut self,
        scope: RuleScope,
        rule: Option<ApprovalRule>,
    ) -> Result<(), Rejection> {
        if let RuleScope::Partition(name) = &scope {
            self.partitions.named(name)?;
        }
        rule.iter().try_for_each(|rule| self.check_rule(&scope, rule))?;
        if rule.is_some() && self.approvals.rule(&scope).is_none() {
            // Nobody has approved them.
            self.invites.clear();
        }
        let ApprovalRules { active, suspended } = &mut self.approvals_mut().rules;
        suspended.remove(&scope);
        active.remove(&scope);
        active.extend(rule.map(|rule| (scope, rule)));
        self.drop_requests_without_rule();
        Ok(())
    }

    fn check_rule(&self, scope: &RuleScope, rule: &ApprovalRule) -> Result<(), Rejection> {
        for name in &rule.operators {
            if self.operator_role(name)? == OperatorRole::BackupOnly {
                return Err(ApprovalRejection::BackupOnly(name.clone()).into());
            }
            if self.has_key_from_before_restore(name) {
                return Err(ApprovalRejection::KeyFromBeforeRestore(name.clone()).into());
            }
        }
        if !(1..=rule.operators.len()).contains(&rule.required.into())
            || rule.operators.len() > APPROVERS_MAX
            || !limits::APPROVAL_LIFE_SECONDS.contains(&rule.life_seconds)
        {
            return Err(malformed("a value of the rule is out of range: see 'keyraft approval set --help'"));
        }
        if self.approvals.rule(scope).is_none() && self.approvals.rules.active.len() >= APPROVAL_RULES_MAX {
            return Err(malformed("too many partitions have a rule of their own: set one for the group"));
        }
        if self.recovery_fingerprints().is_empty() {
            return Err(ApprovalRejection::NoRecoveryKey.into());
        }
        Ok(())
    }

    /// Their commands now run without using them up, so they could run a second time under a later rule.
    fn drop_requests_without_rule(&mut self) {
        let mut open = self.approvals.open.clone();
        open.retain(|_, open| !self.status_of(open).rules.is_empty());
        self.approvals_mut().open = open;
    }

    /// For a group that is restored with a recovery key that cannot sign. No operator's folder reaches it, so nobody could
    /// ever approve anything.
    pub fn suspend_approval_rules(&mut self) {
        let ApprovalRules { active, suspended } = &mut self.approvals_mut().rules;
        suspended.append(active);
    }
}

// Which entries need approval. The match has no wildcard, so a new command does not compile until it is listed.

#[deny(clippy::wildcard_enum_match_arm)]
impl State {
    /// Refuses a command that needs an approval which it does not have.
    ///
    /// # Errors
    /// [`ApprovalRejection::Missing`].
    pub fn check_approved(&self, command: &Command) -> Result<(), Rejection> {
        self.approved_step(command).map(drop)
    }

    /// The same, with the step that the command uses up if it succeeds.
    pub(crate) fn approved_step(&self, command: &Command) -> Result<Option<StepId>, Rejection> {
        if self.approvals.rules().active.is_empty() {
            return Ok(None);
        }
        let Some(action) = self.action_of(command).filter(|action| self.needs_approval(action)) else {
            return Ok(None);
        };
        let only_restricts = self.supports(Feature::KeyUses)
            && matches!(command, Command::ChangeObjects { change: ObjectChange::Restrict { .. }, .. });
        let includes = |approved: &A| match (&action, approved) {
            // A locked key is marked when it is copied to a group that is not locked.
            (A::Modify(_, key), A::Copy(all, _)) => all.contains(key),
            // A version of a key ring stops encrypting before the next one leaves. Only the primary sees which they are.
            (
                A::Modify(own, _),
                A::Delete(name, _)
                | A::ForceDelete(name, _)
                | A::Modify(name, _)
                | A::Partition(name, PartitionChange::Move(..)),
            ) => only_restricts && own == name,
            _ => false,
        };
        match self.find_begun(|_, step| step.action == action) {
            None if self.find_begun(|_, step| includes(&step.action)).is_none() => {
                Err(ApprovalRejection::Missing(Box::new(action)).into())
            }
            step => Ok(step),
        }
    }

    /// The partition of an entry, and whether an operator has made it. One without an author may be an operator's.
    fn origin_of(&self, author: &Authorship) -> Option<(Name, bool)> {
        let (partition, is_operator) = match author {
            Authorship::Checked(author) | Authorship::Scoped(author, _) => {
                (author.partition, author.who.is_operator())
            }
            Authorship::Unchecked(_) => (PartitionId::DEFAULT, true),
        };
        Some((self.partitions.get(partition)?.name.clone(), is_operator))
    }

    fn action_of(&self, command: &Command) -> Option<A> {
        use {Command as C, LockChange as L, ObjectChange as O, PinChange as P};
        match command {
            C::ChangeObjects { author, change, .. } => {
                let (partition, is_operator) = self.origin_of(author)?;
                match change {
                    O::Remove { objects, kind: DeletionKind::Forced, .. } => {
                        Some(A::ForceDelete(partition, objects.clone()))
                    }
                    O::Remove { objects, .. } => is_operator.then(|| A::Delete(partition, objects.clone())),
                    O::Destroy(object, DeletionKind::Forced, _) => {
                        Some(A::ForceDelete(partition, vec![*object]))
                    }
                    O::Destroy(object, ..) => is_operator.then(|| A::Delete(partition, vec![*object])),
                    O::Replace(object) | O::Restrict { object, .. } | O::RestrictProtected { object, .. } => {
                        is_operator.then_some(A::Modify(partition, object.content.object))
                    }
                    O::Value(write) if is_operator && self.supports(Feature::GuardedValues) => {
                        match &write.action {
                            ValueAction::Put(new) => (new.content.version != FIRST_VERSION)
                                .then_some(A::Modify(partition, new.content.object)),
                            ValueAction::Delete(objects, _) => Some(A::Delete(partition, objects.clone())),
                            ValueAction::Nothing(_) => None,
                        }
                    }
                    O::Transact(transaction) => {
                        A::of_values(partition, transaction.existing_objects()).filter(|_| is_operator)
                    }
                    O::Lease(LeaseChange::End(lease, _)) => {
                        A::of_values(partition, self.guarded_values_of(*lease)).filter(|_| is_operator)
                    }
                    O::Lease(LeaseChange::Grant(..)) | O::CreatePrepared { .. } => None,
                    O::Create { .. } | O::CreateRecorded { .. } | O::Restore { .. } | O::Value(_) => None,
                }
            }
            C::ChangePin { author, role, change } => match change {
                P::Set { .. } | P::SetKeepingOld { .. } => {
                    let (partition, is_operator) = self.origin_of(author)?;
                    is_operator.then_some(A::SetPin(partition, *role))
                }
                P::CountDown(..) | P::Reencrypt(..) | P::CountAttempt(..) => None,
                P::ClearAttempts | P::ForgetAttempt(_) => None,
            },
            C::Manage { change, .. } => A::of_change(change),
            C::Tokens(TokenChange::Add { token, .. }) if matches!(token.origin, TokenOrigin::Operator(_)) => {
                Some(A::IssueToken(token.client.clone(), token.life))
            }
            // A login needs a TLS key or a binding that was approved.
            C::Tokens(_) => None,
            C::SetOption(option) => A::of_option(*option),
            C::Invite { expires, at, serving_role, .. } => {
                Some(A::Invite(expires.0.saturating_sub(at.0) / 1000, *serving_role))
            }
            C::RemoveMember { member } | C::EndMembership { member, .. } => Some(A::RemoveMember(*member)),
            C::AddClient { name, tls, host_config } => Some(A::of_certification(
                name.clone(),
                *tls,
                Certification::of_default_client(host_config.clone()),
            )),
            C::AddOperator { name, tls, is_read_only } => {
                Some(A::AddOperator(name.clone(), *tls, OperatorRole::of_group(*is_read_only)))
            }
            C::Lock(change) => match &**change {
                L::Accept(name) => Some(A::AcceptTokens([name.clone()].into())),
                L::Begin(_, names) => Some(A::AcceptTokens(names.clone())),
                // It installs only the keys with which its ceremony was begun.
                L::InstallForNewKeys { .. } => None,
                L::Init(..) | L::Report(..) | L::Install { .. } | L::Received(_) | L::End(_) => None,
                L::RetireTransportKey(_) | L::SetTransportKey(..) | L::Closed(_) | L::Erased(..) => None,
            },
            C::Rotation(RotationChange::SetRecoveryKeys(change)) => {
                Some(A::SetRecoveryKeys(change.keys().iter().map(|key| Fingerprint::of(key)).collect()))
            }
            C::Rotation(_) | C::RetireLabels(..) | C::ReleaseRecords(..) => None,
            // An admission needs an invitation.
            C::Bootstrap(_) | C::Upgrade(_) | C::MarkTerm(_) | C::MarkFormed | C::Admit { .. } => None,
            C::Announce { .. } | C::SetServingRole { .. } | C::SetPriority { .. } | C::SetWeight { .. } => {
                None
            }
            C::ChangeAddress(_) | C::ConfirmFence { .. } | C::EnterInSync { .. } | C::ReachInSync { .. } => {
                None
            }
            C::LeaveInSync { .. } | C::CountRetry { .. } | C::RequestReadmission { .. } => None,
            C::ReserveIds { .. } | C::CompareFailed { .. } | C::Finalize { .. } | C::AgeKept { .. } => None,
            C::RecordBackup(_) | C::RecordOrigins(_) | C::RemoveClient { .. } | C::Approval(..) => None,
            C::ReplaceAuthority(_) | C::ChangeKmipAuthority(_) | C::ConfirmRevocations { .. } => None,
            C::RenewLease(..) | C::ExpireLeases(..) | C::DropEarlierContents(_) | C::ReleaseIds(_) => None,
            // The command within it is checked by itself.
            C::Once(..) | C::Issued(..) => None,
        }
    }
}
