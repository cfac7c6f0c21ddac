//! All files of one audit log, from its directory or as a copy.

use super::files::{AuditFile, list_files};
use super::kept;
use keyraft_protocol::AuditFileName;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;

/// The files of the chain and of each share, oldest first.
#[derive(Default)]
pub struct LogFiles {
    pub(crate) chain: Vec<AuditFile>,
    pub(crate) shares: BTreeMap<String, Vec<AuditFile>>,
}

impl LogFiles {
    /// The chain comes first, because the records of a file that is deleted meanwhile move to the kept ones.
    pub fn list(dir: &Path) -> io::Result<Self> {
        Ok(Self { chain: list_files(dir)?, shares: kept::list_shares(dir)? })
    }

    /// Adds the copy of a file, whose content is appended to `storage`. So a copied log needs only one file, which needs
    /// no name.
    pub fn add_copy(&mut self, name: &AuditFileName, content: &[u8], storage: &Arc<File>) -> io::Result<()> {
        let path = kept::path_of("audit".as_ref(), name)?;
        let mut writer = &**storage;
        let start = writer.seek(SeekFrom::End(0))?;
        writer.write_all(content)?;
        let files = match &name.share {
            Some(share) => self.shares.entry(share.clone()).or_default(),
            None => &mut self.chain,
        };
        let copy = Some((storage.clone(), start..start + content.len() as u64));
        let position = files.partition_point(|file| file.first < name.first);
        files.insert(position, AuditFile { first: name.first, path, copy });
        Ok(())
    }

    /// The number of the record with which the chain begins, according to the name of its file.
    pub fn first(&self) -> Option<u64> {
        self.chain.first().map(|file| file.first)
    }
}
