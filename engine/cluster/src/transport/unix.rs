//! The Unix socket for local clients. It is created so that no other user can access it, and never replaces
//! the socket of a running member.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream as Probe;
use std::path::{Path, PathBuf};

use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use rustix::fs::{FlockOperation, flock};
use tokio::net::UnixListener;

use super::Caller;

/// The maximum length of a socket's path in the kernel, bytes.
pub const SOCKET_PATH_MAX_BYTES: usize = 107;

/// Refuses a path that is too long for a socket, because the kernel's error does not explain it.
pub fn check_socket_path(path: &Path) -> io::Result<()> {
    let length = path.as_os_str().len();
    if length <= SOCKET_PATH_MAX_BYTES {
        return Ok(());
    }
    let message = format!(
        "the socket path {} has {length} bytes and the kernel takes {SOCKET_PATH_MAX_BYTES}: choose a shorter one",
        path.display()
    );
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}

/// The directory of a socket.
fn dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Creates the socket with mode 0600, and its directory with mode 0700 if it is missing. A `shared` socket
/// for other users, which are identified by the kernel, has mode 0666 and a new directory 0711. The socket
/// has its final mode from the start, because an application that is refused by a restarting member would not
/// retry. An old socket without a process is removed first. An error if a process listens there, or if the
/// path is not a socket. Its directory may have a path of any length, but callers then need a shorter way to it.
pub fn bind_unix(path: &Path, shared: bool) -> io::Result<UnixListener> {
    let dir = dir(path);
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if shared {
        // The umask may have restricted the modes.
        missing.iter().try_for_each(|dir| fs::set_permissions(dir, Permissions::from_mode(0o711)))?;
    }
    // Two processes that start at the same time must not remove each other's new socket, so the check and the
    // creation are protected by a lock.
    let lock = File::open(dir)?;
    flock(&lock, FlockOperation::LockExclusive)?;
    let short = match path.file_name().filter(|_| check_socket_path(path).is_err()) {
        Some(name) => Path::new(&format!("/proc/self/fd/{}", lock.as_raw_fd())).join(name),
        None => path.into(),
    };
    check_socket_path(&short).or_else(|_| check_socket_path(path))?;
    remove_stale(&short)?;
    let temporary_path = temporary_path(&short);
    match fs::remove_file(&temporary_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&temporary_path)?;
    fs::set_permissions(&temporary_path, Permissions::from_mode(if shared { 0o666 } else { 0o600 }))?;
    fs::rename(&temporary_path, path)?;
    Ok(listener)
}

/// The temporary path of a socket until it has its mode. It has the same length, so that the kernel accepts
/// it.
fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().as_bytes().to_vec();
    if let Some(last) = name.last_mut() {
        *last = if *last == b'~' { b'-' } else { b'~' };
    }
    path.with_file_name(OsStr::from_bytes(&name))
}

/// Returns the directory that prevents the users in `member.socket_users` from accessing this socket, if
/// there is one.
pub fn find_inaccessible_directory(path: &Path) -> Option<String> {
    let dir = std::path::absolute(dir(path)).ok()?;
    let is_closed =
        |dir: &&Path| fs::metadata(dir).is_ok_and(|metadata| metadata.permissions().mode() & 0o011 == 0);
    let closed = dir.ancestors().find(is_closed)?.display();
    Some(format!(
        "the users of member.socket_users cannot reach the socket, since {closed} is open to its owner \
         alone: run 'chmod 711 {closed}', or put the socket elsewhere"
    ))
}

fn remove_stale(path: &Path) -> io::Result<()> {
    let kind = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if !kind.is_socket() {
        let message =
            format!("{} exists and is not a socket: use another path, or remove it", path.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
    }
    match Probe::connect(path) {
        Ok(_) => {
            let message =
                format!("another process serves at {}: stop it or choose another path", path.display());
            Err(io::Error::new(io::ErrorKind::AddrInUse, message))
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
    }
}

// Who may use a member's socket.

/// The caller behind a Unix socket.
///
/// # Errors
/// The kernel does not report the user, or this user may not use the socket.
pub(super) fn check_credentials(
    credentials: io::Result<tokio::net::unix::UCred>,
    allowed: &[u32],
) -> ApiResult<Caller> {
    let credentials = credentials.map_err(|e| {
        ApiError::new(FailureKind::Forbidden, format!("the kernel does not report who connects: {e}"))
    })?;
    let (uid, own) = (credentials.uid(), rustix::process::geteuid().as_raw());
    check_user(uid, own, allowed)?;
    Ok(Caller::Local { uid, pid: credentials.pid(), is_operator: uid == 0 || uid == own })
}

fn check_user(uid: u32, own: u32, allowed: &[u32]) -> ApiResult<()> {
    if uid == 0 || uid == own || allowed.contains(&uid) {
        return Ok(());
    }
    let message = format!("user {uid} may not use this socket: run as the member's user or allow this one");
    Err(ApiError::new(FailureKind::Forbidden, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_is_private_and_not_replaced_while_in_use() {
        let dir = tempfile::tempdir().expect("folder");
        let path = dir.path().join("run/keyraft.sock");
        let listener = bind_unix(&path, false).expect("binds");
        let mode = |path: &Path| fs::metadata(path).expect("metadata").permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o600);
        assert_eq!(mode(path.parent().expect("parent")), 0o700);
        let parent = path.parent().expect("parent").display().to_string();
        assert!(
            find_inaccessible_directory(&path)
                .is_some_and(|finding| finding.contains(&format!("chmod 711 {parent}'")))
        );
        let error = bind_unix(&path, false).expect_err("in use");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(listener);
        assert!(path.exists(), "a dead process leaves its socket behind");
        bind_unix(&path, false).expect("a stale socket is replaced");
        // Other users can pass through a new directory for a shared socket, even if its parent is new as
        // well.
        fs::set_permissions(dir.path(), Permissions::from_mode(0o711)).expect("is opened");
        let shared = dir.path().join("new/keyraft/sock");
        bind_unix(&shared, true).expect("binds");
        assert_eq!((mode(&shared), mode(shared.parent().expect("parent"))), (0o666, 0o711));
        assert_eq!(find_inaccessible_directory(&shared), None);
    }

    #[tokio::test]
    async fn existing_files_and_too_long_socket_paths_are_refused() {
        let dir = tempfile::tempdir().expect("folder");
        let path = dir.path().join("precious");
        fs::write(&path, "data").expect("written");
        assert_eq!(bind_unix(&path, false).expect_err("a file").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("still there"), b"data");
        let error = bind_unix(&dir.path().join("x".repeat(120)), false).expect_err("too long");
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        assert!(error.to_string().contains("shorter"), "{error}");
    }

    #[test]
    fn only_known_users_may_use_the_socket() {
        for uid in [0, 1000, 1001] {
            assert_eq!(check_user(uid, 1000, &[1001]), Ok(()), "{uid}");
        }
        for allowed in [&[][..], &[1001]] {
            let failure = check_user(1002, 1000, allowed).expect_err("an unknown user");
            assert_eq!(failure.kind, FailureKind::Forbidden);
            assert!(failure.message.contains("1002"), "{failure}");
        }
    }
}
