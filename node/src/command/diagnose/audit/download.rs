//! Copies a log from a member into a temporary file without a name.

use crate::command::prelude::*;
use keyraft_engine::audit::LogFiles;
use keyraft_protocol::{AuditAnswer, AuditFileName, AuditListing, AuditRequest};
use std::fs::File;
use std::sync::Arc;

pub(super) struct Download<'a> {
    client: Requests<'a>,
    holder: MemberId,
    /// The holder, or a former member whose log it keeps.
    of: MemberId,
    files: LogFiles,
    storage: Arc<File>,
}

impl<'a> Download<'a> {
    pub fn new(client: Requests<'a>, holder: MemberId, of: MemberId) -> Result<Self> {
        let storage = Arc::new(tempfile::tempfile().map_err(write_error)?);
        Ok(Self { client, holder, of, files: LogFiles::default(), storage })
    }

    /// The copy, and false if the member has further records that it cannot write. The chain comes first, because the
    /// records of a file that is deleted meanwhile move to the kept ones.
    pub async fn run(mut self) -> Result<(LogFiles, bool)> {
        let AuditListing { files, is_written } = self.list().await?;
        let has_chain =
            self.save(&Vec::from_iter(files.into_iter().filter(|(name, _)| name.share.is_none()))).await?;
        if !has_chain {
            return Err(CommandError::new(
                Exit::TryAgain,
                "it deletes its files faster than they are copied",
                "",
            ));
        }
        let files = self.list().await?.files;
        for share in files.chunk_by(|a, b| a.0.share == b.0.share).filter(|files| files[0].0.share.is_some())
        {
            self.save(share).await?;
        }
        Ok((self.files, is_written))
    }

    /// Saves the files of one sequence, from the newest back to one that is deleted. False if that is the newest.
    async fn save(&mut self, files: &[(AuditFileName, u64)]) -> Result<bool> {
        for (saved, (name, length)) in files.iter().rev().enumerate() {
            let Some(bytes) = self.fetch(name, limits::AUDIT_READ_MAX_BYTES.min(*length)).await? else {
                return Ok(saved > 0);
            };
            self.files.add_copy(name, &bytes, &self.storage).map_err(write_error)?;
        }
        Ok(true)
    }

    async fn fetch(&self, name: &AuditFileName, length: u64) -> Result<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        loop {
            let request = match self.of == self.holder {
                true => AuditRequest::Read(self.holder, name.clone(), bytes.len() as u64),
                false => AuditRequest::FormerRead(self.holder, self.of, name.clone(), bytes.len() as u64),
            };
            let AuditAnswer::Page(page) = ask(self.client, request).await? else { return Ok(None) };
            bytes.extend_from_slice(&page);
            if page.is_empty() || bytes.len() as u64 >= length {
                bytes.truncate(length as usize);
                return Ok(Some(bytes));
            }
        }
    }

    async fn list(&self) -> Result<AuditListing> {
        let request = match self.of == self.holder {
            true => AuditRequest::Files(self.holder),
            false => AuditRequest::FormerFiles(self.holder, self.of),
        };
        match ask(self.client, request).await? {
            AuditAnswer::Files(listing) => Ok(listing),
            _ => Err(ApiError::unexpected_answer().into()),
        }
    }
}

pub(super) async fn ask(client: Requests<'_>, request: AuditRequest) -> Result<AuditAnswer> {
    match client.request(typed::audit(request)).await? {
        AuditAnswer::Unavailable(why) => Err(CommandError::new(Exit::TryAgain, why, "")),
        answer => Ok(answer),
    }
}

pub(super) fn write_error(error: std::io::Error) -> CommandError {
    let help = "set TMPDIR to a directory with room for the logs of all members".into();
    CommandError { help, ..CommandError::io("copying the audit logs", &error) }
}
