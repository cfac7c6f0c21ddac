//! The request without which peers with `--create-on-request` create no group. It is a file of the first peer, which ends
//! with that peer's setup, and is lost with its disk. So it never creates a second group.

use super::arguments::Setup;
use super::files::{Installation, file_error, has_member};
use crate::command::prelude::*;
use crate::files::text_file::{Access, absolute, replace_file};

const FILE: &str = "setup-create-group";

fn path(config: &Path) -> PathBuf {
    config.with_file_name(FILE)
}

/// The file for which the first peer has to wait, if any. Writes it if the options contain a request that is still valid.
pub(super) fn prepare(installation: &Installation, options: &Setup) -> Result<Option<PathBuf>> {
    if !options.create_on_request {
        return Ok(None);
    }
    let file = path(&installation.config);
    if options.create_before.is_some_and(|end| Clock.unix().0 / 1000 < end) {
        replace_file(&file, "", Access::PUBLIC)?;
    }
    Ok(Some(file))
}

/// Ends the request, because this machine has a member.
pub(super) fn remove(config: &Path) -> Result<()> {
    match std::fs::remove_file(path(config)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(file_error("deleting", &path(config), &error))
        }
        _ => Ok(()),
    }
}

/// `setup --create-now`. Another setup is running, and may not have written the configuration yet.
pub(super) fn make(global: &Global) -> Result<CommandOutput> {
    let (file, end) = (absolute(&global.config)?, Clock.now() + global.deadline());
    while !file.exists() && Clock.now() < end {
        std::thread::sleep(limits::RECONNECT_MIN);
    }
    let config = Config::load(&file)?;
    if has_member(&config.member.dir)? {
        return Err(CommandError::refused("this machine has a group already", "see 'keyraft status'"));
    }
    if config.formation.as_ref().is_some_and(|formation| formation.only_join) {
        return Err(CommandError::refused(
            "this machine only joins a group",
            "set it up without --only-join",
        ));
    }
    match config.formation.as_ref().and_then(|formation| formation.peers.first()) {
        Some(first) if *first == config.member.advertise => replace_file(&path(&file), "", Access::PUBLIC)?,
        Some(first) => {
            return Err(CommandError::refused(
                "only the first peer creates a group",
                format!("run this at {first}"),
            ));
        }
        None => return Err(CommandError::refused("this machine has no peers", "use --new-group")),
    }
    Ok(CommandOutput::done("the group is created as soon as all peers run, unless one of them has a group"))
}
