//! Records logins at the HTTP port, and what the holders of access tokens do with them.

use super::uses::share_of;
use crate::audit::{AuditLog, Class, Record, share};
use keyraft_core::domain::{ApplicationName, Principal};
use keyraft_protocol::{ApiError, ApiResult, AuditDetails};

impl AuditLog {
    /// Waits until the record is on disk. An error if the client must not get the result without it. The record takes the
    /// space of the client's first partition, so that a busy fleet displaces no records of others.
    pub async fn record_token_change(
        &self,
        action: &str,
        client: &ApplicationName,
        details: AuditDetails,
        failure: Option<&ApiError>,
    ) -> ApiResult<()> {
        let who = Principal::of_application(client);
        let first = self.cx.state.read(|state| state.partitions().grants().of(&who).first().map(|it| it.0));
        let share = first.map_or(share::OTHER.into(), |id| share_of(self.shown_partition(id).as_deref()));
        let record = Record { who: who.0, share: Some(share), ..Record::new(action) };
        let mut record = record.with_detail(&details).with_all(details);
        failure.into_iter().for_each(|failure| record.set_failure(failure));
        let is_written = self.wait_until_synced(self.enqueue_record(Class::Change, record)).await;
        if is_written || !self.stops_without_audit() { Ok(()) } else { Err(self.not_written()) }
    }

    /// The caller has proved nothing, so the details are only what it claims.
    pub fn record_refused_login(&self, details: AuditDetails, failure: &ApiError) {
        let record =
            Record { who: "unknown".into(), share: Some(share::OTHER.into()), ..Record::new("login") };
        let mut record = record.with_detail(&details).with_all(details);
        record.set_failure(failure);
        self.enqueue_record(Class::Use, record);
    }
}
