//! `audit find`. It only says "not made" if the logs would have to contain the signature's record.

use super::all_members::{FindingFields, Findings, Sources};
use super::signed::Signed;
use crate::cli::global::default_partition;
use crate::command::key::lookup::{KeyLookup, KeyRole};
use crate::command::prelude::*;
use crate::command::streams;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{AttributeType, KeyAlgorithm};
use keyraft_engine::audit::{Gap, GapKind, KeyInUse, Record, sha256_hex, share};
use std::collections::BTreeSet;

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

/// What is searched for, and what the records have shown so far.
#[derive(Default)]
struct Search {
    signatures: BTreeSet<String>,
    data: Option<BTreeSet<String>>,
    key: Option<ObjectId>,
    fingerprint: Option<String>,
    found: Vec<(MemberId, Record)>,
    /// The records that have only the signature or only the data, or are of another key.
    similar: Vec<Record>,
    /// The shares in which the key's signatures were recorded.
    shares: BTreeSet<String>,
    not_recorded_until: BTreeMap<(MemberId, String), u64>,
}

impl Search {
    /// Any client can put the name of a CA into a certificate, and sign it with a key of its own.
    fn is_of_key(&self, record: &Record) -> bool {
        match record.fingerprint {
            Some(_) if self.fingerprint.is_some() => record.fingerprint == self.fingerprint,
            _ => self.key.is_none() || record.objects.first() == self.key.as_ref(),
        }
    }

    fn add(&mut self, member: MemberId, record: &Record) {
        if let Some(signature) = &record.signature_sha256 {
            let has_data = self
                .data
                .as_ref()
                .map(|all| record.data_sha256.as_ref().is_some_and(|hash| all.contains(hash)));
            match (self.signatures.contains(signature), has_data) {
                (true, None | Some(true)) if self.is_of_key(record) => {
                    self.found.push((member, record.clone()))
                }
                (true, _) | (false, Some(true)) => self.similar.push(record.clone()),
                (false, None | Some(false)) => {}
            }
            self.found.truncate(limits::AUDIT_FINDINGS_MAX);
            self.similar.truncate(limits::AUDIT_FINDINGS_MAX);
        }
        let may_be_key = self.fingerprint.is_none()
            || record.fingerprint.is_none()
            || self.fingerprint == record.fingerprint;
        match KeyInUse::of(record).filter(|_| may_be_key) {
            Some(KeyInUse { share, is_recorded: true, .. }) => _ = self.shares.insert(share),
            Some(KeyInUse { share, until_ms, .. }) => {
                let until = self.not_recorded_until.entry((member, share)).or_default();
                *until = until_ms.max(*until);
            }
            None => {}
        }
    }

    /// Leaves the gaps that could hide the record.
    fn select_gaps(&self, gaps: &mut Vec<Gap>, since: u64) {
        let matters = |name: &str| {
            [share::GROUP, share::KEYS, share::OVERFLOW].contains(&name) || self.shares.contains(name)
        };
        gaps.retain(|gap| gap.share.as_deref().is_none_or(matters));
        for ((member, share), until) in self.not_recorded_until.iter().filter(|(_, until)| **until > since) {
            gaps.push(Gap {
                share: Some(share.clone()),
                ..Gap::new(GapKind::NotRecorded, Some(*member), Some(*until))
            });
        }
    }
}

impl AuditFind {
    pub(super) async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (signed, mut search) = self.read_files()?;
        let mut algorithm: Option<KeyAlgorithm> = None;
        if let Some(key) = &self.key {
            let (row, fingerprint) = self.find_key(client, key).await.map_err(|error| match error.exit {
                // The exit code for a missing object would mean "not made".
                Exit::NotFound => CommandError::usage(
                    error.message,
                    "check --key and --partition. For a purged key, omit both",
                ),
                _ => error,
            })?;
            search.fingerprint = fingerprint.or(row.bytes(AttributeType::PUBLIC_KEY_INFO).map(sha256_hex));
            (search.key, algorithm) = (Some(row.object), row.algorithm);
        }
        let add = |member, record: &Record, _: &[u8]| {
            search.add(member, record);
            Ok(())
        };
        let mut logs = self.sources.read(client, add).await?;
        search.select_gaps(&mut logs.gaps, self.sources.since.unwrap_or(0));
        search.found.retain(|(member, _)| logs.is_intact(*member));
        let (verdict, sentence, problem) = self.judge(&search, &logs, signed.is_signature_of(algorithm));
        let mut records = search.similar;
        if !search.found.is_empty() {
            records = search.found.into_iter().map(|(_, record)| record).collect();
            logs.gaps.clear();
        }
        let lines = [sentence].into_iter().chain(records.iter().map(describe)).chain(logs.lines());
        let view = CommandOutput::new(Vec::from_iter(lines).join("\n"), Found { verdict, records });
        with_problem(view.with(FindingFields::new(&logs)), problem, global.json)
    }

    /// The key with its fingerprint from a token. Auditors also ask about keys that were retired.
    async fn find_key(&self, client: Requests<'_>, name: &str) -> Result<(ObjectRow, Option<String>)> {
        let partition = self.partition.clone().unwrap_or_else(default_partition);
        let objects = client.in_partition(&partition).await?.objects()?;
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
        Ok((signed, Search { signatures, data, ..Search::default() }))
    }

    fn judge(
        &self,
        search: &Search,
        logs: &Findings,
        is_signature: bool,
    ) -> (Verdict, String, Option<CommandError>) {
        let has_signature = |record: &Record| {
            record.signature_sha256.as_ref().is_some_and(|hash| search.signatures.contains(hash))
        };
        let (why, help) = if !search.found.is_empty() {
            let content = if search.data.is_some() { " over this content" } else { "" };
            return (
                Verdict::Made,
                format!("made: the group has made this signature{content}, with the key below"),
                None,
            );
        } else if !logs.problems().is_empty() {
            ("an audit log was changed", "run 'keyraft audit verify --all'")
        } else if search.similar.iter().any(|record| has_signature(record) && !search.is_of_key(record)) {
            (
                "the group has made this signature, but with another key",
                "check who may use the key in these records",
            )
        } else if search.similar.iter().any(has_signature) {
            (
                "the group has made this signature, but its record does not show this content",
                "verify the signature with the key: if it is valid, the group has signed this content",
            )
        } else if !search.similar.is_empty() {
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
            ("no record matches, but the logs have gaps", "try again when 'keyraft status' shows all members")
        } else if !logs.gaps.is_empty() {
            (
                "no record matches, but the logs have gaps",
                "--key and --since leave out the gaps that do not matter, and --copy adds a former member's log",
            )
        } else {
            let key =
                self.key.as_ref().map_or(String::new(), |key| format!(" with the key '{}'", printable(key)));
            let since = self
                .sources
                .since
                .map_or(String::new(), |time| format!(" since {}", format_utc(UnixMillis(time))));
            let help = "if the key was imported, or copied to another group, it may have signed elsewhere";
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
        ("record", Some(format!("{} of {}", record.seq, record.member))),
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
