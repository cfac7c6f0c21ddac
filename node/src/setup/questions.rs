//! The questions of `setup` on a terminal. Options that were given are the suggested answers.

use super::arguments::Setup;
use super::invitation::{SetupInvitation, peers, read_invitation};
use super::{address, plan, recovery_key};
use crate::cli::confirmation::typed_line;
use crate::exit::{CommandError, Exit, Result};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Completes the options, and returns the invitation if the machine joins a group.
pub(super) fn ask_all(options: &mut Setup) -> Result<Option<SetupInvitation>> {
    let mode = choose(
        "Create a new group, join one, or restore one from a backup?",
        &["new", "join", "restore"],
        "",
    )?;
    if mode == "restore" {
        eprintln!("Stop all old members of the group first.");
        options.restore = Some(ask("File of 'keyraft backup create'", "")?.as_str().into());
        let given = options.recovery_key.first().cloned().unwrap_or_default().display().to_string();
        if options.recovery_key.len() < 2 {
            options.recovery_key = vec![ask("File with the private recovery key", &given)?.as_str().into()];
        }
    }
    let invitation = if mode == "join" {
        let answer = ask("Output of 'keyraft invite --with-secrets' on a member, or a file with it", "")?;
        Some(match SetupInvitation::has_prefix(&answer) {
            true => SetupInvitation::parse(&answer)?,
            false => read_invitation(Path::new(answer.as_str()))?,
        })
    } else {
        None
    };
    let name = options.name.clone().unwrap_or_else(plan::host_name);
    options.name = Some(ask("Name of this member", &name)?.to_string());
    let peers = peers(invitation.as_ref());
    // Without a suggestion, the question is repeated until it has an answer.
    let address =
        address::advertised(options.advertise.as_deref(), options.listen, &peers).unwrap_or_default();
    options.advertise = Some(ask("Address at which the other members reach it", &address)?.to_string());
    if mode == "new" {
        let label = options.label.as_deref().unwrap_or(plan::DEFAULT_NAME);
        options.label = Some(ask("Label of the token that applications see", label)?.to_string());
        ask_for_recovery_key(options)?;
    }
    Ok(invitation)
}

/// Asks where the recovery key of a new group comes from, unless the options say so.
pub(super) fn ask_for_recovery_key(options: &mut Setup) -> Result<()> {
    if recovery_key::choices(options) > 0 {
        return Ok(());
    }
    let answer = if options.locked {
        "existing"
    } else {
        eprintln!("Backups need a recovery key, whose private half must not stay on this machine.");
        let question =
            "Print a new one here, write it to a file, use an existing public key, or have no backups?";
        choose(question, &["print", "file", "existing", "none"], "")?
    };
    let ask_path = |question| ask(question, "").map(|path| PathBuf::from(path.as_str()));
    match answer {
        "print" => options.recovery_key_out = Some(recovery_key::STANDARD_OUTPUT.into()),
        "file" => {
            options.recovery_key_out =
                Some(ask_path("New file for the private key, on a removable disk")?.into())
        }
        "existing" => options.recovery_key = vec![ask_path("File with the public recovery key")?],
        _ => options.no_recovery_key = true,
    }
    Ok(())
}

/// Asks until the answer is one of the choices, or its beginning.
fn choose(question: &str, choices: &[&'static str], suggestion: &str) -> Result<&'static str> {
    loop {
        let answer = ask(&format!("{question} ({})", choices.join("/")), suggestion)?.to_lowercase();
        if let Some(choice) = choices.iter().copied().find(|choice| choice.starts_with(&answer)) {
            return Ok(choice);
        }
    }
}

/// Asks until there is an answer. An empty line accepts the suggestion, if there is one.
fn ask(question: &str, suggestion: &str) -> Result<Zeroizing<String>> {
    loop {
        if suggestion.is_empty() {
            eprint!("{question}: ");
        } else {
            eprint!("{question} [{suggestion}]: ");
        }
        let line = typed_line().map_err(|e| CommandError::io("reading the answer", &e))?;
        if line.is_empty() {
            return Err(CommandError::new(Exit::Interrupted, "there was no answer. Nothing was changed", ""));
        }
        if let Some(answer) = [line.trim(), suggestion].into_iter().find(|text| !text.is_empty()) {
            return Ok(Zeroizing::new(answer.to_string()));
        }
    }
}
