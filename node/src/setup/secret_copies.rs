//! Which of setup's copies of secrets a later run replaces.

use super::arguments::Setup;
use super::files::{DOMAIN_SECRET, Installation, JOIN_SECRET, TOKEN_PIN, USER_PIN};
use crate::command::prelude::*;
use crate::secret::{SecretPurpose, SecretSource};
use zeroize::Zeroizing;

/// The copies that the options have a source for.
fn sources(options: &Setup) -> impl Iterator<Item = (&'static str, &PathBuf, SecretPurpose)> {
    [
        (TOKEN_PIN, &options.token_pin_file, SecretPurpose::SetupTokenPin),
        (DOMAIN_SECRET, &options.domain_secret_file, SecretPurpose::SetupDomainSecret),
        (USER_PIN, &options.group_pin_file, SecretPurpose::GroupPin),
    ]
    .into_iter()
    .filter_map(|(name, source, purpose)| Some((name, source.as_ref()?, purpose)))
}

/// Records that the copies of a new member follow their sources.
pub(super) fn record(options: &Setup, recorded: &mut toml::Table) {
    recorded.extend(sources(options).map(|(name, ..)| (name.into(), true.into())));
}

/// The copies that differ from their sources, with their new content. `old` and `new` are the configurations before and
/// after this run. One that `respects_edits` is the start of a container, which must not fail for an old variable.
pub(super) fn outdated(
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
    for (name, path, purpose) in sources(options).filter(|(_, path, _)| !respects_edits || path.is_file()) {
        let (copy, secret) = (installation.path(name), SecretSource::File(path.clone()).read(purpose)?);
        let source = SecretSource::File(copy.clone());
        let is_used = name == USER_PIN || new.domain_secret == source || new.token.pin == Some(source);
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
                "nothing was changed. See docs/how-to/cloning-domains.md",
            ));
        }
        eprintln!("warning: {what}");
    }
    Ok(outdated)
}
