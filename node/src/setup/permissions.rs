//! What a token may need beyond the sandbox of the unit, and the search for the least that works.

/// One relaxation of the unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Permission {
    /// Writing to a file, or below a directory.
    Write(String),
    /// Using a device.
    Device(String),
    /// Belonging to a Unix group.
    Group(&'static str),
    /// Reading home directories.
    Home,
    /// Sharing /tmp, where some daemons have their socket.
    SharedTmp,
    /// Generating code at run time.
    WritableCode,
}

impl Permission {
    /// The permission to write to a path. None if it could mean something else in a unit file: any user can create a
    /// directory with any name.
    pub fn to_write(path: &str) -> Option<Self> {
        let kind = if path.starts_with("/dev/") { Self::Device } else { Self::Write };
        let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/._-+@,=~ ".contains(c));
        (is_plain && path.starts_with('/')).then(|| kind(path.into()))
    }
}

/// The lines of a unit file that give these permissions.
pub(super) fn service_section(permissions: &[Permission]) -> String {
    let lines = permissions.iter().map(|permission| match permission {
        Permission::Write(path) => format!("ReadWritePaths=\"-{path}\"\n"),
        Permission::Device(path) => {
            format!("PrivateDevices=no\nDevicePolicy=closed\nDeviceAllow=\"{path}\" rw\n")
        }
        Permission::Group(name) => format!("SupplementaryGroups={name}\n"),
        Permission::Home => "ProtectHome=read-only\n".into(),
        Permission::SharedTmp => "PrivateTmp=no\n".into(),
        Permission::WritableCode => "MemoryDenyWriteExecute=no\n".into(),
    });
    format!("[Service]\n{}", lines.collect::<String>())
}

/// The result of using the token with certain permissions. The error has its messages.
pub(super) type Trial = Result<(), String>;

/// The candidates that the token cannot do without, or why it fails even with all of them. That is tried first, so a
/// wrong PIN is used only once.
pub(super) fn least<E>(
    candidates: &[Permission],
    mut try_with: impl FnMut(&[Permission]) -> Result<Trial, E>,
) -> Result<Result<Vec<Permission>, String>, E> {
    if let Err(messages) = try_with(candidates)? {
        return Ok(Err(messages));
    }
    let (mut needed, mut undecided) = (candidates.to_vec(), vec![candidates]);
    while let Some(part) = undecided.pop() {
        let others: Vec<_> = needed.iter().filter(|permission| !part.contains(permission)).cloned().collect();
        if try_with(&others)?.is_ok() {
            needed = others;
        } else if part.len() > 1 {
            undecided.extend(part.chunks(part.len().div_ceil(2)));
        }
    }
    Ok(Ok(needed))
}

#[cfg(test)]
mod tests {
    use super::Permission::*;
    use super::*;

    #[test]
    fn exactly_the_needed_permissions_are_found_and_a_wrong_pin_is_tried_once() {
        let all =
            [Group("nfast"), Write("/a".into()), Device("/dev/a".into()), Home, SharedTmp, WritableCode];
        let search = |works: &dyn Fn(&[Permission]) -> bool| {
            let mut trials = 0;
            let found = least::<()>(&all, |given| {
                trials += 1;
                Ok(if works(given) { Ok(()) } else { Err("refused".into()) })
            });
            (found.expect("runs"), trials)
        };
        for bits in 0..1 << all.len() {
            let needed: Vec<_> =
                (0..all.len()).filter(|at| bits & (1 << at) != 0).map(|at| all[at].clone()).collect();
            assert_eq!(search(&|given| needed.iter().all(|one| given.contains(one))).0, Ok(needed));
        }
        assert_eq!(search(&|_| false), (Err("refused".into()), 1));
        assert_eq!(search(&|_| true), (Ok(Vec::new()), 2));
        assert_eq!(search(&|given| given.contains(&Home) || given.contains(&SharedTmp)).0, Ok(vec![Home]));
    }

    #[test]
    fn path_cannot_add_anything_to_the_unit() {
        let paths = ["/a\nUser=root", "/a\" \"/", "/%h", "/a\\", "", "/srv/my tokens", "/dev/hsm0"];
        let permissions: Vec<_> = paths.into_iter().filter_map(Permission::to_write).collect();
        let expected = "[Service]\nReadWritePaths=\"-/srv/my tokens\"\n\
                        PrivateDevices=no\nDevicePolicy=closed\nDeviceAllow=\"/dev/hsm0\" rw\n";
        assert_eq!(service_section(&permissions), expected);
    }
}
