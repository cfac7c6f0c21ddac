//! The steps of a ceremony in the group, `lock` and `token accept`.

use super::key_copy;
use super::member_lookup::find_member;
use crate::ceremony_file;
use crate::cli::{CeremonyCommand, Global, Lock, RequestOptions};
use crate::confirmation::{confirm, should_ask};
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput, printable};
use crate::recovery_key::files::check_absent;
use crate::secret::shell_quote;
use crate::text_file::check_creatable;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, CeremonyPurpose, ObjectClass};
use keyraft_core::limits;
use keyraft_custody::ceremony_file::{AnswerFile, RequestFile};
use keyraft_protocol::{BeginCeremony, CeremonyAnswer, CeremonyRequest, GroupStatus, LockStatus, typed};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

/// Executes the commands of `ceremony` that need a member.
pub(super) async fn run(
    client: Requests<'_>,
    command: &CeremonyCommand,
    global: &Global,
) -> Result<CommandOutput, CommandError> {
    match command {
        CeremonyCommand::Request { request, rotate } => {
            let purpose = if *rotate { CeremonyPurpose::Rotate } else { CeremonyPurpose::Deliver };
            begin(client, plan(client, purpose, request).await?, &request.out).await
        }
        CeremonyCommand::Show { fingerprint, .. } => show(client, *fingerprint, global).await,
        CeremonyCommand::Apply { answer, wait } => match ceremony_file::read(answer)? {
            AnswerFile::Smk(answer) => apply(client, *answer, *wait).await,
            AnswerFile::Copy(answer) => key_copy::apply(client, &answer).await,
        },
        CeremonyCommand::Cancel => {
            let id = client.request(typed::cancel_ceremony()).await?.map(|id| id.to_string());
            let text = id
                .as_ref()
                .map_or("no ceremony was running".into(), |id| format!("ceremony {id} is cancelled"));
            let text = format!("{text}\n\nNext, 'keyraft status' says whether another one is due");
            Ok(CommandOutput::line(text, json!({"done": true, "ceremony": id})))
        }
        CeremonyCommand::Answer(_) => {
            Err(CommandError::usage("'ceremony answer' needs no running member", ""))
        }
    }
}

/// `lock`.
pub(super) async fn lock(
    client: Requests<'_>,
    options: &Lock,
    global: &Global,
) -> Result<CommandOutput, CommandError> {
    check_absent(&global.config)?;
    check_creatable(&options.request.out)?;
    let mut plan = plan(client, CeremonyPurpose::Lock, &options.request).await?;
    plan.accept.extend(options.accept_token.iter().cloned());
    let unlockable = count_unlockable(client).await?;
    let keys = format!(
        "Keys that stay UNLOCKED because they are extractable, readable or may derive, as EC keys do by \
         default: {unlockable}. So do those that are replicated by value. Afterwards, run \
         'keyraft key lock --all --dry-run' in each partition."
    );
    if should_ask(global.yes, global.json) {
        confirm(&format!(
            "This locks the group: every new member and every new token will need the private recovery key. Once \
             the answer is applied, that cannot be undone.\n{keys}"
        ))?;
    }
    let mut view = begin(client, plan, &options.request.out).await?;
    view.text = format!("{keys}\n\n{}", view.text);
    view.json["unlockable_keys"] = unlockable.into();
    Ok(view)
}

/// The number of keys whose attributes do not permit a lock.
async fn count_unlockable(client: Requests<'_>) -> Result<usize, CommandError> {
    let mut keys = BTreeSet::new();
    for row in client.partition_rows().await? {
        let objects = Requests { partition: row.id, ..client }.objects()?;
        for class in [ObjectClass::SecretKey, ObjectClass::PrivateKey] {
            for (attribute, value) in [(A::SENSITIVE, false), (A::EXTRACTABLE, true), (A::DERIVE, true)] {
                let template = [(A::CLASS, V::Number(class.number())), (attribute, V::Bool(value))];
                let (template, mut after) = (template.into(), None);
                loop {
                    let (found, more) = objects.find(&template, after).await?;
                    after = found.last().copied().filter(|_| more);
                    keys.extend(found);
                    if after.is_none() {
                        break;
                    }
                }
            }
        }
    }
    Ok(keys.len())
}

/// `token accept`.
pub(crate) async fn accept_token(client: Requests<'_>, name: &str) -> Result<CommandOutput, CommandError> {
    client.request(typed::accept_token(name.into())).await?;
    Ok(CommandOutput::done(format!(
        "one token of the member '{}' is accepted, even if keys can be taken from it\n\nNext, let that member join or \
         recover. 'keyraft status' then says whether the promise holds",
        printable(name)
    )))
}

async fn plan(
    client: Requests<'_>,
    purpose: CeremonyPurpose,
    options: &RequestOptions,
) -> Result<BeginCeremony, CommandError> {
    let mut plan = BeginCeremony { life_seconds: Some(options.life), ..BeginCeremony::from(purpose) };
    for member in &options.without {
        plan.without.insert(find_member(client, member).await?);
    }
    Ok(plan)
}

/// Begins a ceremony, and writes its request.
pub(super) async fn begin(
    client: Requests<'_>,
    plan: BeginCeremony,
    out: &Path,
) -> Result<CommandOutput, CommandError> {
    check_creatable(out)?;
    let request = client.request(typed::begin_ceremony(plan)).await?;
    let (mut view, file) = (output::ceremony_request(&request, None), shell_quote(out));
    ceremony_file::write(out, &RequestFile::Smk(request.into())).map_err(|problem| CommandError {
        help: "the ceremony has begun: repeat this with another --out, or run 'keyraft ceremony cancel'"
            .into(),
        ..problem
    })?;
    view.json["file"] = out.to_string_lossy().into();
    view.text += &format!(
        "\n\nNext, note the fingerprint on each receiver's own machine:\n    keyraft ceremony show\n\
         Then take the request to the machine with the recovery key:\n    \
         keyraft ceremony answer {file} --recovery-key KEY --out ANSWER"
    );
    Ok(view)
}

async fn show(
    client: Requests<'_>,
    only_fingerprint: bool,
    global: &Global,
) -> Result<CommandOutput, CommandError> {
    // Otherwise any member answers, and its fingerprint could be taken for another's.
    let is_one_member = global.operator.is_none() || global.via.is_some();
    if only_fingerprint && !is_one_member {
        return Err(CommandError::usage("a fingerprint concerns one member", "name its address with --via"));
    }
    let group = client.status().await?;
    let request = typed::lock_status();
    let is_known = request.request.check_level(group.feature_level).is_ok();
    let lock = if is_known { client.request(request).await? } else { None };
    let view = output::running_ceremony(&group, lock.as_ref(), is_one_member);
    match view.json["fingerprint"].as_str() {
        _ if !only_fingerprint => Ok(view),
        Some(fingerprint) => Ok(CommandOutput::line(fingerprint, view.json.clone())),
        None => Err(CommandError::new(
            Exit::NotFound,
            format!(
                "{} has no transport key: it is no receiver of a ceremony, or has restarted",
                group.answered_by
            ),
            "see 'keyraft ceremony show'",
        )),
    }
}

async fn apply(
    client: Requests<'_>,
    answer: CeremonyAnswer,
    wait: bool,
) -> Result<CommandOutput, CommandError> {
    let (deadline, request) = (Clock.now() + client.limit, answer.request.clone());
    let is_repeated = client.request(typed::apply_ceremony(answer)).await?;
    loop {
        let group = client.request(typed::status_at_read_index()).await?;
        let lock = client.request(typed::lock_status()).await?.unwrap_or_default();
        match remaining_work(&request, &group, &lock) {
            Some(_) if wait && Clock.now() < deadline && !is_interrupted(&request, &lock) => {}
            Some(work) if wait => {
                let what = format!("the answer is applied, but {work}");
                let help =
                    "'keyraft status' shows whether the group continues by itself, or needs another ceremony";
                return Err(CommandError::new(Exit::CheckFailed, what, help));
            }
            work => return Ok(output::applied_answer(request.id, is_repeated, work, &lock)),
        }
        tokio::time::sleep(limits::ROTATION_TASK_PAUSE).await;
    }
}

fn is_interrupted(request: &CeremonyRequest, lock: &LockStatus) -> bool {
    request.purpose.opens_smks() && lock.is_rewrapping && lock.ceremony.is_none()
}

/// Why an applied ceremony has not reached its purpose yet.
fn remaining_work(request: &CeremonyRequest, group: &GroupStatus, lock: &LockStatus) -> Option<String> {
    let is_running = lock.ceremony.as_ref().is_some_and(|running| running.id == request.id);
    if is_running || is_interrupted(request, lock) {
        return Some("not all keys are rewrapped yet".into());
    }
    if request.purpose == CeremonyPurpose::Lock && lock.is_locking {
        return Some("the group is not completely locked yet".into());
    }
    let is_receiver = |id| request.receivers.iter().any(|receiver| receiver.member == id);
    let behind = group.members.iter().find(|row| is_receiver(row.member) && !row.in_sync);
    behind.map(|row| format!("{} is not in sync yet", row.member))
}
