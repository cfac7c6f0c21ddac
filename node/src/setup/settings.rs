//! The keys of the configuration and the copies of secrets that setup's options set, and how later options change them.

use super::arguments::Setup;
use super::files::{DOMAIN_SECRET, Installation, JOIN_SECRET, TOKEN_PIN, USER_PIN};
use crate::config::{Config, address};
use crate::exit::{CommandError, Result};
use crate::files::text_file::absolute;
use crate::secret::{SecretPurpose, SecretSource};
use keyraft_core::bounded_read;
use keyraft_token::TokenSettings;
use std::path::{Path, PathBuf};
use toml::{Table, Value};
use toml_edit::DocumentMut;
use zeroize::Zeroizing;

/// Keys like `member.name` with their values, in the order of the file. None leaves a key out.
pub(super) type Settings = Vec<(&'static str, Option<Value>)>;

/// Keys whose default was found once, or that select the token. They stay if their option is omitted later.
const KEPT: [&str; 5] = ["member.name", "member.listen", "member.advertise", "token.", "domain."];

/// What the options say, without any default.
pub(super) fn given(options: &Setup) -> Result<Settings> {
    fn text(value: Option<impl ToString>) -> Option<Value> {
        value.map(|value| value.to_string().into())
    }
    let list = |all: &[String]| (!all.is_empty()).then(|| all.to_vec().into());
    let flag = |is_set: bool| is_set.then_some(true.into());
    let advertise = options.advertise.as_deref().map(|given| address::with_port(given, options.listen));
    let module = options.module.as_deref().map(absolute).transpose()?;
    let slot = options.token_slot.map(Value::try_from).transpose();
    let initialize_args = options.token_initialize_args_file.as_deref().map(initialize_args).transpose()?;
    Ok(vec![
        ("member.name", text(options.name.as_ref())),
        ("member.listen", text(options.listen)),
        ("member.advertise", text(advertise)),
        ("member.metrics", text(options.metrics)),
        ("member.kmip", text(options.kmip)),
        ("member.kmip_names", list(&options.kmip_name)),
        ("member.kmip_tls12", flag(options.kmip_tls12)),
        ("member.http", text(options.http)),
        ("member.http_names", list(&options.http_name)),
        ("token.module", text(module.as_deref().map(Path::display))),
        ("token.label", text(options.token_label.as_ref())),
        (
            "token.slot",
            slot.map_err(|_| CommandError::usage("--token-slot is too large", "use --token-label"))?,
        ),
        ("token.initialize_args", text(initialize_args)),
        ("token.environment", environment(&options.token_env)?),
        ("domain.name", text(options.domain.as_ref())),
        ("formation.peers", list(&address::of_peers(&options.peers, options.listen))),
        ("formation.secret_file", text(options.join_secret_file.as_ref().and(Some(JOIN_SECRET)))),
        ("formation.rejoin", flag(options.rejoin)),
        ("formation.only_join", flag(options.only_join)),
        ("formation.operators", list(&options.enroll_operators)),
        ("log.format", text(options.log_format.as_ref())),
        ("log.filter", text(options.log_filter.as_ref())),
        ("timings.heartbeat_ms", options.heartbeat_ms.map(Value::from)),
        ("timings.election_min_ms", options.election_min_ms.map(Value::from)),
        ("timings.election_max_ms", options.election_max_ms.map(Value::from)),
    ])
}

/// What a later run changes. `earlier` has the options of the runs before it, and gets the present ones.
///
/// Only a run that `is_complete` removes the keys of omitted options. One that `respects_edits` skips the options that
/// have not changed, so that a container's variables do not undo an edit of the file.
pub(super) fn changes(
    given: Settings,
    earlier: &mut Table,
    is_complete: bool,
    respects_edits: bool,
) -> Settings {
    let is_change = |(key, value): &(&str, Option<Value>)| match value {
        Some(value) => {
            earlier.insert(key.to_string(), value.clone()).as_ref() != Some(value) || !respects_edits
        }
        None => {
            is_complete && !KEPT.iter().any(|kept| key.starts_with(kept)) && earlier.remove(*key).is_some()
        }
    };
    given.into_iter().filter(is_change).collect()
}

/// A configuration with these settings, and the keys that differed. Its other lines stay as they are.
pub(super) fn edit(config: &str, settings: Settings) -> Result<(String, Vec<&'static str>)> {
    let not_toml = || CommandError::unexpected("the configuration is not TOML");
    let old: Table = config.parse().map_err(|_| not_toml())?;
    let (mut document, mut changed) = (config.parse::<DocumentMut>().map_err(|_| not_toml())?, Vec::new());
    for (key, value) in settings {
        let (section, name) = key.split_once('.').expect("every key has a section");
        if old.get(section).and_then(|section| section.get(name)) == value.as_ref() {
            continue;
        }
        let value = value.map(|value| value.to_string().parse()).transpose().map_err(|_| not_toml())?;
        document.entry(section).or_insert_with(toml_edit::table)[name] = value.unwrap_or_default();
        changed.push(key);
    }
    Ok((document.to_string(), changed))
}

fn environment(variables: &[String]) -> Result<Option<Value>> {
    let pairs =
        variables.iter().map(|text| text.split_once('=').map(|(name, value)| (name.into(), value.into())));
    let table: Table = pairs
        .collect::<Option<_>>()
        .ok_or_else(|| CommandError::usage("a --token-env has no value", "write it as NAME=VALUE"))?;
    Ok((!table.is_empty()).then_some(Value::Table(table)))
}

fn initialize_args(path: &Path) -> Result<String> {
    // The configuration checks the exact length, without the byte order mark and the line ends.
    let text = bounded_read::text(path, 2 * TokenSettings::INITIALIZE_ARGS_MAX_BYTES).map_err(|e| {
        let help = "give --token-initialize-args-file a file with text in UTF-8";
        CommandError::usage(format!("cannot read {}: {e}", path.display()), help)
    })?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).into())
}

/// The copies that the options have a source for.
fn secret_sources(options: &Setup) -> impl Iterator<Item = (&'static str, &PathBuf, SecretPurpose)> {
    [
        (TOKEN_PIN, &options.token_pin_file, SecretPurpose::SetupTokenPin),
        (DOMAIN_SECRET, &options.domain_secret_file, SecretPurpose::SetupDomainSecret),
        (USER_PIN, &options.group_pin_file, SecretPurpose::GroupPin),
    ]
    .into_iter()
    .filter_map(|(name, source, purpose)| Some((name, source.as_ref()?, purpose)))
}

/// Records that the copies of a new member follow their sources.
pub(super) fn record_secrets(options: &Setup, recorded: &mut toml::Table) {
    recorded.extend(secret_sources(options).map(|(name, ..)| (name.into(), true.into())));
}

/// The copies that differ from their sources, with their new content. `old` and `new` are the configurations before and
/// after this run. One that `respects_edits` is the start of a container, which must not fail for an old variable.
pub(super) fn outdated_secrets(
    installation: &Installation,
    options: &Setup,
    (old, new): (&Config, &Config),
    recorded: &mut toml::Table,
    respects_edits: bool,
) -> Result<Vec<(&'static str, Zeroizing<String>)>> {
    let differs = |name, secret: &Zeroizing<String>| installation.read(name).ok().as_ref() != Some(secret);
    let join_secret =
        options.join_secret_file.clone().map(|path| SecretSource::File(path).read_join_secret());
    let join_secret = join_secret.transpose()?.map(|(secret, _)| (JOIN_SECRET, secret));
    let mut outdated = Vec::from_iter(join_secret.filter(|(name, secret)| differs(name, secret)));
    for (name, path, purpose) in
        secret_sources(options).filter(|(_, path, _)| !respects_edits || path.is_file())
    {
        let (copy, secret) = (installation.path(name), SecretSource::File(path.clone()).read(purpose)?);
        let source = SecretSource::File(copy.clone());
        let is_used = name == USER_PIN || new.domain_secret == source || new.token_pin == Some(source);
        let modified = |path: &Path| path.metadata().ok()?.modified().ok();
        let was_edited = copy.exists() && (!recorded.contains_key(name) || modified(path) < modified(&copy));
        let is_new_domain = name == DOMAIN_SECRET && old.domain != new.domain;
        let (why, is_error) = if !is_used {
            ("the configuration has another source for it", is_new_domain)
        } else if !differs(name, &secret) {
            recorded.insert(name.into(), true.into());
            continue;
        } else if name == DOMAIN_SECRET && !is_new_domain {
            ("a cloning domain keeps its secret, and a new one needs another --domain", !respects_edits)
        } else if respects_edits && was_edited && !is_new_domain {
            ("it may have been changed by hand", false)
        } else {
            recorded.insert(name.into(), true.into());
            outdated.push((name, secret));
            continue;
        };
        let what = format!("{} does not replace {}: {why}", path.display(), copy.display());
        if is_error {
            return Err(CommandError::refused(
                what,
                "nothing was changed. See 'Cloning domains' in docs/how-to/operate.md",
            ));
        }
        eprintln!("warning: {what}");
    }
    Ok(outdated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn token_options_reach_the_configuration_as_they_are() {
        let value = environment(&["A.B=x=\"1\"\n[log]".into()]).expect("is valid");
        let table: Table =
            edit("", vec![("token.environment", value)]).expect("edits").0.parse().expect("is TOML");
        assert_eq!(table["token"]["environment"]["A.B"].as_str(), Some("x=\"1\"\n[log]"));
        assert_eq!(environment(&["A".into()]).expect_err("has no value").exit, Exit::Usage);
        let file = tempfile::NamedTempFile::new().expect("is created");
        std::fs::write(&file, "\u{feff}configdir='sql:/a' \r\n").expect("writes");
        assert_eq!(initialize_args(file.path()).expect("reads"), "configdir='sql:/a' ");
    }

    #[test]
    fn only_changed_variables_override_edits() {
        let config = "[member]\nname = \"a\"\n# why\nmetrics = \"edited\"\nkmip = \"k\"\n";
        let after = |metrics: &str, is_complete, respects_edits| {
            let mut earlier =
                "'member.name'='a'\n'member.metrics'='old'\n'member.kmip'='k'".parse().expect("is TOML");
            let given =
                vec![("member.name", None), ("member.metrics", Some(metrics.into())), ("member.kmip", None)];
            edit(config, changes(given, &mut earlier, is_complete, respects_edits)).expect("edits").0
        };
        assert_eq!(after("old", false, true), config);
        assert_eq!(after("new", false, true), config.replace("edited", "new"));
        assert_eq!(after("old", false, false), config.replace("edited", "old"));
        assert_eq!(after("old", true, true), config.replace("kmip = \"k\"\n", ""));
    }
}
