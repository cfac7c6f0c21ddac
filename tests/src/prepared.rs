//! Prepared groups. A group is formed once for a build of the program, and tests start private copies of its files, which
//! takes a third of the processor time.
//!
//! A group stores the addresses of its members, so each prepared group has a block of ports, and one test at a time
//! reserves that block. A test that finds all suitable groups reserved prepares another one. So no two running groups
//! have the same identity. The test that has prepared a group also gets a copy, so that no result depends on the order
//! of the tests.

use crate::commands::make_primary;
use crate::group::{built_module, new_token_numbers, program, write_private};
use crate::locked::{PRIVATE_KEY, PUBLIC_KEY, write_recovery_key};
use crate::replication::replication;
use crate::{Group, TokenKind};
use keyraft_core::domain::Replication;
use keyraft_launcher::SOFTHSM;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The blocks are between the ports of `free_port` and those that the kernel uses for outgoing connections.
const FIRST_PORT: u16 = 30_000;
const BLOCKS: u16 = 300;
const BLOCK_PORTS: u16 = 9;
/// An older group is not used, because members compare the age of their certificates and scrubs with days.
const AGE_MAX: Duration = Duration::from_secs(6 * 3600);

/// Reserves a block of ports. It is an abstract socket, so it counts in all processes, and ends with its own.
pub(crate) type Reservation = UnixListener;

impl Group {
    /// A running group whose members are in sync, with the first as the primary. It is a copy of a prepared group, so
    /// its members' logs say nothing about joins. [`Group::create_group`] runs `init` and `join` in the test itself.
    pub async fn form(kinds: &[TokenKind]) -> Self {
        let mut group = Self::prepare(kinds);
        group.start_prepared(replication(), false).await;
        group
    }

    /// The same with the recovery key in the files [`PUBLIC_KEY`] and [`PRIVATE_KEY`].
    pub async fn form_recoverable(kinds: &[TokenKind]) -> Self {
        let mut group = Self::prepare(kinds);
        group.start_prepared(replication(), true).await;
        group
    }

    /// Starts a copy of a prepared group. Nothing may have been changed since [`Group::prepare`] but the number of members.
    pub(crate) async fn start_prepared(&mut self, replication: Replication, is_recoverable: bool) {
        assert!(self.members.len() <= usize::from(BLOCK_PORTS), "a block has too few ports");
        let kinds: Vec<TokenKind> = self.members.iter().map(|member| member.kind).collect();
        // The tokens of a test must have different RSA keys, which their numbers select.
        let numbers = new_token_numbers(kinds.len());
        let kind = format!("{kinds:?} {replication} {is_recoverable} {numbers:?}");
        let (dir, block, reservation) = reserve(&identify(&kind, &kinds));
        self.reservation = Some(reservation);
        let mut files: Vec<String> = Vec::new();
        for (member, port) in self.members.iter().zip(ports(block)) {
            member.set_port(port);
            files.extend(["data", "softhsm"].map(|folder| format!("{}/{folder}", member.name)));
        }
        if is_recoverable {
            files.extend([PUBLIC_KEY, PRIVATE_KEY].map(String::from));
        }
        if !dir.exists() {
            self.token_numbers = numbers.into();
            self.create_and_kill(replication, is_recoverable).await;
            store(&self.path(""), &files, &dir);
        }
        for member in &self.members {
            for folder in [member.data(), member.dir.join("softhsm")].iter().filter(|folder| folder.exists())
            {
                fs::remove_dir_all(folder).expect("removes a member's files");
            }
            write_private(&member.dir.join("log"), "");
        }
        // A member keeps a file of zeros as its reserve for a full disk.
        copy(&dir, &files, &self.path(""), "--sparse=never");
        self.start_all().await;
    }

    async fn create_and_kill(&mut self, replication: Replication, is_recoverable: bool) {
        let replication = replication.to_string();
        let mut arguments = vec!["--replication", &replication];
        if is_recoverable {
            write_recovery_key(self);
            arguments.extend(["--recovery-key", PUBLIC_KEY]);
        }
        if self.members.len() == 1 {
            return self.init(&arguments).await;
        }
        self.create_group_with(&arguments).await;
        // No member may live to see the end of another, because the group would store that.
        (0..self.members.len()).for_each(|index| self.pause(index));
        (0..self.members.len()).for_each(|index| self.kill(index));
    }

    async fn start_all(&mut self) {
        (0..self.members.len()).for_each(|index| self.spawn(index));
        for index in 0..self.members.len() {
            self.wait_started(index).await;
        }
        self.wait_formed().await;
        if self.primary(0).await != 0 {
            make_primary(self, 0).await;
            self.wait_in_sync().await;
        }
    }
}

/// A name that changes with the kind of group, and with all code that writes its files.
fn identify(kind: &str, tokens: &[TokenKind]) -> String {
    let mut hasher = DefaultHasher::new();
    (kind, include_str!("prepared.rs"), include_str!("group.rs"), include_str!("../launcher/src/files.rs"))
        .hash(&mut hasher);
    let libraries = tokens.iter().flat_map(|token| match token {
        TokenKind::Embedded => vec![],
        TokenKind::SoftHsm => vec![SOFTHSM.into()],
        TokenKind::Shim | TokenKind::Protected => vec![SOFTHSM.into(), built_module("libkeyraft_shim.so")],
    });
    for path in libraries.chain([program()]) {
        let file = fs::metadata(&path).expect("exists");
        (path, file.len(), file.modified().expect("has a time")).hash(&mut hasher);
    }
    format!("{:016x}", hasher.finish())
}

fn ports(block: u16) -> impl Iterator<Item = u16> {
    (0..BLOCK_PORTS).map(move |offset| FIRST_PORT + block * BLOCK_PORTS + offset)
}

/// Reserves the block of a prepared group with this name, or else a block for a new one. Returns the group's directory,
/// which does not exist in the second case.
fn reserve(name: &str) -> (PathBuf, u16, Reservation) {
    let own = std::env::current_exe().expect("a test knows its own path");
    let all = own.ancestors().nth(3).expect("tests are in target/*/deps").join("tmp/groups");
    let dir_of = |block: u16| all.join(block.to_string()).join(name);
    // Without a group of this name, the block that was filled first is taken, so that those of other tests are kept.
    let mut blocks: Vec<u16> = (0..BLOCKS).collect();
    blocks.sort_by_cached_key(|block| {
        let filled = fs::metadata(all.join(block.to_string())).and_then(|dir| dir.modified()).ok();
        (!is_recent(&dir_of(*block)), filled)
    });
    let reserved = blocks.into_iter().find_map(|block| {
        let name =
            SocketAddr::from_abstract_name(format!("keyraft-test-prepared-{block}")).expect("is short");
        let reservation = UnixListener::bind_addr(&name).ok()?;
        // The members of a test that was killed end a little later than its reservation.
        ports(block)
            .all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
            .then_some((block, reservation))
    });
    let (block, reservation) = reserved.expect("a block of ports is free");
    let (dir, block_dir) = (dir_of(block), all.join(block.to_string()));
    if !is_recent(&dir) {
        // A block holds one group, which limits the space that all builds use.
        if block_dir.exists() {
            fs::remove_dir_all(&block_dir).expect("removes a prepared group");
        }
        fs::create_dir_all(&block_dir).expect("creates a directory");
    }
    (dir, block, reservation)
}

fn is_recent(dir: &Path) -> bool {
    let age = fs::metadata(dir).and_then(|dir| dir.modified()).ok().and_then(|time| time.elapsed().ok());
    age.is_some_and(|age| age < AGE_MAX)
}

/// The directory gets its name last, so a test that is killed leaves no incomplete group.
fn store(from: &Path, files: &[String], dir: &Path) {
    let incomplete = dir.with_extension("incomplete");
    fs::create_dir(&incomplete).expect("creates a directory");
    copy(from, files, &incomplete, "--sparse=always");
    fs::rename(incomplete, dir).expect("renames");
}

fn copy(from: &Path, files: &[String], to: &Path, sparse: &str) {
    let mut command = Command::new("cp");
    command.current_dir(from).args(["--archive", "--parents", sparse]).args(files).arg(to);
    assert!(command.status().expect("runs cp").success(), "{command:?} failed");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_group_is_found_by_one_test_at_a_time() {
        let (files, source) = (["file".to_string()], tempfile::tempdir().expect("creates a directory"));
        fs::write(source.path().join("file"), "content").expect("writes");
        let name = identify(&source.path().display().to_string(), &[]);

        // The first test is killed while it stores its group.
        let (dir, _, reservation) = reserve(&name);
        fs::create_dir(dir.with_extension("incomplete")).expect("creates a directory");
        drop(reservation);
        let (dir, block, reservation) = reserve(&name);
        assert!(!dir.exists());
        store(source.path(), &files, &dir);

        let (other_dir, other_block, _other) = reserve(&name);
        assert!(other_block != block && !other_dir.exists());
        drop(reservation);
        let (found, found_block, _reservation) = reserve(&name);
        assert_eq!((fs::read(found.join("file")).expect("reads"), found_block), (b"content".to_vec(), block));
    }
}
