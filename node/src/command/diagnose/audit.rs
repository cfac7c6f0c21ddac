//! `audit verify` and `audit export`. They read the files themselves, so they also work on a copy.

use super::member_lookup::find_member;
use super::{found, print, write_out};
use crate::cli::{AuditExport, AuditFormat, AuditVerify, Global};
use crate::config::Config;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_engine::audit::{self, AuditFile, Record, Verification};
use keyraft_engine::member::data_dir;
use keyraft_protocol::{ApiError, HeldAuditHeads, typed};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

/// The answer of each member.
type Holders = Vec<(MemberId, Result<HeldAuditHeads, ApiError>)>;

/// `audit export`.
pub(crate) fn export(global: &Global, options: &AuditExport) -> Result<(), CommandError> {
    let dir = directory(global, options.dir.as_ref())?;
    let mut damaged = 0;
    for file in AuditFile::starting_at(&existing_files(&dir)?, options.after) {
        let mut text = Vec::new();
        for line in file.read().map_err(read_error(&file.path))?.lines() {
            match (Record::parse(line), options.format) {
                (None, _) => damaged += 1,
                (Some(record), _) if record.seq <= options.after => {}
                (Some(_), AuditFormat::Json) => text.extend_from_slice(line),
                (Some(record), AuditFormat::Cef) => text.extend(output::cef_line(&record).bytes()),
                (Some(record), AuditFormat::Syslog) => text.extend(output::syslog_line(&record).bytes()),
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
pub(crate) fn verify_offline(global: &Global, options: &AuditVerify) -> Result<(), CommandError> {
    let dir = directory(global, options.dir.as_ref())?;
    existing_files(&dir)?;
    report(global, &audit::verify(&dir, &[]).map_err(read_error(&dir))?, &[])
}

/// `audit verify`.
pub(super) async fn verify(
    client: Requests<'_>,
    global: &Global,
    options: &AuditVerify,
) -> Result<(), CommandError> {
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
) -> Result<(Verification, Holders), CommandError> {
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

fn report(global: &Global, result: &Verification, held_by: &[(MemberId, u64)]) -> Result<(), CommandError> {
    print(&output::audit_verification(result, held_by), global.json)?;
    if result.problems.is_empty() { Ok(()) } else { Err(found(&result.problems)) }
}

/// The member that wrote the log. The records are not trusted to say it.
async fn author(
    client: Requests<'_>,
    global: &Global,
    options: &AuditVerify,
) -> Result<MemberId, CommandError> {
    if options.dir.is_some() {
        let missing = || {
            CommandError::usage("--dir needs the member that wrote this log", "add --member, or --offline")
        };
        return find_member(client, options.member.as_ref().ok_or_else(missing)?).await;
    }
    let identity = data_dir::load(&Config::load(&global.config)?.data);
    Ok(identity.map_err(|error| CommandError::new(Exit::Refused, error, ""))?.member)
}

fn directory(global: &Global, copy: Option<&PathBuf>) -> Result<PathBuf, CommandError> {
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

fn existing_files(dir: &Path) -> Result<Vec<AuditFile>, CommandError> {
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
