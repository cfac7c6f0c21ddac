//! `ceremony answer` and `ceremony show FILE`, which need no member.

use super::fingerprints::{self, NamedKey};
use super::request::Written;
use crate::command::backup::file::temporary_token;
use crate::command::key::copy::describe_copy;
use crate::command::prelude::*;
use crate::files::ceremony_file;
use crate::files::text_file::check_creatable;
use crate::recovery_key::PrivateKeySource;
use crate::secret::shell_quote;
use keyraft_core::domain::Fingerprint;
use keyraft_custody::ceremony_file::{AnswerFile, FileKind, RequestFile, decode};
use keyraft_custody::shares::Share;
use keyraft_engine::ceremony_answer;
use keyraft_token::RecoveryKey;
use std::io::{self, IsTerminal};
use std::sync::Arc;

/// Options of `ceremony answer`.
#[derive(Debug, Args)]
pub struct AnswerOptions {
    /// File with the request
    pub request: PathBuf,
    /// The private recovery key: a file (mode 600) or a pkcs11: URI. For a split key, repeat the option with the file
    /// of each share
    #[arg(long, value_name = "KEY", required = true)]
    pub recovery_key: Vec<PathBuf>,
    /// File for the answer, which must not exist
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// The fingerprint that 'keyraft ceremony show' prints on a receiving member's machine, or its first 32 digits.
    /// Repeat the option for each receiving member, and for each other recovery key that gets a new locked SMK. On a
    /// terminal, the command asks for missing fingerprints. --yes confirms no fingerprint
    #[arg(long, value_name = "FINGERPRINT", value_delimiter = ',')]
    pub confirm: Vec<String>,
}

/// `ceremony answer`. The recovery key is used only after all fingerprints are confirmed.
pub async fn answer_ceremony(options: &AnswerOptions, is_json: bool) -> Result<CommandOutput> {
    let request: RequestFile = ceremony_file::read(&options.request)?;
    check_creatable(&options.out)?;
    let key = Arc::new(confirm_and_open(&request, options, is_json)?);
    let (_dir, token) = temporary_token()?;
    let answer = match &request {
        RequestFile::Smk(request) => ceremony_answer::answer(request, key, &token)
            .await
            .map(|answer| (AnswerFile::Smk(answer.into()), None)),
        RequestFile::Copy(request) => ceremony_answer::answer_copy(request, key, &token)
            .await
            .map(|(answer, key)| (AnswerFile::Copy(answer.into()), key.value().ok())),
    };
    token.close().await;
    let (answer, fingerprint) =
        answer.map_err(|error| CommandError::refused(error, "").about(options.request.display()))?;
    ceremony_file::write(&options.out, &answer)?;

    let (json, file) = (describe_answer(&answer).json, shell_quote(&options.out));

    let mut text = format!("wrote the answer to {file}");
    text.extend(json["new_smk"].as_str().map(|smk| format!("\nnew locked SMK {smk}")));
    let key_fingerprint = fingerprint.map(|fingerprint| fingerprint.to_string());
    if let Some(fingerprint) = &key_fingerprint {
        text += &format!(
            "\nIt contains the key with the fingerprint {fingerprint}. Unless that is the one that you have noted for this \
             key, destroy the answer"
        );
    }
    text += &format!("\n\nNext, take it to the receivers' group:\n    keyraft ceremony apply {file} --wait");
    // The clock of a machine without a network is often wrong, so only the group refuses an expired ceremony.
    let is_expired = matches!(&request, RequestFile::Smk(request) if request.expires < Clock.unix());
    let warning = is_expired.then(|| "by this machine's clock the ceremony has expired".to_string());
    let view = CommandOutput::new(text, json).with(Written::new(&options.out));
    Ok(view.with(CopiedKey { key_fingerprint }).with_warnings(warning.as_slice()))
}

fn confirm_and_open(request: &RequestFile, options: &AnswerOptions, is_json: bool) -> Result<RecoveryKey> {
    // A missing share is reported before anybody has typed a fingerprint.
    let source = PrivateKeySource::read(&options.recovery_key)?;
    let (answering, afterwards) = match request {
        RequestFile::Smk(request) if request.purpose.creates_smk() => {
            (request.recovery.copies.recipients(), request.recovery.keys_afterwards())
        }
        _ => Default::default(),
    };
    let mut keys = Vec::from_iter(request.receivers().iter().map(NamedKey::of_receiver));
    if answering.len() > 1 || answering != afterwards {
        keys.extend(afterwards.iter().map(|key| NamedKey::of_recovery_key(key)));
    }
    let mut summary = describe_request(request).text;
    if io::stdin().is_terminal() && options.confirm.len() < keys.len() {
        // People would copy the request's own fingerprint into the question below it, which confirms nothing.
        for fingerprint in keys.iter().map(|named| Fingerprint::of(named.key).to_string()) {
            summary = summary.replace(&fingerprint, &format!("{fingerprint:.8}..."));
        }
    }
    if !is_json || io::stderr().is_terminal() {
        eprintln!("{summary}\n");
    }
    let given = fingerprints::read(&options.confirm, &keys)?;
    let (receivers, recovery_keys) = keys.split_at(request.receivers().len());
    fingerprints::confirm(receivers.iter(), &given)?;
    let own = source.open()?;
    // A stolen host can put a recovery key of its own into any request.
    fingerprints::confirm(recovery_keys.iter().filter(|named| named.key != own.public()), &given)?;
    Ok(own)
}

/// `ceremony show FILE`.
pub(crate) fn show_file(path: &Path) -> Result<CommandOutput> {
    let (bytes, file) = (ceremony_file::read_bytes(path)?, shell_quote(path));
    let (kind, view, next) = match FileKind::of(&bytes) {
        Some(FileKind::Share) => (
            "share",
            decode(&bytes).map(|share| CommandOutput::new(Share::describe(&share), ShareFields::new(&share))),
            format!("ceremony answer REQUEST --out ANSWER --recovery-key {file} --recovery-key ..."),
        ),
        Some(FileKind::Answer) => (
            "answer",
            decode(&bytes).map(|answer| describe_answer(&answer)),
            format!("ceremony apply {file} --wait"),
        ),
        Some(FileKind::Request) | None => (
            "request",
            decode(&bytes).map(|request| describe_request(&request)),
            format!("ceremony answer {file} --recovery-key KEY --out ANSWER"),
        ),
    };
    let mut view = view.map_err(|problem| CommandError::from(problem).about(path.display()))?;

    view.text += &format!("\n\nNext, this {kind} is for:\n    keyraft {next}");
    Ok(view.with(Shown { kind }))
}

fn describe_request(request: &RequestFile) -> CommandOutput {
    match request {
        RequestFile::Smk(request) => output::ceremony_request(request, None),
        RequestFile::Copy(request) => describe_copy(&request.summary),
    }
}

fn describe_answer(answer: &AnswerFile) -> CommandOutput {
    match answer {
        AnswerFile::Smk(answer) => output::ceremony_request(&answer.request, answer.new.as_ref()),
        AnswerFile::Copy(answer) => describe_copy(&answer.summary),
    }
}

fields! {
    struct ShareFields(share: &Share) {
        recovery_key: String = share.key.to_string(),
        split: String = share.split(),
        number: u8 = share.number(),
        shares: usize = share.count(),
        threshold: u8 = share.threshold,
    }
    struct CopiedKey { #[serde(skip_serializing_if = "Option::is_none")] key_fingerprint: Option<String> }
    struct Shown { kind: &'static str }
}
