//! Where the module finds its client.toml.

use keyraft_client::config::permission_advice;
pub(crate) use keyraft_client::config::{Config, GroupConfig, MemberConfig, load};
use rustix::process::{getegid, geteuid, getgid, getuid};
use std::path::PathBuf;

/// Why there are no slots, for messages.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ConfigNotFound {
    /// There is no file.
    Missing(String),
    /// The file exists, but this user may not read it.
    NoPermission(String),
}

/// The file in KEYRAFT_CONFIG, or else that of the user, or else that of the system.
pub(crate) fn find() -> Result<PathBuf, ConfigNotFound> {
    // A setuid or setgid program must not use the environment of its caller.
    let is_setuid = getuid() != geteuid() || getgid() != getegid();
    let variable = |name: &str| std::env::var_os(name).filter(|_| !is_setuid);
    if let Some(path) = variable("KEYRAFT_CONFIG") {
        return Ok(path.into());
    }
    let home = || Some(PathBuf::from(variable("HOME")?).join(".config"));
    let user = variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home);
    let user = user.map(|dir| dir.join("keyraft/client.toml"));
    let system = PathBuf::from("/etc/keyraft/client.toml");
    find_readable(&user.into_iter().chain([system]).collect::<Vec<_>>())
}

/// The first of these files that this user may read. The others are for other users.
fn find_readable(paths: &[PathBuf]) -> Result<PathBuf, ConfigNotFound> {
    // `keyraft setup` creates a link into a directory that only the applications' group may enter.
    let exists = |path: &&PathBuf| match path.metadata() {
        Ok(metadata) => metadata.is_file(),
        Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied && path.is_symlink(),
    };
    let existing: Vec<&PathBuf> = paths.iter().filter(exists).collect();
    if let Some(readable) = existing.iter().find(|path| std::fs::File::open(path).is_ok()) {
        return Ok(readable.to_path_buf());
    }
    if let Some(path) = existing.first() {
        return Err(ConfigNotFound::NoPermission(format!("no slots: {}", permission_advice(path))));
    }
    let names: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
    Err(ConfigNotFound::Missing(format!(
        "no slots, because no configuration can be read: name one in KEYRAFT_CONFIG, or create {}. 'keyraft \
         client config' prints the lines",
        names.join(" or ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn unreadable_file_is_distinguished_from_a_missing_one() {
        let dir = std::env::temp_dir().join(format!("keyraft-find-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("creates a directory");
        let [missing, own, system] = ["missing.toml", "own.toml", "system.toml"].map(|name| dir.join(name));
        assert!(matches!(find_readable(std::slice::from_ref(&missing)), Err(ConfigNotFound::Missing(_))));
        std::fs::write(&own, "").expect("writes");
        std::fs::write(&system, "").expect("writes");
        std::fs::set_permissions(&own, PermissionsExt::from_mode(0o000)).expect("sets the mode");
        let both = find_readable(&[missing, own.clone(), system.clone()]);
        let alone = find_readable(std::slice::from_ref(&own));
        std::fs::remove_dir_all(&dir).expect("is removed");
        // Root can read every file.
        if geteuid().is_root() {
            assert_eq!((both, alone), (Ok(own.clone()), Ok(own)));
        } else {
            assert_eq!(both, Ok(system));
            assert!(
                matches!(alone, Err(ConfigNotFound::NoPermission(text)) if text.contains("own.toml") && text.contains("chmod"))
            );
        }
    }
}
