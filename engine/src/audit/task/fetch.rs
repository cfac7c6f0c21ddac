//! Sends the files of any member's audit log to an operator, who verifies them.

use crate::audit::AuditLog;
use crate::audit::LogFiles;
use crate::audit::chain::files::unless_deleted;
use crate::audit::chain::{former, kept};
use crate::blocking::spawn_blocking;
use crate::context::calls;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, AuditAnswer, AuditFileName, AuditListing, AuditRequest, ClientRequest,
    RecordedUses,
};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

impl AuditLog {
    /// Answers a request here, or asks the member that it names.
    pub async fn execute(&self, request: AuditRequest) -> ApiResult<Answer> {
        use AuditRequest as R;
        let dir = self.dir.clone();
        let holder = match &request {
            R::Files(holder) | R::Read(holder, ..) | R::Former(holder) => *holder,
            R::FormerFiles(holder, _) | R::FormerRead(holder, ..) => *holder,
            R::Search(search) => self.check_searched_key(search).await.map(|()| search.holder)?,
            R::SudoUser(_) | R::RecordedUses(..) | R::HandOver(_) | R::Close | R::Taken => self.cx.me,
        };
        let result = match request {
            request if holder != self.cx.me => self.ask(holder, request).await,
            // It was noted with its connection when it arrived.
            R::SudoUser(_) => return Ok(Answer::Done),
            R::RecordedUses(partition, first) => {
                self.quorum.wait_read_index_with_retry().await?;
                Ok(AuditAnswer::RecordedUses(self.cx.state.read(|state| {
                    let mut all = state.recorded_keys(partition, first);
                    let keys = all.by_ref().take(limits::FOUND_MAX).collect();
                    RecordedUses { partition: state.records_uses_in(partition), keys, next: all.next() }
                })))
            }
            R::Files(_) => {
                let is_written = self.write_waiting_records().await;
                blocking(move || list(&dir, is_written)).await
            }
            R::Close if self.cx.leads() => Err(io::Error::other("the primary does not leave")),
            R::Taken => {
                self.status.write().is_taken = true;
                Ok(AuditAnswer::HandedOver)
            }
            R::Close => {
                let is_written = self.close_for_removal().await;
                blocking(move || list(&dir, is_written)).await
            }
            R::Read(_, name, offset) => blocking(move || read(&dir, &name, offset)).await,
            R::Former(_) => self.list_former_logs().await,
            R::FormerFiles(_, of) => blocking(move || list(&former::directory(&dir, of), true)).await,
            R::FormerRead(_, of, name, offset) => {
                blocking(move || read(&former::directory(&dir, of), &name, offset)).await
            }
            R::HandOver(member) => {
                self.cx
                    .consensus
                    .check_leader()
                    .map_err(|error| crate::context::consensus_failure(&error))?;
                // What was copied until then stays.
                let step = tokio::time::timeout(limits::AUDIT_FETCH_WAIT * 2, self.prepare_hand_over(member));
                step.await.unwrap_or(Ok(AuditAnswer::Unfinished))
            }
            R::Search(search) => self.search(&search).await,
        };
        Ok(Answer::Audit(result.unwrap_or_else(|error| AuditAnswer::Unavailable(error.to_string()))))
    }

    /// False if some records cannot be written at the moment.
    pub(crate) async fn write_waiting_records(&self) -> bool {
        self.audit_member_list();
        let end = self.queue.lock().end();
        self.wait_until_synced(end).await
    }

    pub(super) async fn ask(&self, member: MemberId, request: AuditRequest) -> io::Result<AuditAnswer> {
        let call = calls::forward(ClientRequest::Audit(request));
        match self.cx.call_member(member, call, limits::AUDIT_FETCH_WAIT).await.map_err(io::Error::other)? {
            Answer::Audit(AuditAnswer::Unavailable(why)) => Err(io::Error::other(why)),
            Answer::Audit(answer) => Ok(answer),
            _ => Err(unexpected()),
        }
    }
}

pub(super) fn unexpected() -> io::Error {
    io::Error::other(ApiError::unexpected_answer())
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.flatten()
}

fn list(dir: &Path, is_written: bool) -> io::Result<AuditAnswer> {
    Ok(AuditAnswer::Files(AuditListing { files: LogFiles::list(dir)?.lengths()?, is_written }))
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
