//! Writes a result to the file that the user has named. Whoever could use the earlier file can use the new one, except that
//! a secret is never open to everybody.

use keyraft_core::staged_file::{StagedFile, directory_of};
use rustix::fs::{AtFlags, CWD, FallocateFlags, OFlags, StatxAttributes, StatxFlags, XattrFlags};
use rustix::io::Errno;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// As in Linux.
const LINKS_MAX: usize = 40;
const ATTRIBUTE_MAX_BYTES: usize = 64 * 1024;
const ACL: &str = "system.posix_acl_access";
const SELINUX_LABEL: &str = "security.selinux";

/// Whether everybody may read a result, if they could read the earlier file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Secrecy {
    Public,
    Secret,
}

/// Where a result goes.
enum Destination {
    /// A device or a pipe.
    Stream,
    /// A file that cannot be replaced, because it is mounted or stands for a descriptor, as `/dev/stdout` does.
    InPlace(File),
    Staged(StagedFile),
}

/// An error if [`write`] is sure to fail.
pub(crate) fn check(path: &Path, secrecy: Secrecy) -> io::Result<()> {
    match prepare(path, secrecy)? {
        // Opening and closing a pipe would end its reader.
        Destination::Stream => Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?),
        _ => Ok(()),
    }
}

/// The pieces of a result, which can be produced more than once.
pub(crate) trait Pieces: IntoIterator<Item: AsRef<[u8]>> + Clone {
    fn write_to(self, mut to: impl Write) -> io::Result<()> {
        self.into_iter().try_for_each(|piece| to.write_all(piece.as_ref()))
    }
}

impl<T: IntoIterator<Item: AsRef<[u8]>> + Clone> Pieces for T {}

/// Writes the result. A new file is for its owner only.
pub(crate) fn write(path: &Path, pieces: impl Pieces, secrecy: Secrecy) -> io::Result<()> {
    match prepare(path, secrecy)? {
        Destination::Stream => pieces.write_to(File::options().write(true).open(path)?),
        Destination::InPlace(file) => overwrite(file, pieces),
        Destination::Staged(staged) => {
            match pieces.clone().write_to(staged.file()).and_then(|()| staged.replace()) {
                // Before Linux 5.8, only this error reveals a mounted file.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    overwrite(open_in_place(path, secrecy)?, pieces)
                }
                replaced => replaced.map(drop),
            }
        }
    }
}

fn prepare(path: &Path, secrecy: Secrecy) -> io::Result<Destination> {
    // The kernel follows the links first, because it refuses those that another user has placed in /tmp.
    let exists = match fs::metadata(path) {
        Ok(found) if found.is_dir() => return Err(io::ErrorKind::IsADirectory.into()),
        Ok(found) if !found.is_file() => return Ok(Destination::Stream),
        Ok(_) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(error),
    };
    let Some(target) = follow_links(path)?.filter(|target| !is_mounted(target)) else {
        return open_in_place(path, secrecy).map(Destination::InPlace);
    };
    if target.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    if !exists {
        return StagedFile::new(&target, 0o600).map(Destination::Staged);
    }
    // Only those who may write to a file replace it. With O_CREAT, that excludes another user's file in /tmp.
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    let old = options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(&target)?;
    let staged = StagedFile::new(&target, 0o600)
        .map_err(|error| explain("its replacement cannot be created in its directory", &error))?;
    copy_access(&old, staged.file(), secrecy)
        .map_err(|error| explain("its replacement cannot get the same owner, group and mode", &error))?;
    Ok(Destination::Staged(staged))
}

fn explain(what: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{what}: {error}"))
}

/// The name at the end of the links, which need not exist. None for a descriptor, whose holder would keep the old file.
fn follow_links(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_path_buf();
    for _ in 0..=LINKS_MAX {
        if !path.is_symlink() {
            return Ok(Some(path));
        }
        let dir = directory_of(&path);
        if rustix::fs::statfs(dir)?.f_type == rustix::fs::PROC_SUPER_MAGIC {
            return Ok(None);
        }
        path = dir.join(fs::read_link(&path)?);
    }
    Err(Errno::LOOP.into())
}

fn is_mounted(path: &Path) -> bool {
    rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

fn open_in_place(path: &Path, secrecy: Secrecy) -> io::Result<File> {
    let file = File::options().write(true).open(path)?;
    let old = file.metadata()?;
    if new_mode(&old, secrecy) != old.mode() & 0o777 {
        file.set_permissions(Permissions::from_mode(new_mode(&old, secrecy)))
            .map_err(|error| explain("it is open to everybody, and its mode cannot be changed", &error))?;
    }
    Ok(file)
}

fn overwrite(file: File, pieces: impl Pieces) -> io::Result<()> {
    let length = pieces.clone().into_iter().map(|piece| piece.as_ref().len() as u64).sum();
    // Where space can be reserved, a full disk is noticed while the old content is intact.
    if let Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) =
        rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, length)
    {
        return Err(error.into());
    }
    pieces.write_to(&file)?;
    file.set_len(length)?;
    file.sync_all()
}

fn new_mode(old: &Metadata, secrecy: Secrecy) -> u32 {
    old.mode() & if secrecy == Secrecy::Secret { 0o770 } else { 0o777 }
}

/// No step opens `new` to more users than the last one does, because a descriptor outlasts a change of the mode.
fn copy_access(old: &File, new: &File, secrecy: Secrecy) -> io::Result<()> {
    let (wanted, present) = (old.metadata()?, new.metadata()?);
    let mode = new_mode(&wanted, secrecy);
    if wanted.gid() != present.gid() {
        // A group with the same rights as everybody else does not matter.
        let is_irrelevant = (mode >> 3) & 0o7 == mode & 0o7;
        fchown(new, None, Some(wanted.gid()))
            .or_else(|error| if is_irrelevant { Ok(()) } else { Err(error) })?;
    }
    if let Some(label) = attribute(old, SELINUX_LABEL) {
        // Where the policy forbids this, it has chosen the label itself.
        _ = rustix::fs::fsetxattr(new, SELINUX_LABEL, &label, XattrFlags::empty());
    }
    match attribute(old, ACL) {
        Some(acl) => rustix::fs::fsetxattr(new, ACL, &acl_for_mode(acl, mode), XattrFlags::empty())?,
        // The default of the directory may name users who could not read the old file.
        None if attribute(new, ACL).is_some() => rustix::fs::fremovexattr(new, ACL)?,
        None => {}
    }
    if mode != present.mode() & 0o777 {
        new.set_permissions(Permissions::from_mode(mode))?;
    }
    if wanted.uid() != present.uid() {
        fchown(new, Some(wanted.uid()), None)?;
    }
    Ok(())
}

fn attribute(file: &File, name: &str) -> Option<Vec<u8>> {
    let mut value = vec![0; ATTRIBUTE_MAX_BYTES];
    let length = rustix::fs::fgetxattr(file, name, &mut value[..]).ok()?;
    value.truncate(length);
    Some(value)
}

/// Gives everybody else the rights of `mode`. Theirs is the last entry: a tag, the rights and an id, in 2, 2 and 4 bytes.
fn acl_for_mode(mut acl: Vec<u8>, mode: u32) -> Vec<u8> {
    if let Some([_, _, rights, ..]) = acl.last_chunk_mut::<8>() {
        *rights = mode.to_le_bytes()[0] & 0o7;
    }
    acl
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::symlink;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("exists").mode() & 0o777
    }

    #[test]
    fn links_stay_and_only_a_secret_loses_the_rights_of_everybody() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let [first, second, file] = ["first", "second", "file"].map(|name| dir.path().join(name));
        symlink("second", &first).and_then(|()| symlink(&file, &second)).expect("links");
        write(&first, [b"new"], Secrecy::Public).expect("creates the target");
        assert_eq!(mode(&file), 0o600);
        for (secrecy, expected) in [(Secrecy::Public, 0o664), (Secrecy::Secret, 0o660)] {
            fs::set_permissions(&file, Permissions::from_mode(0o664)).expect("sets the mode");
            let (reader, before) = (File::open(&file).expect("opens"), fs::read(&file).expect("reads"));
            let content = format!("{secrecy:?}");
            write(&first, [content.as_bytes()], secrecy).expect("replaces");
            assert_eq!((mode(&file), fs::read_to_string(&file).expect("reads")), (expected, content));
            assert_eq!(io::read_to_string(reader).expect("reads").as_bytes(), before);
        }
        assert!(first.is_symlink() && second.is_symlink());
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 3);
    }

    #[test]
    fn descriptors_and_devices_are_written_directly() {
        let mut file = tempfile::NamedTempFile::new().expect("creates a file");
        fs::write(&file, "a longer content").expect("writes");
        let descriptor = PathBuf::from(format!("/dev/fd/{}", file.as_raw_fd()));
        write(&descriptor, [b"new"], Secrecy::Secret).expect("writes");
        assert_eq!(io::read_to_string(&mut file).expect("reads"), "new");

        let (reader, writer) = io::pipe().expect("creates a pipe");
        write(Path::new(&format!("/dev/fd/{}", writer.as_raw_fd())), [b"piped"], Secrecy::Secret)
            .expect("writes");
        drop(writer);
        assert_eq!(io::read_to_string(reader).expect("reads"), "piped");
    }

    #[test]
    fn access_control_list_stays_without_the_rights_of_everybody() {
        let acl = |others: u8| {
            let entry = |tag: u8, rights: u8, id: u32| [[tag, 0, rights, 0], id.to_le_bytes()].concat();
            let (owner, user, group) = (entry(1, 6, !0), entry(2, 4, 4242), entry(4, 0, !0));
            [vec![2, 0, 0, 0], owner, user, group, entry(0x10, 4, !0), entry(0x20, others, !0)].concat()
        };
        let file = tempfile::NamedTempFile::new().expect("creates a file");
        if let Err(error) = rustix::fs::fsetxattr(&file, ACL, &acl(4), XattrFlags::empty()) {
            return eprintln!(
                "skipped, because the temporary directory has no access control lists: {error}"
            );
        }
        write(file.path(), [b"secret"], Secrecy::Secret).expect("replaces");
        assert_eq!(attribute(&File::open(&file).expect("opens"), ACL), Some(acl(0)));
    }
}
