//! Applies a command: dispatches it to the code for its kind, and checks what is common to all.

use super::{
    Applied, Author, Authorship, Command, CommandResult, Effects, PinChange, Rejection, RequestContext,
    RequestState, State, malformed,
};
use crate::objects::writer::ObjectWriter;
use crate::values::changes::DataBefore;
use keyraft_core::domain::{
    ClientRole, GroupOption, KeyIssuer, LogIndex, OperatorRole, PartitionId, Principal,
};

pub(super) fn apply(state: &mut State, index: LogIndex, mut command: Command) -> Effects {
    // A replay after an incomplete write, or after a checkpoint that is ahead of the log. The entry was
    // already applied.
    if index <= state.applied {
        return Effects::default();
    }
    state.applied = index;
    let before = DataBefore::of(state, &command);
    let carried = command.take_record();
    let applied = (carried.as_ref().map_or(Ok(()), |(_, record)| state.check_writable(record.generation)))
        .and_then(|()| dispatch(state, index, command));
    let mut effects = applied.unwrap_or_else(|rejection| Effects {
        outcome: CommandResult::Rejected(rejection),
        ..Effects::default()
    });
    if let Some(carried) = carried {
        state.carried_records.keep(index, carried, &effects.outcome);
    }
    effects.data_changes = before.changes(state);
    if effects.group_data_changed {
        state.access.changed = index;
    }
    effects
}

fn dispatch(state: &mut State, index: LogIndex, command: Command) -> Applied {
    if let Command::Bootstrap(bootstrap) = command {
        return state.bootstrap(index, *bootstrap);
    }
    if state.group.is_none() {
        return Err(Rejection::NotBootstrapped);
    }
    // A repeated request gets its first result.
    if let Command::CompareFailed { request, .. }
    | Command::ChangeObjects { request, .. }
    | Command::Once(request, _)
    | Command::Manage { request, .. } = &command
        && let Some(known) = state.requests.check(request, index)?
    {
        return Ok(Effects { outcome: CommandResult::Request(known), ..Effects::default() });
    }
    let (approved, revocation) = (state.approved_step(&command)?, state.revocation_by(&command));
    let effects = execute(state, index, command)?;
    if !matches!(effects.outcome, CommandResult::Request(RequestState::Rejected(_))) {
        approved.into_iter().for_each(|step| state.approvals_mut().use_up(step));
        revocation.into_iter().for_each(|revocation| state.record_revocation(revocation));
    }
    Ok(effects)
}

/// A rejection is recorded too, because a delayed copy of the request must not succeed after its sender was told that it
/// had failed. The exceptions are those after which the same request is made again.
fn execute_once(state: &mut State, index: LogIndex, request: &RequestContext, command: Command) -> Applied {
    let (result, effects) = match dispatch(state, index, command) {
        Ok(effects) => (RequestState::Applied, effects),
        Err(again @ (Rejection::StaleGeneration(_) | Rejection::Approval(_))) => return Err(again),
        Err(rejection) => (RequestState::Rejected(rejection), Effects::default()),
    };
    state.requests.record(request, index, result.clone());
    Ok(Effects { outcome: CommandResult::Request(result), ..effects })
}

fn execute_issued(
    state: &mut State,
    index: LogIndex,
    issuer: KeyIssuer,
    request: Option<RequestContext>,
    command: Command,
) -> Applied {
    let before =
        state.key_before(&command).ok_or_else(|| malformed("this entry lists no key of a client"))?;
    dispatch(state, index, command.once(request)).inspect(|_| state.record_issuer(before, issuer))
}

fn execute(state: &mut State, index: LogIndex, command: Command) -> Applied {
    match command {
        Command::Bootstrap(_) => Err(Rejection::AlreadyBootstrapped),
        Command::Invite { id, secret_hash, expires, at, serving_role } => {
            state.create_invite(id, secret_hash, expires, at, serving_role)
        }
        Command::Admit { invite, at, info } => state.admit(index, invite, at, *info),
        Command::Announce { member, info } => state.announce(index, member, *info),
        Command::RemoveMember { member } => state.end_membership(member, false, None),
        Command::EndMembership { member, has_stopped, join_secret } => {
            state.end_membership(member, has_stopped, join_secret)
        }
        Command::ConfirmRevocations { members, up_to } => Ok(state.confirm_revocations(&members, up_to)),
        Command::Once(request, command) => execute_once(state, index, &request, *command.0),
        Command::Issued(issuer, request, command) => {
            execute_issued(state, index, issuer, request, *command.0)
        }
        Command::EnterInSync { member } => state.enter_in_sync(index, member),
        Command::ReachInSync { member, reached } => state.reach_in_sync(index, member, reached),
        Command::LeaveInSync { member, reason } => state.members.leave_in_sync(index, member, reason),
        Command::ReserveIds { member, count } => {
            state.member(member).ok_or(Rejection::NoSuchMember(member))?;
            state.object_ids.reserve(member, count)
        }
        Command::ReleaseIds(ids) => Ok(state.object_ids.release(ids)),
        Command::ChangeObjects { request, author, change, .. } => {
            let author = state.author_with_role(author, ClientRole::Officer)?;
            ObjectWriter { state, request: &request, author: &author }.apply(change)
        }
        Command::ReleaseRecords(member, up_to) => {
            state.carried_records.release(member, up_to);
            Ok(Effects::default())
        }
        Command::RetireLabels(author, labels) => state.retire_labels(&author, labels),
        Command::Finalize { finalizations } => state.finalize(index, finalizations),
        Command::AgeKept { since, elapsed_ms } => Ok(state.age_kept(since, elapsed_ms)),
        Command::RenewLease(author, lease) => {
            state.check_role(&author.who, author.partition, ClientRole::Officer)?;
            Ok(state.renew_lease(&author, lease))
        }
        Command::ExpireLeases(at, due) => Ok(state.expire_leases(at, &due)),
        Command::DropEarlierContents(partition) => Ok(state.drop_earlier_contents(partition)),
        Command::SetOption(option) => state.set_option(index, option),
        // A group without partitions has no old PINs, so its entry never means one.
        Command::ChangePin {
            author: Authorship::Unchecked(_),
            role,
            change: PinChange::Reencrypt(version, hash),
        } => {
            state.check_writable(hash.generation)?;
            state.pins.default.reencrypt(role, version, hash)
        }
        Command::ChangePin { author, role, change } => {
            let sets = matches!(change, PinChange::Set { .. } | PinChange::SetKeepingOld { .. });
            let author =
                state.author_with_role(author, if sets { ClientRole::Officer } else { ClientRole::User })?;
            state.change_pin(index, author.who, (author.partition, role), change)
        }
        Command::AddClient { name, tls, host_config } => state.add_client(name, tls, host_config),
        Command::RemoveClient { name } => state.remove_client(name),
        Command::AddOperator { name, tls, is_read_only } => {
            state.add_operator(name, tls, &OperatorRole::of_group(is_read_only))
        }
        Command::Tokens(change) => state.change_tokens(change),
        Command::Approval(at, change) => state.change_approvals(at, *change),
        Command::Manage { request, change } => state.manage(index, &request, *change),
        Command::SetServingRole { member, serving_role } => {
            state.members.set_serving_role(index, member, serving_role)
        }
        Command::ChangeAddress(change) => state.change_address(change),
        Command::Rotation(change) => state.change_rotation(change),
        Command::ReplaceAuthority(authority) => state.replace_authority(authority),
        Command::ChangeKmipAuthority(change) => state.change_kmip_authority(change),
        Command::Lock(change) => state.change_lock(*change),
        Command::MarkTerm(_) => Ok(Effects::default()),
        Command::MarkFormed => {
            state.is_marked_formed = true;
            Ok(Effects::default())
        }
        Command::Upgrade(level) => state.upgrade(level),
        Command::RecordBackup(point) => state.record_backup(point),
        Command::RecordOrigins(origins) => Ok(state.record_origins(origins)),
        Command::CountRetry { member } => state.members.count_retry(index, member),
        Command::RequestReadmission { member } => state.members.request_readmission(index, member),
        Command::SetWeight { member, weight } => state.set_weight(member, weight),
        Command::SetPriority { member, priority } => state.members.set_priority(index, member, priority),
        Command::ConfirmFence { member, since } => state.confirm_fence(member, since),
        Command::CompareFailed { request, object, version } => {
            state.record_failed_comparison(index, &request, object, version)
        }
    }
}

impl State {
    fn author_with_role(&self, author: Authorship, role: ClientRole) -> Result<Author, Rejection> {
        let (author, decided) = match author {
            Authorship::Checked(author) => (author, LogIndex(0)),
            Authorship::Scoped(author, decided) => (author, decided),
            Authorship::Unchecked(who) => {
                let who = who.unwrap_or_else(Principal::operator);
                return Ok(Author { who, partition: PartitionId::DEFAULT });
            }
        };
        self.check_role(&author.who, author.partition, role)?;
        // A scope takes nothing from what a user may change, which is the count of its wrong PINs.
        if role == ClientRole::Officer {
            self.check_scope(&author, decided)?;
        }
        Ok(author)
    }

    fn set_option(&mut self, index: LogIndex, option: GroupOption) -> Applied {
        option.check().map_err(malformed)?;
        match option {
            GroupOption::IsolatedService(value) => self.set_isolated_service(index, value),
            other => self.options.set(other),
        }
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }
}
