//! `ceremony`: the changes of a locked group that need the private recovery key.
//!
//! That key stays on an offline machine, so a ceremony is an exchange of two files. A member writes a request,
//! `ceremony answer` turns it into an answer on that machine, and `ceremony apply` gives the answer to the group. The
//! offline machine cannot ask the group whose public keys the request has, so a person confirms their fingerprints.

mod answer; // the steps that need no member
pub(super) mod fingerprints; // confirms public keys
pub(super) mod request; // begins a ceremony

pub use answer::answer_ceremony;

use std::collections::BTreeSet;

use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, CeremonyId, CeremonyPurpose, ObjectClass,
};
use keyraft_custody::ceremony_file::AnswerFile;
use keyraft_protocol::{CeremonyAnswer, CeremonyRequest, LockStatus};

use super::key::copy::apply_copy;
use super::prelude::*;
use crate::files::ceremony_file;
use crate::files::text_file::check_creatable;
use crate::output::{LockView, RunningCeremony, ceremony_line};
use crate::process;
use crate::recovery_key::files::check_absent;
use answer::{AnswerOptions, show_file};
use request::{RequestOptions, begin_ceremony, plan_ceremony};

/// Use the offline recovery key to give a locked group's SMK to new members, or to replace that SMK
#[derive(Debug, Subcommand)]
pub enum CeremonyCommand {
    /// Begin a ceremony for all running members whose tokens lack the locked SMK, and write its request
    Request {
        #[command(flatten)]
        request: RequestOptions,
        /// Replace the locked SMK in all tokens
        #[arg(long)]
        rotate: bool,
    },
    /// Show the running ceremony and this member's fingerprint, or the contents of a ceremony's file
    Show {
        /// A request, an answer or a share. Needs no member
        file: Option<PathBuf>,
        /// Print only this member's fingerprint
        #[arg(long, conflicts_with = "file")]
        fingerprint: bool,
    },
    /// Answer a request with the recovery key. Needs no member, network or configuration
    Answer(AnswerOptions),
    /// Deliver the file from 'keyraft ceremony answer' to the members
    Apply {
        /// File written by 'keyraft ceremony answer'
        answer: PathBuf,
        /// Wait until the ceremony has ended and its members are in sync, at most for --timeout
        #[arg(long)]
        wait: bool,
    },
    /// End the running ceremony. The members destroy their transport keys, which makes the ceremony's answer useless
    Cancel,
}

impl Action for CeremonyCommand {
    const TASK: Task = Task::ManageGroup(8);
    const EXAMPLES: &[&str] = &[
        "ceremony request --out request",
        "ceremony answer request --recovery-key recovery.key --out answer",
        "ceremony apply answer --wait",
        "ceremony request --rotate --out request --life 1h",
        "ceremony answer request --recovery-key share-1 --recovery-key share-4 --out answer",
        "ceremony show",
        "ceremony show request",
        "ceremony cancel",
    ];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Answer(options) => {
                process::apply_embedded_environment()?;
                process::harden_process()?;
                // Few users may keep memory out of swap, and the others have to answer too.
                let _ = process::lock_memory();
                runtime(false)?.block_on(answer_ceremony(options, global.json))
            }
            Self::Show { file: Some(file), .. } => show_file(file),
            _ => self.at_member(global),
        }
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Request { request, rotate } => {
                let purpose = if *rotate { CeremonyPurpose::Rotate } else { CeremonyPurpose::Deliver };
                begin_ceremony(client, plan_ceremony(client, purpose, request).await?, &request.out).await
            }
            Self::Show { fingerprint, .. } => show(client, *fingerprint, global).await,
            Self::Apply { answer, wait } => match ceremony_file::read(answer)? {
                AnswerFile::Smk(answer) => apply(client, *answer, *wait).await,
                AnswerFile::Copy(answer) => apply_copy(client, &answer).await,
            },
            Self::Cancel => {
                let id = client.request(typed::cancel_ceremony()).await?.map(|id| id.to_string());
                let text = id
                    .as_ref()
                    .map_or("no ceremony was running".into(), |id| format!("ceremony {id} is cancelled"));
                let text = format!("{text}\n\nNext, 'keyraft status' says whether another one is due");
                Ok(CommandOutput::done(text).with(Cancelled { ceremony: id }))
            }
            Self::Answer(_) => Err(needs_no_member()),
        }
    }
}

async fn show(client: Requests<'_>, only_fingerprint: bool, global: &Global) -> Result<CommandOutput> {
    // Otherwise any member answers, and its fingerprint could be taken for another's.
    let is_one_member = global.operator.is_none() || global.via.is_some();
    if only_fingerprint && !is_one_member {
        return Err(CommandError::usage("a fingerprint concerns one member", "name its address with --via"));
    }
    let group = client.status().await?;
    let request = typed::lock_status();
    let is_known = group.supports(request.request.info().feature);
    let lock = if is_known { client.request(request).await? } else { None };
    let view = running_ceremony(&group, lock.as_ref(), is_one_member);
    match view.json["fingerprint"].as_str() {
        _ if !only_fingerprint => Ok(view),
        Some(fingerprint) => Ok(CommandOutput::new(fingerprint, view.json.clone())),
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

async fn apply(client: Requests<'_>, answer: CeremonyAnswer, wait: bool) -> Result<CommandOutput> {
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
            work => return Ok(applied_answer(request.id, is_repeated, work, &lock)),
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

/// `ceremony show`. `is_one_member` says that both answers are from the member that the operator has chosen.
fn running_ceremony(group: &GroupStatus, lock: Option<&LockStatus>, is_one_member: bool) -> CommandOutput {
    let (member, ceremony) = (group.answered_by, lock.and_then(|lock| lock.ceremony.as_ref()));
    let own =
        lock.and_then(|lock| lock.own.transport_key).filter(|_| is_one_member).map(|key| key.to_string());
    let mut text = ceremony.map_or("no ceremony is running".into(), ceremony_line);
    match &own {
        Some(key) => text += &format!("\nfingerprint of this member, {member}:\n    {key}"),
        None if is_one_member
            && ceremony.is_some_and(|it| !it.is_applied && it.receivers.contains(&member)) =>
        {
            text += &format!("\n{member} has restarted, and lost its transport key: repeat the request");
        }
        None => {}
    }
    text += &match (lock, ceremony) {
        (None, _) => "\n\nThe group is not locked: see 'keyraft lock --help'".into(),
        (_, Some(ceremony)) if !ceremony.is_applied => {
            "\n\nNext, confirm each receiver's own fingerprint in 'keyraft ceremony answer'".into()
        }
        (Some(lock), _) => next_step(lock),
    };
    let json =
        Shown { ceremony: ceremony.map(RunningCeremony::new), member: member.to_string(), fingerprint: own };
    CommandOutput::new(text, json)
}

/// `ceremony apply`.
fn applied_answer(
    id: CeremonyId,
    is_repeated: bool,
    work: Option<String>,
    lock: &LockStatus,
) -> CommandOutput {
    let view = LockView::new(lock);
    let json = Applied {
        ceremony: id.to_string(),
        repeated: is_repeated,
        finished: work.is_none(),
        lock: view.json,
    };
    let notes: String = view.notes.iter().flat_map(|note| ["\nnote: ", note.as_str()]).collect();
    let verb = if is_repeated { "was applied before" } else { "is applied" };
    let rest = match work {
        Some(work) => format!(", but {work}\n\nNext, follow its progress with 'keyraft status'"),
        None => format!("{}{notes}{}", view.text, next_step(lock)),
    };
    CommandOutput::done(format!("the answer of ceremony {id} {verb}{rest}")).with(json)
}

fn next_step(lock: &LockStatus) -> String {
    match &lock.due[..] {
        [] => "\n\nNext, check 'keyraft status'. No further ceremony is due".into(),
        due => format!(
            "\n\nNext:{}",
            due.iter().map(|step| format!("\n  - {}", printable(step))).collect::<String>()
        ),
    }
}

fields! {
    struct Applied { ceremony: String, repeated: bool, finished: bool, lock: serde_json::Value }
    struct Cancelled { ceremony: Option<String> }
    struct Shown { ceremony: Option<RunningCeremony>, member: String, fingerprint: Option<String> }
}

// `lock`.

const WHAT_IS_KNOWN: &str = "\
Keys that derive or are extractable stay unlocked until 'keyraft key lock'.

No device is known to keep locked keys. Emulations keep them only because they run on SoftHSM 2.6.1,
whose PKCS#11 calls give none away. SoftHSM 2.7.0 can be a full member, but derives from locked
keys. Run 'keyraft token check', and ask your vendor:
  - Does the device enforce CKA_UNWRAP_TEMPLATE and CKA_ALLOWED_MECHANISMS of an unwrapped AES key?
  - Can either be changed later?
  - Does every derivation respect CKA_DERIVE?
  - Does one of the vendor's own functions, or the security officer, export keys?";

/// Lock the group for good, so that locked keys cannot be taken from a suitable HSM. Begins a ceremony
#[derive(Debug, Args)]
#[command(after_help = WHAT_IS_KNOWN)]
pub struct Lock {
    #[command(flatten)]
    pub request: RequestOptions,
    /// Accept the token of the member with this name, even if keys can be taken from that token. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub accept_token: Vec<String>,
}

impl Action for Lock {
    const TASK: Task = Task::Dangerous(1);
    const EXAMPLES: &[&str] = &["lock --out request"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        check_absent(&global.config)?;
        check_creatable(&self.request.out)?;
        let mut plan = plan_ceremony(client, CeremonyPurpose::Lock, &self.request).await?;
        plan.accept.extend(self.accept_token.iter().cloned());
        let unlockable = count_unlockable(client).await?;
        let keys = format!(
            "Keys that stay UNLOCKED because they are extractable, readable or may derive, as EC keys do by \
         default: {unlockable}. So do those that are replicated by value. Afterwards, run \
         'keyraft key lock --all --dry-run' in each partition."
        );
        if global.should_ask() {
            confirm(&format!(
                "This locks the group: every new member and every new token will need the private recovery key. Once \
             the answer is applied, that cannot be undone.\n{keys}"
            ))?;
        }
        let mut view = begin_ceremony(client, plan, &self.request.out).await?;
        view.text = format!("{keys}\n\n{}", view.text);
        Ok(view.with(Unlockable { unlockable_keys: unlockable }))
    }
}

/// The number of keys whose attributes do not permit a lock.
async fn count_unlockable(client: Requests<'_>) -> Result<usize> {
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

fields! {
    struct Unlockable { unlockable_keys: usize }
}
