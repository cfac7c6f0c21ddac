//! Sends the files of any member's audit log to an operator, who verifies them.

use crate::audit::AuditLog;
use crate::audit::chain::files::{list_files, unless_deleted};
use crate::audit::chain::kept;
use crate::blocking::spawn_blocking;
use crate::context::calls;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiResult, AuditAnswer, AuditFileName, AuditListing, AuditRequest, ClientRequest, RecordedUses,
};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

impl AuditLog {
    /// Answers a request here, or asks the member that it names.
    pub async fn execute(&self, request: AuditRequest) -> ApiResult<Answer> {
        let dir = self.dir.clone();
        let unavailable = |why: String| Answer::Audit(AuditAnswer::Unavailable(why));
        let work = match request {
            // It was noted with its connection when it arrived.
            AuditRequest::SudoUser(_) => return Ok(Answer::Done),
            AuditRequest::RecordedUses(partition, first) => {
                self.quorum.wait_read_index_with_retry().await?;
                return Ok(Answer::Audit(AuditAnswer::RecordedUses(self.cx.state.read(|state| {
                    let mut all = state.recorded_keys(partition, first);
                    let keys = all.by_ref().take(limits::FOUND_MAX).collect();
                    RecordedUses { partition: state.records_uses_in(partition), keys, next: all.next() }
                }))));
            }
            AuditRequest::Files(member) | AuditRequest::Read(member, ..) if member != self.cx.me => {
                let call = calls::forward(ClientRequest::Audit(request));
                let answer = self.cx.call_member(member, call, limits::AUDIT_FETCH_WAIT).await;
                return Ok(answer.unwrap_or_else(|failure| unavailable(failure.to_string())));
            }
            AuditRequest::Files(_) => {
                self.audit_member_list();
                let end = self.queue.lock().end();
                let is_written = self.wait_until_synced(end).await;
                spawn_blocking(move || list(&dir, is_written))
            }
            AuditRequest::Read(_, name, offset) => spawn_blocking(move || read(&dir, &name, offset)),
        };
        Ok(work.await.flatten().map_or_else(|error| unavailable(error.to_string()), Answer::Audit))
    }
}

fn list(dir: &Path, is_written: bool) -> io::Result<AuditAnswer> {
    let chain = (None, list_files(dir)?);
    let mut files = Vec::new();
    for (share, all) in
        kept::list_shares(dir)?.into_iter().map(|(share, all)| (Some(share), all)).chain([chain])
    {
        for file in all {
            files.push((AuditFileName { share: share.clone(), first: file.first }, file.length()?));
        }
    }
    Ok(AuditAnswer::Files(AuditListing { files, is_written }))
}

fn read(dir: &Path, name: &AuditFileName, offset: u64) -> io::Result<AuditAnswer> {
    let Some(mut file) = unless_deleted(File::open(kept::path_of(dir, name)?))? else {
        return Ok(AuditAnswer::Deleted);
    };
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    file.take(limits::AUDIT_PAGE_BYTES).read_to_end(&mut bytes)?;
    Ok(AuditAnswer::Page(bytes))
}
