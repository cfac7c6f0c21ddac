//! `audit verify` and `audit export`. They read the files themselves, so they also work on a copy.

use crate::command::member_lookup::find_member;
use crate::command::prelude::*;
use crate::command::report::write_out;
use keyraft_core::clock::UnixMillis;
use keyraft_engine::audit::{self, AuditFile, Outcome, Record, Verification};
use keyraft_engine::member::data_dir;
use keyraft_protocol::HeldAuditHeads;
use std::io::IsTerminal;

/// Verify or export the record of logins, changes and uses of keys
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Check that no record of this member's audit log was removed, reordered or edited. If this member is stopped,
    /// name a running member with --socket or --operator
    Verify(AuditVerify),
    /// Print the records of this member's audit log, one on each line
    Export(AuditExport),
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
    /// whose hashes were computed again
    #[arg(long, conflicts_with = "member")]
    pub offline: bool,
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
    const EXAMPLES: &[&str] = &["audit verify", "audit export --format syslog --after 1200"];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Export(options) => export(global, options).map(|()| CommandOutput::default()),
            Self::Verify(options) if options.offline => verify_offline(global, options),
            Self::Verify(_) => self.at_member(global),
        }
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let Self::Verify(options) = self else { return Err(needs_no_member()) };
        verify(client, global, options).await
    }
}

/// The answer of each member.
type Holders = Vec<(MemberId, Result<HeldAuditHeads, ApiError>)>;

/// `audit export`.
fn export(global: &Global, options: &AuditExport) -> Result<()> {
    let dir = directory(global, options.dir.as_ref())?;
    let mut damaged = 0;
    for file in AuditFile::starting_at(&existing_files(&dir)?, options.after) {
        let mut text = Vec::new();
        for line in file.read().map_err(read_error(&file.path))?.lines() {
            match (Record::parse(line), options.format) {
                (None, _) => damaged += 1,
                (Some(record), _) if record.seq <= options.after => {}
                (Some(_), AuditFormat::Json) => text.extend_from_slice(line),
                (Some(record), AuditFormat::Cef) => text.extend(cef_line(&record).bytes()),
                (Some(record), AuditFormat::Syslog) => text.extend(syslog_line(&record).bytes()),
            }
        }
        // Earlier releases stored some of these characters as they are, and the chain's hashes cover those bytes.
        if !matches!(options.format, AuditFormat::Json) || std::io::stdout().is_terminal() {
            text = keyraft_core::escape::lines(&String::from_utf8_lossy(&text)).into_bytes();
        }
        write_out(&text)?;
    }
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

/// `audit verify`.
async fn verify(client: Requests<'_>, global: &Global, options: &AuditVerify) -> Result<CommandOutput> {
    let (dir, member) = (directory(global, options.dir.as_ref())?, author(client, global, options).await?);
    let (mut result, holders) = verify_with_heads(client, &dir, member).await?;
    let mut held_by = Vec::new();
    for (holder, answer) in holders.iter().filter(|(holder, _)| *holder != member) {
        match answer {
            Ok(HeldAuditHeads { latest: Some(latest), abandoned }) => {
                held_by.push((*holder, latest.seq));
                result.problems.extend(abandoned.iter().map(|head| {
                    format!(
                        "the log was cut or edited after {holder} had received record {}, and then continued",
                        head.seq
                    )
                }));
            }
            Ok(_) => result.notes.push(format!("{holder} holds no head of this log")),
            Err(failure) => result.notes.push(format!("{holder} could not be asked: {failure}")),
        }
    }
    if result.problems.is_empty() && held_by.is_empty() && holders.iter().any(|(holder, _)| *holder != member)
    {
        let what = format!("no other member confirms the audit log of {member}: {}", result.notes.join("; "));
        return Err(CommandError::new(
            Exit::TryAgain,
            what,
            "try again, or check the chain alone with --offline",
        ));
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
        || audit::list_files(dir).map(|files| files.into_iter().next()).map_err(read_error(dir));
    let mut retries = 0..limits::AUDIT_VERIFY_RETRIES;
    loop {
        let oldest = oldest_file()?;
        let holders = client.request(typed::audit_heads(member)).await?;
        let heads: Vec<_> = holders
            .iter()
            .filter_map(|(holder, held)| Some((*holder, held.as_ref().ok()?.latest?)))
            .collect();
        let result = audit::verify(dir, &heads);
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
    let identity = data_dir::load(&Config::load(&global.config)?.data);
    Ok(identity.map_err(|error| CommandError::refused(error, ""))?.member)
}

fn directory(global: &Global, copy: Option<&PathBuf>) -> Result<PathBuf> {
    match copy {
        Some(dir) => Ok(dir.clone()),
        None if global.operator.is_some() && !global.config.exists() => Err(CommandError::new(
            Exit::Config,
            "an audit log is read from its files, and this machine has no member",
            "run this on the member's machine, or name a copy of its directory 'audit' with --dir",
        )),
        None => Ok(audit::directory(&Config::load(&global.config)?.data)),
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

/// The facility "log audit" of RFC 5424.
const FACILITY: u8 = 13;

/// `audit verify`. `held_by` has the record whose hash each other member holds.
fn audit_verification(result: &Verification, held_by: &[(MemberId, u64)]) -> CommandOutput {
    let Verification { first, last, hash, problems, notes } = result;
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
    let field = |key: &str, value: Option<String>| Some(format!("{key}={}", escape(&value?, '=')));
    let standard = standard.map(|(key, value)| field(key, value));
    let custom = custom.map(|(key, name, value)| Some(format!("{key}Label={name} {}", field(key, value)?)));
    let fields: Vec<String> = standard.into_iter().chain(custom).flatten().collect();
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
