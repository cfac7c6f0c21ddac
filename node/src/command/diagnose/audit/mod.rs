//! `audit`. Without `--all`, `verify` and `export` read the files themselves, so they also work on a copy.

mod all_members; // fetches, verifies and merges the logs of all members
mod download; // copies one log from a member
mod find; // `audit find`
mod findings; // the errors and gaps of all logs
mod limited; // lets the members search for a limited operator
mod signed; // the hashes of a certificate or a signature (pure)

pub use signed::Signed;

use std::io::IsTerminal;

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{PartitionChange, RecordedScope};
use keyraft_engine::audit::{self, AuditFile, GapKind, Holders, Outcome, Record, Verification};
use keyraft_engine::member::data_dir;
use keyraft_protocol::{AuditAnswer, AuditRequest, RecordedUses};

use crate::command::key::lookup::{KeyLookup, KeyRole};
use crate::command::member_lookup::find_member;
use crate::command::prelude::*;
use crate::command::report::write_out;
use all_members::Sources;

/// How often `audit verify` begins again because the member has deleted its oldest file meanwhile.
const AUDIT_VERIFY_RETRIES: usize = 3;

/// Verify, export or search the record of logins, changes and uses of keys
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Check that no record of this member's audit log was removed, reordered or edited. If this member is stopped,
    /// name a running member with --socket or --operator
    Verify(AuditVerify),
    /// Print the records of this member's audit log, or those of all members, one on each line
    Export(AuditExport),
    /// Say whether, when and for whom the group has signed a certificate or a CRL, or made a signature. The exit code is
    /// 5 if it has not, and 9 if the logs cannot tell
    Find(find::AuditFind),
    /// Begin or end the recording of the uses of a key, or of all keys of a partition
    Set(AuditSet),
    /// Show whose uses are recorded in a partition
    Show {
        /// The partition
        #[arg(long, value_name = "NAME", default_value = "default")]
        partition: Name,
    },
}

/// Options of `audit verify`.
#[derive(Debug, Args)]
pub struct AuditVerify {
    /// Directory with a copy of an audit log, instead of the one in the data directory
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Name or id of the member that wrote the log in --dir. For a removed member, use the id
    #[arg(long, value_name = "MEMBER", requires = "dir")]
    pub member: Option<MemberName>,
    /// Check only the chain of hashes, and ask no member. This does not detect a log that was cut off at an end, or
    /// whose hashes were computed again. With --copy, it checks those copies
    #[arg(long, conflicts_with = "member")]
    pub offline: bool,
    /// Fetch and check the logs of all members, and name their gaps
    #[arg(long, conflicts_with_all = ["dir", "offline"])]
    pub all: bool,
    #[command(flatten)]
    pub sources: Sources,
}

/// Options of `audit export`.
#[derive(Debug, Args)]
pub struct AuditExport {
    /// Directory with a copy of an audit log, instead of the one in the data directory
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Format of the lines
    #[arg(long, value_enum, default_value_t = AuditFormat::Json)]
    pub format: AuditFormat,
    /// Only the records after the one with this number
    #[arg(long, value_name = "SEQ", default_value_t = 0)]
    pub after: u64,
    /// Fetch and check the logs of all members, and merge them by time. Standard error names their gaps
    #[arg(long, conflicts_with_all = ["dir", "after"])]
    pub all: bool,
    #[command(flatten)]
    pub sources: Sources,
}

/// The formats of `audit export`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AuditFormat {
    /// JSON lines, as they are stored
    Json,
    /// Common Event Format
    Cef,
    /// Common Event Format in syslog messages (RFC 5424)
    Syslog,
}

impl Action for AuditCommand {
    const TASK: Task = Task::Diagnose(4);
    const EXAMPLES: &[&str] = &[
        "audit find server.pem --key root --partition ca",
        "audit find server.pem --key root --partition ca --copy audit.jsonl",
        "audit export --all",
        "audit verify",
        "audit export --format syslog --after 1200",
        "audit set --partition ca --uses true",
        "audit show --partition ca",
    ];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Verify(AuditVerify { offline: true, dir: None, sources, .. })
                if sources.since.is_none() && !sources.copy.is_empty() =>
            {
                let (view, problem) = sources.verify_offline()?.report();
                with_problem(view, problem, global.json)
            }
            Self::Export(AuditExport { all: false, sources, .. })
            | Self::Verify(AuditVerify { all: false, sources, .. })
                if sources.since.is_some() || !sources.copy.is_empty() =>
            {
                Err(CommandError::usage("--since and --copy concern the logs of all members", "add --all"))
            }
            Self::Export(options) if !options.all => {
                export(global, options).map(|()| CommandOutput::default())
            }
            Self::Verify(options) if options.offline => verify_offline(global, options),
            _ => self.at_member(global),
        }
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Verify(options) if options.all => {
                let (view, problem) = options.sources.read(client, |_, _, _, _| Ok(())).await?.report();
                with_problem(view, problem, global.json)
            }
            Self::Verify(options) => verify(client, global, options).await,
            Self::Export(options) => export_all(client, global, options).await,
            Self::Find(options) => options.run(client, global).await,
            Self::Set(options) => options.run(client).await,
            Self::Show { partition } => show(client, partition).await,
        }
    }
}

/// Writes records to standard output in pieces.
#[derive(derive_new::new)]
struct Printer {
    format: AuditFormat,
    #[new(default)]
    text: Vec<u8>,
}

impl Printer {
    fn print(&mut self, record: &Record, line: &[u8]) -> Result<()> {
        match self.format {
            AuditFormat::Json => self.text.extend_from_slice(line),
            AuditFormat::Cef => self.text.extend(cef_line(record).bytes()),
            AuditFormat::Syslog => self.text.extend(syslog_line(record).bytes()),
        }
        if self.text.len() as u64 >= limits::AUDIT_PAGE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let mut text = std::mem::take(&mut self.text);
        // Earlier releases stored some of these characters as they are, and the chain's hashes cover those bytes.
        if self.format != AuditFormat::Json || std::io::stdout().is_terminal() {
            text = keyraft_core::escape::lines(&String::from_utf8_lossy(&text)).into_bytes();
        }
        write_out(&text)
    }
}

/// `audit export --all`. Standard output has only records.
async fn export_all(client: Requests<'_>, global: &Global, options: &AuditExport) -> Result<CommandOutput> {
    let (mut out, since) = (Printer::new(options.format), options.sources.since.unwrap_or(0));
    // A clock that was set back must not leave a hole in a chain.
    let mut last_printed = BTreeMap::new();
    let print = |member, record: &Record, line: &[u8], _| {
        if record.time_ms < since && last_printed.get(&member).is_none_or(|last| *last >= record.seq) {
            return Ok(());
        }
        last_printed.insert(member, record.seq);
        out.print(record, line)
    };
    let (view, problem) = options.sources.read(client, print).await?.report();
    out.flush()?;
    eprintln!("{}", if global.json { view.json.to_string() } else { view.text });
    problem.map_or(Ok(CommandOutput::default()), Err)
}

async fn holders_of(client: Requests<'_>, of: MemberId) -> Result<Holders> {
    Ok(Holders { of, answers: client.request(typed::audit_heads(of)).await? })
}

/// No other member answers a removed one, however often it asks.
fn refuse_removed_member(group: &GroupStatus) -> Result<()> {
    if !group.is_from_removed_member {
        return Ok(());
    }
    Err(CommandError::refused(
        format!("{} was removed from the group, and cannot ask its members", group.answered_by),
        "run this at a member of the group, or check this log alone with 'keyraft audit verify --offline'",
    ))
}

async fn write_waiting_records(global: &Global) -> Result<()> {
    let (own, member) = (own_member(global)?, global.connect().await?);
    download::ask(Requests::new(&member, limits::AUDIT_SYNC_MAX), AuditRequest::Files(own)).await.map(drop)
}

fn export(global: &Global, options: &AuditExport) -> Result<()> {
    let dir = directory(global, options.dir.as_ref())?;
    if options.dir.is_none() {
        // The files of a member that does not answer are read as they are.
        let write =
            async { tokio::time::timeout(limits::AUDIT_SYNC_MAX, write_waiting_records(global)).await };
        _ = runtime(false)?.block_on(write);
    }
    existing_files(&dir)?;
    let (mut damaged, mut out) = (0, Printer::new(options.format));
    for line in audit::read_log(&dir, options.after).map_err(read_error(&dir))? {
        let line = line.map_err(read_error(&dir))?;
        match &line.record {
            Some(record) => out.print(record, &line.bytes)?,
            None => damaged += 1,
        }
    }
    out.flush()?;
    if damaged == 0 {
        return Ok(());
    }
    let what = format!("lines in {} are not records, and were left out: {damaged}", dir.display());
    Err(CommandError::new(Exit::CheckFailed, what, "run 'keyraft audit verify'"))
}

/// `audit verify --offline`.
fn verify_offline(global: &Global, options: &AuditVerify) -> Result<CommandOutput> {
    let dir = directory(global, options.dir.as_ref())?;
    existing_files(&dir)?;
    report(global, &audit::verify(&dir, &[]).map_err(read_error(&dir))?, &[])
}

async fn verify(client: Requests<'_>, global: &Global, options: &AuditVerify) -> Result<CommandOutput> {
    let (dir, member) = (directory(global, options.dir.as_ref())?, author(client, global, options).await?);
    let (mut result, holders) = verify_with_heads(client, &dir, member).await?;
    let held_by = holders.add_to(&mut result);
    match holders.gap().filter(|_| result.problems.is_empty()) {
        Some(GapKind::Unconfirmed) => {
            refuse_removed_member(&client.status().await?)?;
            let what =
                format!("no other member confirms the audit log of {member}: {}", result.notes.join("; "));
            let help = "try again when another member runs, or check the chain alone with --offline";
            return Err(CommandError::new(Exit::TryAgain, what, help));
        }
        // Without a head, nothing else would show a wrong --member.
        Some(_) => {
            existing_files(&dir)?;
            let first =
                audit::read_log(&dir, 0).map_err(read_error(&dir))?.find_map(|line| line.ok()?.record);
            if first.is_some_and(|record| record.member != member.to_string()) {
                return Err(CommandError::usage(
                    format!("{member} has not written this log"),
                    "check --member",
                ));
            }
        }
        None => {}
    }
    report(global, &result, &held_by)
}

/// Asks for the heads before it reads the files, so that a growing log contains all of them.
async fn verify_with_heads(
    client: Requests<'_>,
    dir: &Path,
    member: MemberId,
) -> Result<(Verification, Holders)> {
    let oldest_file =
        || audit::list_files(dir).map(|files| files.first().map(|file| file.first)).map_err(read_error(dir));
    let mut retries = 0..AUDIT_VERIFY_RETRIES;
    loop {
        let oldest = oldest_file()?;
        let holders = holders_of(client, member).await?;
        let result = audit::verify(dir, &holders.heads());
        let is_intact = result.as_ref().is_ok_and(|result| result.problems.is_empty());
        if is_intact || oldest == oldest_file()? || retries.next().is_none() {
            return Ok((result.map_err(read_error(dir))?, holders));
        }
    }
}

fn report(global: &Global, result: &Verification, held_by: &[(MemberId, u64)]) -> Result<CommandOutput> {
    with_findings(&result.problems, audit_verification(result, held_by), global.json)
}

/// The member that wrote the log. The records are not trusted to say it.
async fn author(client: Requests<'_>, global: &Global, options: &AuditVerify) -> Result<MemberId> {
    if options.dir.is_some() {
        let missing = || {
            CommandError::usage("--dir needs the member that wrote this log", "add --member, or --offline")
        };
        return find_member(client, options.member.as_ref().ok_or_else(missing)?).await;
    }
    own_member(global)
}

fn own_member(global: &Global) -> Result<MemberId> {
    let identity = data_dir::load(&Config::load(&global.config)?.member.dir);
    Ok(identity.map_err(|error| CommandError::refused(error, ""))?.member)
}

fn directory(global: &Global, copy: Option<&PathBuf>) -> Result<PathBuf> {
    match copy {
        Some(file) if file.is_file() => Err(CommandError::usage(
            format!("{} is a file, and --dir needs a directory", file.display()),
            "name an export with --copy, and add --all or --offline",
        )),
        Some(dir) => Ok(dir.clone()),
        None if global.operator.is_some() && !global.config.exists() => Err(CommandError::new(
            Exit::Config,
            "an audit log is read from its files, and this machine has no member",
            "add --all, run this on the member's machine, or name a copy of its directory 'audit' with --dir",
        )),
        None => Ok(audit::directory(&Config::load(&global.config)?.member.dir)),
    }
}

fn existing_files(dir: &Path) -> Result<Vec<AuditFile>> {
    let files = audit::list_files(dir).map_err(read_error(dir))?;
    if files.is_empty() {
        let what = format!("{} contains no audit log", dir.display());
        return Err(CommandError::new(Exit::NotFound, what, "check --config or --dir"));
    }
    Ok(files)
}

fn read_error(path: &Path) -> impl FnOnce(std::io::Error) -> CommandError + '_ {
    move |error| CommandError::io(format!("reading {}", path.display()), &error)
}

/// `audit verify`. `held_by` has the record whose hash each other member holds.
fn audit_verification(result: &Verification, held_by: &[(MemberId, u64)]) -> CommandOutput {
    let Verification { first, last, hash, problems, notes, .. } = result;
    let mut lines: Vec<String> = problems.iter().map(|problem| format!("error: {problem}")).collect();
    if problems.is_empty() {
        lines.push(format!("OK: records {} to {last} form a chain, head {}", first.unwrap_or(0), hex(hash)));
        lines.extend(held_by.iter().map(|(member, seq)| format!("{member} confirms it up to record {seq}")));
    }
    if held_by.is_empty() {
        lines.push(
            "note: without another member, cut ends and hashes that were computed again go unnoticed".into(),
        );
    }
    lines.extend(notes.iter().map(|note| format!("note: {}", printable(note))));

    let json = Verified::new(result, held_by);
    CommandOutput::new(lines.join("\n"), json)
}

fields! {
    struct Verified(result: &Verification, held_by: &[(MemberId, u64)]) {
        first: Option<u64> = result.first,
        last: u64 = result.last,
        head: String = hex(&result.hash),
        held_by: BTreeMap<String, u64> =
            held_by.iter().map(|(member, seq)| (member.to_string(), *seq)).collect(),
        errors: Vec<String> = result.problems.clone(),
        notes: Vec<String> = result.notes.clone(),
    }
}

// Records in the formats of log collectors.

/// The facility "log audit" of RFC 5424.
const FACILITY: u8 = 13;

/// A record in the Common Event Format, with a line break.
fn cef_line(record: &Record) -> String {
    let objects: Vec<String> = record.objects.iter().map(ToString::to_string).collect();
    let standard = [
        ("externalId", Some(record.seq.to_string())),
        ("rt", Some(record.time_ms.to_string())),
        ("deviceExternalId", Some(record.member.clone())),
        ("suser", Some(record.who.clone())),
        ("outcome", output::to_json(record.outcome).as_str().map(String::from)),
        ("reason", record.error.clone()),
        ("msg", record.detail.clone()),
    ];
    let custom = [
        ("cn1", "request", record.request.map(|number| number.to_string())),
        ("cs1", "objects", (!objects.is_empty()).then(|| objects.join(","))),
        ("cs2", "label", record.label.clone()),
        ("cs3", "mechanism", record.mechanism.clone()),
        ("cs4", "executed_by", record.executed_by.clone()),
        ("cs5", "prev", Some(record.prev.clone())),
        ("cs6", "partition", record.partition.clone()),
    ];
    // CEF has no further custom strings. Collectors take keys with this prefix as additional data.
    let additional = [
        ("ad.group", record.group.clone()),
        ("ad.login_uid", record.login_uid.map(|uid| uid.to_string())),
        ("ad.sudo_user", record.sudo_user.clone()),
        ("ad.fingerprint", record.fingerprint.clone()),
        ("ad.data_sha256", record.data_sha256.clone()),
        ("ad.signature_sha256", record.signature_sha256.clone()),
    ];
    let field = |key: &str, value: Option<String>| Some(format!("{key}={}", escape(&value?, '=')));
    let standard = standard.map(|(key, value)| field(key, value));
    let custom = custom.map(|(key, name, value)| Some(format!("{key}Label={name} {}", field(key, value)?)));
    let additional = additional.map(|(key, value)| field(key, value));
    let details =
        record.details.iter().filter(|(name, _)| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'));
    let details = details.map(|(name, value)| field(&format!("ad.details.{name}"), Some(value.clone())));
    let fields: Vec<String> =
        standard.into_iter().chain(custom).chain(additional).chain(details).flatten().collect();
    let (version, action) = (env!("CARGO_PKG_VERSION"), escape(&record.action, '|'));
    let severity = if is_warning(record) { 6 } else { 3 };
    format!("CEF:0|keyraft|keyraft|{version}|{action}|{action}|{severity}|{}\n", fields.join(" "))
}

/// The same as a syslog message. The member's id is the host name.
pub fn syslog_line(record: &Record) -> String {
    let priority = FACILITY * 8 + if is_warning(record) { 4 } else { 6 };
    let (time, host) = (format_utc(UnixMillis(record.time_ms)), printable(&record.member));
    format!("<{priority}>1 {time} {host} keyraft - audit - {}", cef_line(record))
}

fn is_warning(record: &Record) -> bool {
    !matches!(record.outcome, Outcome::Ok | Outcome::Requested)
}

/// A label must not be able to add a field or a line.
fn escape(text: &str, separator: char) -> String {
    printable(text).replace('\\', "\\\\").replace(separator, &format!("\\{separator}"))
}

// `audit set` and `audit show`: whose uses are recorded.

/// Options of `audit set`.
#[derive(Debug, Args)]
pub struct AuditSet {
    /// Whether uses are recorded
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, required = true)]
    pub uses: bool,
    /// Object id or label of a key. Without it, the setting is that of the whole partition
    #[arg(long, value_name = "KEY")]
    pub key: Option<String>,
    /// The partition
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub partition: Name,
}

impl AuditSet {
    async fn run(&self, client: Requests<'_>) -> Result<CommandOutput> {
        set_recording(client, &self.partition, self.key.as_deref(), self.uses).await?;
        show(client, &self.partition).await
    }
}

/// Changes the setting of a key, or with None that of its partition.
pub(crate) async fn set_recording(
    client: Requests<'_>,
    partition: &Name,
    key: Option<&str>,
    is_on: bool,
) -> Result<()> {
    let objects = client.in_partition(partition).await?.objects()?;
    let scope = match key {
        None => RecordedScope::Partition,
        Some(key) => match KeyLookup::new(&objects).find(key, KeyRole::Private).await? {
            row if row.class.is_resident() => RecordedScope::Keys(vec![row.object]),
            row => {
                return Err(CommandError::usage(
                    format!("object {} is no secret or private key", row.object),
                    "see 'keyraft key list'",
                ));
            }
        },
    };
    Ok(objects.change_partition(partition, PartitionChange::RecordUses(scope, is_on)).await?)
}

/// The settings of the partition of these requests, with all its keys.
pub(crate) async fn recorded_uses(client: Requests<'_>) -> Result<RecordedUses> {
    let mut all = RecordedUses { next: Some(ObjectId(0)), ..RecordedUses::default() };
    while let Some(first) = all.next {
        let request = typed::audit(AuditRequest::RecordedUses(client.partition, first));
        let AuditAnswer::RecordedUses(page) = client.request(request).await? else {
            return Err(ApiError::unexpected_answer().into());
        };
        all = RecordedUses { keys: [all.keys, page.keys].concat(), ..page };
    }
    Ok(all)
}

async fn show(client: Requests<'_>, partition: &Name) -> Result<CommandOutput> {
    let (client, group) =
        (client.in_partition(partition).await?, client.request(typed::status_at_read_index()).await?);
    let (recorded, objects) = (recorded_uses(client).await?, client.objects()?);
    let mut text = match (group.options.audit_uses, recorded.partition, recorded.keys.is_empty()) {
        (_, true, _) => format!("all uses in the partition {partition} are recorded"),
        (true, ..) => {
            format!("all uses in the partition {partition} are recorded, because of the option audit_uses")
        }
        (.., true) => format!("no uses in the partition {partition} are recorded"),
        _ => format!("only the uses of some keys in the partition {partition} are recorded"),
    };
    let mut rows = Vec::new();
    for key in recorded.keys.iter().take(limits::AUDIT_FINDINGS_MAX) {
        rows.push(objects.read(*key).await?);
    }
    if !rows.is_empty() {
        text += &format!("\nkeys that have the setting themselves:{}", output::describe_objects(&rows));
    }
    if rows.len() < recorded.keys.len() {
        text += &format!("\n--json lists all {}", recorded.keys.len());
    }
    let fields = Recorded {
        partition: partition.clone(),
        by_group: group.options.audit_uses,
        by_partition: recorded.partition,
        keys: recorded.keys,
    };
    Ok(CommandOutput::new(text, fields))
}

fields! {
    struct Recorded { partition: Name, by_group: bool, by_partition: bool, keys: Vec<ObjectId> }
}
