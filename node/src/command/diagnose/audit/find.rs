//! `audit find`. It only says "not made" if the logs would have to contain the signature's record.

use super::all_members::Sources;
use super::findings::{FindingFields, Findings, WHILE_MEMBERS_ARE_MISSING};
use super::limited;
use super::signed::Signed;
use crate::cli::global::default_partition;
use crate::command::key::lookup::{KeyLookup, KeyRole};
use crate::command::prelude::*;
use crate::command::streams;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{AttributeType, ObjectClass};
use keyraft_engine::audit::{Evidence, Gap, GapKind, Record, Search, sha256_hex};

/// The certificate, CRL or signature that `audit find` reads, bytes.
const AUDIT_DOCUMENT_MAX_BYTES: usize = 256 << 20;

/// Options of `audit find`.
#[derive(Debug, Args)]
pub struct AuditFind {
    /// A certificate, a CRL, a certificate request or a signature, in PEM, DER, base64, hexadecimal or raw. '-' is
    /// standard input
    pub file: StreamPath,
    /// For a signature: the file that it claims to sign, which is compared with the record
    #[arg(long, value_name = "FILE")]
    pub data: Option<PathBuf>,
    /// Object id or label of the key that seems to have signed. Then the records and gaps of other keys do not count
    #[arg(long, value_name = "KEY")]
    pub key: Option<String>,
    /// The partition of that key. Without it, 'default'
    #[arg(long, value_name = "NAME", requires = "key")]
    pub partition: Option<Name>,
    #[command(flatten)]
    pub sources: Sources,
}

#[derive(Clone, Copy, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
enum Verdict {
    Made,
    NotMade,
    Unknown,
}

impl AuditFind {
    pub(super) async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (signed, mut search) = self.read_files()?;
        let mut key = None;
        if let Some(name) = &self.key {
            let (row, fingerprint) = self.find_key(client, name).await.map_err(|error| match error.exit {
                // The exit code for a missing object would mean "not made".
                Exit::NotFound => CommandError::usage(
                    error.message,
                    "check --key and --partition. For a purged key, omit both",
                ),
                _ => error,
            })?;
            search.fingerprint = fingerprint.or(row.bytes(AttributeType::PUBLIC_KEY_INFO).map(sha256_hex));
            search.label = row.bytes(AttributeType::LABEL).map(|label| String::from_utf8_lossy(label).into());
            search.key = Some(row.object);
            key = Some(row);
        }
        let is_limited = global.operator.is_some() && limited::is_limited(client).await;
        let (mut logs, is_confirmed) = self.search_logs(client, is_limited, &mut search).await?;
        let since = self.sources.since.unwrap_or(0);
        logs.keep_gaps_after(since);
        search.evidence.found.retain(|(member, _)| logs.is_intact(*member));
        if search.evidence.found.is_empty() {
            add_origin(
                &mut logs,
                &search,
                key.as_ref(),
                signed.claimed_ms().map_or(since, |claimed| claimed.min(since)),
            );
        }
        let is_signature = signed.is_signature_of(key.and_then(|row| row.algorithm));
        let (verdict, mut sentence, problem) = self.judge(&search, &logs, is_signature, is_limited);
        if !search.evidence.found.is_empty() && !is_confirmed {
            sentence += ", if the copy of its log is genuine";
            logs.remarks.push("only a copy has this record, and no member confirms it".into());
        }
        let mut records = search.evidence.similar;
        if !search.evidence.found.is_empty() {
            records = search.evidence.found.into_iter().map(|(_, record)| record).collect();
            logs.gaps.clear();
        }
        let lines = [sentence].into_iter().chain(records.iter().map(describe)).chain(logs.lines());
        let view = CommandOutput::new(Vec::from_iter(lines).join("\n"), Found { verdict, records });
        with_problem(view.with(FindingFields::new(&logs)), problem, global.json)
    }

    /// The flag is false if no member confirms a matching record.
    async fn search_logs(
        &self,
        client: Requests<'_>,
        is_limited: bool,
        search: &mut Search,
    ) -> Result<(Findings, bool)> {
        if is_limited {
            let Some(key) = search.key.filter(|_| self.sources.copy.is_empty()) else {
                return Err(CommandError::refused(
                    "a limited operator may only ask the members about a key of its own partitions",
                    "name the key with --key and --partition, and omit --copy",
                ));
            };
            let client = client.in_partition(&self.partition()).await?;
            let since = self.sources.since.unwrap_or(0);
            return Ok((limited::search_at_members(client, key, search, since).await?, true));
        }
        let mut has_confirmed = false;
        let add = |member, record: &Record, _: &[u8], is_confirmed: bool| {
            let before = search.evidence.found.len();
            search.add(member, record);
            has_confirmed |= is_confirmed && search.evidence.found.len() > before;
            Ok(())
        };
        let mut logs = self.sources.read(client, add).await?;
        search.select_gaps(&mut logs.gaps);
        Ok((logs, has_confirmed))
    }

    fn partition(&self) -> Name {
        self.partition.clone().unwrap_or_else(default_partition)
    }

    /// The key with its fingerprint from a token. Auditors also ask about keys that were retired.
    async fn find_key(&self, client: Requests<'_>, name: &str) -> Result<(ObjectRow, Option<String>)> {
        let objects = client.in_partition(&self.partition()).await?.objects()?;
        let lookup = KeyLookup::new(&objects);
        let row = match lookup.find(name, KeyRole::Private).await {
            Err(error) if error.exit == Exit::NotFound => {
                let deleted = objects.deleted().await?;
                let found = lookup.among(&deleted).find(name, KeyRole::Private).await;
                return Ok((
                    found.map_err(|other| if other.exit == Exit::NotFound { error } else { other })?,
                    None,
                ));
            }
            found => found?,
        };
        let fingerprint = objects.fingerprints(&[row.object]).await?.pop();
        Ok((row, fingerprint.and_then(|it| Some(it.value().ok()?.to_string()))))
    }

    fn read_files(&self) -> Result<(Signed, Search)> {
        let help = "name a file with one certificate, CRL or signature";
        let file = streams::read_or_advise(Some(&self.file), AUDIT_DOCUMENT_MAX_BYTES, help)?;
        let signed = Signed::parse(&file)
            .map_err(|why| CommandError::usage(format!("{} {why}", self.file.display()), help))?;
        let data = match (&signed.content, &self.data) {
            (None, None) => None,
            (Some(content), None) => Some(signed.data_hashes(&content[..], "the content")?),
            (None, Some(path)) => {
                Some(streams::open(Some(path)).and_then(|(data, name)| signed.data_hashes(data, &name))?)
            }
            (Some(_), Some(_)) => {
                return Err(CommandError::usage("the file contains what it signs", "omit --data"));
            }
        };
        let signatures = signed.signature_hashes()?;
        Ok((signed, Search::new(signatures, data)))
    }

    fn judge(
        &self,
        search: &Search,
        logs: &Findings,
        is_signature: bool,
        is_limited: bool,
    ) -> (Verdict, String, Option<CommandError>) {
        let Evidence { found, similar, .. } = &search.evidence;
        let has_signature = |record: &Record| search.has_signature(record);
        let (why, help) = if !found.is_empty() {
            let content = if search.data.is_some() { " over this content" } else { "" };
            return (
                Verdict::Made,
                format!("made: the group has made this signature{content}, with the key below"),
                None,
            );
        } else if !logs.problems().is_empty() {
            (
                "an audit log was changed",
                match (is_limited, self.sources.copy.is_empty()) {
                    (true, _) => "let an operator of the whole group run 'keyraft audit verify --all'",
                    (false, true) => {
                        "keep the log that the errors name as evidence: see docs/security/audit-log.md"
                    }
                    (false, false) => "if the errors only name a copy, use another one, or omit it",
                },
            )
        } else if similar.iter().any(|record| has_signature(record) && !search.is_of_key(record)) {
            (
                "the group has made this signature, but with another key",
                "check who may use the key in these records",
            )
        } else if similar.iter().any(has_signature) {
            (
                "the group has made this signature, but its record does not show this content",
                "verify the signature with the key: if it is valid, the group has signed this content",
            )
        } else if !similar.is_empty() {
            (
                "the group has signed this content, but the recorded signature is another one",
                "check whether the key in these records is the right one",
            )
        } else if !is_signature {
            (
                "no record matches, but the file may be a MAC, or a container around a signature",
                "extract the signature itself, and name its private key with --key",
            )
        } else if logs.gaps.iter().any(Gap::is_temporary) {
            ("no record matches, but the logs have gaps", WHILE_MEMBERS_ARE_MISSING)
        } else if !logs.gaps.is_empty() && logs.gaps.iter().all(|gap| gap.kind == GapKind::Imported) {
            match self.key {
                Some(_) => (
                    "the group has not made this signature, but the key was imported, and may have made it before",
                    match (self.sources.since, logs.gaps[0].until_ms) {
                        (None, Some(_)) => {
                            "look in the records of the system that had the key. If the signature cannot be older than \
                             the import, add --since"
                        }
                        _ => {
                            "the signature may be older than the import: look in the records of the system that had the key"
                        }
                    },
                ),
                None => (
                    "no record matches, but the group has imported a key, which may have made this signature before",
                    "name the key with --key",
                ),
            }
        } else if !logs.gaps.is_empty() {
            (
                "no record matches, but the logs have gaps",
                match is_limited {
                    true => {
                        "--since leaves out older gaps, and an operator of the whole group can add other logs"
                    }
                    false => {
                        "--key and --since leave out the gaps that do not matter, and --copy adds an export or a former member's log"
                    }
                },
            )
        } else {
            let key =
                self.key.as_ref().map_or(String::new(), |key| format!(" with the key '{}'", printable(key)));
            let since = self
                .sources
                .since
                .map_or(String::new(), |time| format!(" since {}", format_utc(UnixMillis(time))));
            let help = "if it is valid for a key of the group, a copy of that key has signed elsewhere";
            let error = CommandError::new(Exit::NotFound, "no record has this signature", help);
            return (
                Verdict::NotMade,
                format!("not made: the group has not made this signature{key}{since}"),
                Some(error),
            );
        };
        let error = CommandError::new(
            Exit::CheckFailed,
            "the logs neither confirm this signature nor rule it out",
            help,
        );
        (Verdict::Unknown, format!("unknown: {why}"), Some(error))
    }
}

/// Says where else the key has been. `since` is the earliest time at which the signature may have been made.
fn add_origin(logs: &mut Findings, search: &Search, key: Option<&ObjectRow>, since: u64) {
    if key.is_some_and(|row| row.class != ObjectClass::PrivateKey) {
        return;
    }
    let import = search.import_gap(key.is_some_and(|row| !row.is(AttributeType::LOCAL, true)));
    let note = match (key, &import, search.evidence.exported_ms) {
        (None, None, _) => None,
        (None, Some(_), _) => Some("the group has imported keys".into()),
        (Some(_), Some(_), _) => Some("the key was imported".into()),
        (Some(_), None, Some(time)) => {
            Some(format!("the key was exported at {}", format_utc(UnixMillis(time))))
        }
        (Some(row), None, None) => row
            .is(AttributeType::NEVER_EXTRACTABLE, false)
            .then(|| "the key is or was extractable".to_string()),
    };
    logs.remarks
        .extend(note.map(|note| format!("{note}, so a copy outside of the group may sign without a record")));
    logs.gaps.extend(import.filter(|gap| gap.ends_after(since)));
}

fn describe(record: &Record) -> String {
    let rows = [
        ("time", Some(format_utc(UnixMillis(record.time_ms)))),
        ("for", Some(record.who.clone())),
        ("login uid", record.login_uid.map(|uid| uid.to_string())),
        ("sudo user", record.sudo_user.clone()),
        ("approved by", record.details.get("approvers").cloned()),
        ("approved with", record.details.get("by_recovery_key").map(|_| "the recovery key".into())),
        ("partition", record.partition.clone()),
        ("key", record.label.clone()),
        ("object", record.objects.first().map(ToString::to_string).or(record.detail.clone())),
        ("fingerprint", record.fingerprint.clone()),
        ("mechanism", record.mechanism.clone()),
        // A limited operator does not learn how many records a log has.
        ("record", (record.seq > 0).then(|| format!("{} of {}", record.seq, record.member))),
        ("member", (record.seq == 0).then(|| record.member.clone())),
    ];
    format!(
        "\n{}",
        output::name_value_table(
            rows.into_iter().filter_map(|(name, value)| Some([name.into(), printable(&value?)]))
        )
    )
}

fields! {
    struct Found { verdict: Verdict, records: Vec<Record> }
}
