//! What the operator knows about a life, and what every step is made of: commands, and actions on machines.

use super::approvers::NAMES;
use super::audit::{Subject, Unrecorded, is_late};
use super::coverage;
use super::model::{Disk, Model, Versions};
use super::recovery_keys::{self, KeyNames};
use super::site::{Action, MACHINES, Site, block_on};
use super::state::{Key, Place, State};
use super::step::Step;
use super::view::{Values, View};
use derive_more::Display;
use keyraft::blocking::KeyRing;
use keyraft_client::objects::{Contender, LeaseTerm};
use keyraft_client::stream::Stream;
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{
    ApprovalId, ContentKey, FeatureLevel, Generation, ObjectId, PartitionId, Release, Revision,
};
use keyraft_engine::audit::Record;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::Requests;
use keyraft_protocol::{GroupStatus, typed};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

/// The time for an election after a start. It is not waited for: a step may also meet a group without a primary.
const START_PAUSE: Duration = Duration::from_millis(500);

/// The options of the commands that create a token.
pub const NEW_TOKEN: &str = "--create-token --token-so-pin-file @token-so-pin";

/// What a life checks.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Serialize, Deserialize)]
pub enum Check {
    /// A command that reported success had exactly the model's effect. One that failed had none, or said so.
    #[display("effects of commands")]
    Effects,
    /// If `status` says OK, every member holds the model's keys, and any one may be stopped.
    #[display("OK is true")]
    Verdict,
    /// An acknowledged key is in the group, or it is named and can be got back, unless every copy is gone.
    #[display("no lost key")]
    Keys,
    /// No member, however isolated, allows what a command has reported as taken away.
    #[display("revocations are final")]
    Finality,
    /// A watch gets every write once and in order, unless its revision is from an earlier epoch or the history is lost.
    #[display("watches")]
    Watches,
    /// An answered creation of a key, or change of a value, has its records in an audit log.
    #[display("audit records")]
    Audit,
    /// The documented steps bring the group back to OK. Without a loss or a rollback, no member has to be replaced.
    #[display("recovery")]
    Recovery,
    /// No member panics, or ends without a reason.
    #[display("processes")]
    Processes,
}

/// Why a life has failed.
#[derive(Clone, Debug, Display, Serialize, Deserialize)]
#[display("{check}: {text}")]
pub struct Violation {
    /// The check.
    pub check: Check,
    /// What it has found.
    pub text: String,
}

pub type Checked<T = ()> = Result<T, Violation>;

impl Check {
    pub(super) fn fails<T>(self, text: impl ToString) -> Checked<T> {
        Err(Violation { check: self, text: text.to_string() })
    }
}

/// How often each step was executed, each command has succeeded, and rare situations have occurred.
pub type Counts = BTreeMap<String, u64>;

/// What happens in a life.
pub enum Progress<'a> {
    /// A step begins.
    Step(&'a Step),
    /// A command and its result, or a verdict.
    Detail(std::fmt::Arguments<'a>),
}

pub struct Life<'a> {
    pub site: &'a mut dyn Site,
    pub model: Model,
    pub machines: [Machine; MACHINES],
    pub values: Values,
    pub backups: BTreeMap<u32, Backup>,
    pub snapshots: BTreeMap<u32, Snapshot>,
    /// The output of `status` on each machine that had one after the last step.
    pub statuses: BTreeMap<usize, Value>,
    /// What the members held then that were in sync and had a quorum.
    pub confirmed: BTreeMap<usize, View>,
    /// True if `status` said OK about all members then.
    pub is_ok: bool,
    /// True if a member may have lost something that it needs, since the group was last OK.
    pub is_damaged: bool,
    /// True once the group was OK in this cluster epoch, so that all members have a history to compare.
    pub compares_histories: bool,
    /// The member that has acknowledged a change since the last check.
    pub answered: Option<usize>,
    /// The members that are killed during the next step, and when.
    pub interruption: Option<(Vec<usize>, Duration)>,
    /// True while a step runs during which members are killed.
    pub is_interrupted: bool,
    /// The last version of each key before `key lock` has locked it.
    pub unlocked_versions: Vec<ContentKey>,
    /// The watch of each partition that has one.
    pub watches: BTreeMap<String, Watch>,
    /// The last lease or lock that the user has got.
    pub lease: Option<Lease>,
    /// The revision that each value had before the last step that tried to write it.
    pub earlier_revisions: BTreeMap<Place, Revision>,
    /// What `status` has to say after this step about values that the last backup lacks.
    pub has_newer_values: Option<bool>,
    /// The last keys whose deletion was reported as final.
    pub deleted_keys: Vec<(Place, ObjectId)>,
    /// True from a removal of the application that was reported as final until it may have been added again.
    pub is_application_revoked: bool,
    /// The last access tokens.
    pub tokens: Vec<super::access_tokens::Token>,
    pub ring: Ring,
    /// The last ciphertexts, signatures and HMACs of the service's rings.
    pub made: Vec<super::transit::Made>,
    /// The versions that steps have deleted from those rings.
    pub removed_versions: Vec<super::transit::RemovedVersion>,
    /// The partitions in which a step has tried to give the application a scope.
    pub scoped: BTreeSet<String>,
    pub mac: Option<OpenMac>,
    pub approvals: Approvals,
    pub unrecorded: Unrecorded,
    files: u32,
    counts: &'a mut Counts,
    pub progress: &'a mut dyn FnMut(Progress<'_>),
}

#[derive(Clone)]
pub struct Machine {
    /// The id of its member.
    pub member: Option<String>,
    pub is_running: bool,
    /// True if its token may not fit its data directory.
    pub may_lack_token: bool,
    /// The newest feature level of its program.
    pub level: FeatureLevel,
    /// Since when its member has certainly applied every entry in one process, and so has the history of values.
    pub steady_since: Option<Duration>,
}

impl Default for Machine {
    fn default() -> Self {
        Self {
            member: None,
            is_running: false,
            may_lack_token: false,
            level: Release::BUILT.newest_level,
            steady_since: None,
        }
    }
}

/// The machines that can return to one moment, with what they had, and whether their tokens may not have fitted.
pub type Snapshot = BTreeMap<usize, (Disk, bool)>;

/// What the model knows about a backup.
#[derive(Clone)]
pub struct Backup {
    /// What a restore of it may give.
    pub versions: Versions,
    /// Those whose keys it lists.
    pub listed: Versions,
    /// Its keys, except those whose value the model cannot tell.
    pub keys: BTreeMap<ObjectId, Key>,
    pub is_locked: bool,
    pub is_unconfirmed: bool,
    pub recovery_keys: KeyNames,
}

/// The revision of a write, the value's name, and its new content.
pub type Write = (Revision, String, Option<u32>);

/// A program that keeps a copy of a partition's values.
pub struct Watch {
    pub partition: PartitionId,
    pub revision: Revision,
    /// When it has reached that revision.
    pub since: Duration,
    /// No later change is in an envelope of an earlier generation.
    pub generation: Generation,
    pub contents: BTreeMap<String, u32>,
    /// The acknowledged writes that it has still to see.
    pub due: Vec<Write>,
    /// True once a new cluster epoch has begun.
    pub is_foreign: bool,
    /// True once the user may have been granted the partition anew, and so must not see the changes up to then.
    pub precedes_grant: bool,
    pub secret: WatchedSecret,
}

/// What may have happened to the secret since a watch has caught up. Each follows the one before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WatchedSecret {
    Unchanged,
    /// It is no longer as the watch knows it.
    Changed,
    /// A put or an undelete has given it a content, which the watch has to receive.
    Needed,
    /// That version was deleted or destroyed.
    Withdrawn,
}

#[derive(Clone)]
pub struct Lease {
    /// What the model calls it.
    pub number: u32,
    pub partition: String,
    /// The number of the PIN with which it was got.
    pub pin: u32,
    pub term: LeaseTerm,
    /// Some if it is that of a lock's entry.
    pub holder: Option<Contender>,
    /// True once a new cluster epoch has begun, in which the lock is lost.
    pub is_foreign: bool,
}

#[derive(Default)]
pub struct Ring {
    /// It outlives failovers and restores, and remembers the versions.
    pub handle: Option<KeyRing>,
    /// Each with the value of its key, and its plaintext.
    pub ciphertexts: Vec<(Vec<u8>, u32, [u8; 4])>,
    /// True once a minimum was raised and not certainly lowered again.
    pub may_have_minimum: bool,
}

pub struct OpenMac {
    pub stream: Stream,
    pub object: ObjectId,
    /// The value of the key.
    pub value: u32,
    pub partition: String,
    /// What one call makes of all parts.
    pub expected: Vec<u8>,
}

/// What the operator knows about its requests.
#[derive(Default)]
pub struct Approvals {
    /// True if the last command had to wait.
    pub has_waited: bool,
    /// True once an approved request may have been left open, with which a later command can run at once.
    pub may_have_leftovers: bool,
    /// Whether the command of `run-later` is approved. None if that is unknown.
    pub is_later_approved: Option<bool>,
    /// What a command has violated. Its caller only expects a result.
    pub violation: Option<String>,
}

/// The request that a command waits for.
pub fn request_of(result: &Result<Value, CommandError>) -> Option<ApprovalId> {
    let error = result.as_ref().err().filter(|error| error.exit == Exit::NeedsApproval)?;
    error.message.split_once("approval show ")?.1.split_once('\'')?.0.parse().ok().map(ApprovalId)
}

/// The rows of the members in the output of `status`.
pub fn rows(status: &Value) -> &[Value] {
    status["members"].as_array().map_or(&[], Vec::as_slice)
}

impl<'a> Life<'a> {
    /// Also writes the operator's files.
    pub fn new(
        site: &'a mut dyn Site,
        counts: &'a mut Counts,
        progress: &'a mut dyn FnMut(Progress<'_>),
    ) -> Self {
        let life = Self {
            site,
            model: Model::default(),
            machines: Default::default(),
            values: Values::default(),
            backups: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            statuses: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            is_ok: false,
            is_damaged: false,
            compares_histories: false,
            answered: None,
            interruption: None,
            is_interrupted: false,
            unlocked_versions: Vec::new(),
            watches: BTreeMap::new(),
            lease: None,
            earlier_revisions: BTreeMap::new(),
            has_newer_values: None,
            deleted_keys: Vec::new(),
            is_application_revoked: false,
            tokens: Vec::new(),
            ring: Ring::default(),
            made: Vec::new(),
            removed_versions: Vec::new(),
            scoped: BTreeSet::new(),
            mac: None,
            approvals: Approvals::default(),
            unrecorded: Unrecorded::default(),
            files: 0,
            counts,
            progress,
        };
        life.write("token-so-pin", b"so-pin-5678");
        recovery_keys::files().for_each(|(name, content)| life.write(&name, &content));
        life
    }

    pub fn count(&mut self, what: &str) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    pub fn note(&mut self, text: std::fmt::Arguments<'_>) {
        let now = self.site.now().as_secs_f64();
        (self.progress)(Progress::Detail(format_args!("{now:.3} {text}")));
    }

    /// A limit for the simulation, or a longer one for processes on a busy machine.
    pub fn patience(&self, seconds: u64) -> Duration {
        Duration::from_secs(if self.site.is_simulated() { seconds } else { 4 * seconds })
    }

    pub fn pause(&mut self, time: Duration) -> Checked {
        block_on(self.site, async { tokio::time::sleep(time).await });
        Ok(())
    }

    /// The argument for a file that does not exist.
    pub fn new_file(&mut self) -> String {
        self.files += 1;
        format!("@file-{}", self.files)
    }

    pub fn write(&self, name: &str, content: &[u8]) {
        let path = self.site.dir().join(name.trim_start_matches('@'));
        let file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
        file.and_then(|mut file| file.write_all(content)).expect("the operator's directory is writable");
    }

    /// [`Life::command`] without approvals.
    pub fn command_once(&mut self, machine: usize, line: &str) -> Result<Value, CommandError> {
        let (dir, timeout) = (self.site.dir(), format!("--timeout {}", self.patience(3).as_secs()));
        let words = line.split_whitespace().chain(timeout.split(' ').filter(|_| !line.contains("--timeout")));
        let path = |word: &str| {
            word.strip_prefix('@').map_or(word.into(), |name| dir.join(name).display().to_string())
        };
        let result = self.site.command(machine, &Vec::from_iter(words.map(path)));
        let name = coverage::drawn_command(line).expect("coverage.rs lists every command that is drawn");
        match &result {
            Ok(_) => {
                self.count(&format!("keyraft {name}"));
                self.note(format_args!("m{machine}: keyraft {line}: done"));
            }
            Err(error) => self.note(format_args!("m{machine}: keyraft {line}: {:?}: {error}", error.exit)),
        }
        result
    }

    /// Runs a command that may fail, and that changes nothing that the model knows.
    pub fn attempt(&mut self, machine: usize, line: &str) -> Checked {
        let _ = self.command(machine, line);
        Ok(())
    }

    /// Runs a command of `keyraft`, and again after each approval that it waits for. `@NAME` is a file of the operator.
    pub fn command(&mut self, at: usize, line: &str) -> Result<Value, CommandError> {
        let first = self.command_once(at, line);
        let is_partial =
            first.as_ref().is_err_and(|error| error.exit == Exit::NeedsApproval && line.starts_with("apply"));
        self.approve_and_repeat(at, line, first).map_err(|mut error| {
            // The last run does not know what the earlier ones have changed.
            error.message.extend(is_partial.then_some(" (only in part)"));
            error
        })
    }

    fn approve_and_repeat(
        &mut self,
        at: usize,
        line: &str,
        mut result: Result<Value, CommandError>,
    ) -> Result<Value, CommandError> {
        let mut approved = None;
        self.approvals.has_waited = request_of(&result).is_some();
        while let Some(id) = request_of(&result).filter(|id| approved != Some(*id)) {
            if !self.approve(at, id, 0) {
                return result;
            }
            result = self.command_once(at, line);
            if result.is_ok()
                && self.is_ok
                && self.model.undecided() == 0
                && !self.approvals.may_have_leftovers
            {
                self.approvals.violation = Some(format!("'{line}' has run with one of two approvals"));
            }
            if request_of(&result) != Some(id) || !self.approve(at, id, 1) {
                return result;
            }
            (result, approved) = (self.command_once(at, line), Some(id));
            if result.is_ok() {
                self.count("commands that were approved");
            } else if let Err(error) = self.command_once(at, &format!("approval cancel {id}")) {
                self.approvals.may_have_leftovers |= error.exit != Exit::NotFound;
            }
        }
        result
    }

    pub fn approve(&mut self, at: usize, id: ApprovalId, approver: usize) -> bool {
        let socket = self.site.socket(at);
        let member = Requests::new(&socket, self.patience(3));
        let result = block_on(self.site, self.values.approvers.approve(member, id, approver));
        self.note(format_args!("m{at}: {} approves request {id}: {result:?}", NAMES[approver]));
        self.approvals.may_have_leftovers |= result.is_err();
        result.is_ok()
    }

    /// The machines that have a member.
    pub fn members(&self) -> Vec<usize> {
        (0..MACHINES).filter(|machine| self.machines[*machine].member.is_some()).collect()
    }

    pub fn running(&self) -> Vec<usize> {
        (0..MACHINES).filter(|machine| self.machines[*machine].is_running).collect()
    }

    /// The states from which a running member may answer. Empty if it lacks a quorum and may have lost anything.
    pub fn states_at(&self, machine: usize) -> Vec<State> {
        let versions = match self.confirmed.contains_key(&machine) {
            true => self.model.possible(),
            false if self.is_damaged => Versions::new(),
            false => &self.model.possible_at(machine) | &self.model.possible(),
        };
        versions.into_iter().map(|version| version.state).collect()
    }

    /// Notes a change that was sent at `start`, and has just been answered. Only simulated logs are read.
    pub fn expect_records(&mut self, at: usize, subjects: Vec<Subject>, start: UnixMillis) {
        if self.site.is_simulated() {
            self.unrecorded.add(subjects, at, &(start..=Clock.unix()), self.site.now());
        }
    }

    /// Looks for the expected records in a machine's audit log. Returns the log, or nothing if none is expected.
    pub fn read_audit_log(&mut self, machine: usize) -> Vec<Record> {
        let log = if self.unrecorded.is_empty() { Vec::new() } else { self.site.audit_log(machine) };
        for result in self.unrecorded.note_log(&log) {
            self.count(if is_late(result) { "audit records written late" } else { "audit records found" });
        }
        log
    }

    pub fn act(&mut self, machine: usize, action: Action<'_>) {
        if matches!(action, Action::Erase | Action::RollBack { .. }) {
            let log = self.read_audit_log(machine);
            self.unrecorded.note_lost_log(&log);
            if self.model.may_have_forked || matches!(action, Action::RollBack { .. }) {
                self.unrecorded.note_lost_history();
            }
        }
        self.unrecorded.ok_since = None;
        match action {
            Action::Start => self.machines[machine].is_running = true,
            Action::Stop | Action::Kill | Action::CutPower => self.machines[machine].is_running = false,
            Action::Install(level) => self.machines[machine].level = level,
            _ => {}
        }
        match action {
            Action::Isolate(false) => {}
            // Any member that lags may get the snapshot.
            Action::Compact => self.machines.iter_mut().for_each(|one| one.steady_since = None),
            _ => self.machines[machine].steady_since = None,
        }
        self.is_ok = false;
        self.site.act(machine, action);
    }

    pub fn act_on(&mut self, machines: &[usize], action: Action<'_>) -> Checked {
        let members = self.members().into_iter().filter(|machine| machines.contains(machine));
        members.for_each(|machine| self.act(machine, action));
        Ok(())
    }

    pub fn start(&mut self, machines: &[usize]) -> Checked {
        let stopped = Vec::from_iter(machines.iter().copied().filter(|at| !self.machines[*at].is_running));
        self.act_on(&stopped, Action::Start)?;
        self.pause(if stopped.is_empty() { Duration::ZERO } else { START_PAUSE })
    }

    pub fn erase(&mut self, machine: usize) {
        self.act(machine, Action::Kill);
        self.act(machine, Action::Erase);
        if self.site.is_simulated() {
            self.act(machine, Action::Isolate(false));
        }
        self.forget_member(machine);
    }

    pub fn forget_member(&mut self, machine: usize) {
        self.machines[machine] = Machine { level: self.machines[machine].level, ..Machine::default() };
        self.model.disks[machine] = Disk::default();
        self.snapshots.values_mut().for_each(|snapshot| drop(snapshot.remove(&machine)));
    }

    /// Gives an empty machine the newest program that any has.
    pub fn install_newest(&mut self, machine: usize) {
        let levels = self.machines.iter().map(|machine| machine.level);
        self.act(machine, Action::Install(levels.max().unwrap_or_default()));
    }

    /// The status at the read index, if the member has a quorum.
    pub fn latest_status(&mut self, at: usize) -> Option<GroupStatus> {
        let socket = self.site.socket(at);
        let member = Requests::new(&socket, self.patience(1));
        block_on(self.site, member.request(typed::status_at_read_index())).ok()
    }

    /// The machine that has the member in a row of `status`.
    pub fn machine_of(&self, row: &Value) -> Option<usize> {
        self.members().into_iter().find(|machine| {
            row["name"] == self.site.name(*machine)
                && self.machines[*machine].member.as_deref() == row["member"].as_str()
        })
    }

    /// The machines of the members in the output of `status`.
    pub fn listed(&self, status: &Value) -> Vec<usize> {
        rows(status).iter().filter_map(|row| self.machine_of(row)).collect()
    }

    /// The fingerprint of the locked SMK, according to the last status on a machine.
    pub fn locked_smk(&self, at: usize) -> Option<String> {
        self.statuses.get(&at)?["lock"]["smk"].as_str().map(Into::into)
    }
}
