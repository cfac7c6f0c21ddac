//! The references of a member's own slot to keys that cannot leave its token.

use super::OwnSlot;
use crate::context::token_failure;
use crate::local_changes::LocalChangeList;
use crate::objects::set_token_attributes;
use crate::virtual_slot::adoption;
use keyraft_core::domain::{AttributeRecord, ContentKey, Fingerprint, ForeignObject, Generation};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::command::FIRST_VERSION;

impl OwnSlot {
    /// Shows a key in this member's own slot, unless it is already there.
    pub(super) async fn add_reference(
        &self,
        key: ForeignObject,
        record: &AttributeRecord,
        generation: Generation,
    ) -> ApiResult<()> {
        let mut content = adoption::reference(record, key.name)?;
        let is_unique = self.token.check_foreign_name(key, record.clone()).await;
        is_unique.map_err(|e| token_failure(self.cx.me, &e))?;
        let before = self.local_changes.list();
        if before.references().any(|(name, _)| name == key.name) {
            return Ok(());
        }
        let mut list = LocalChangeList::clone(&before);
        let is_full = |_| {
            let text = format!("a member's own slot holds at most {} objects", limits::DIRECT_OBJECTS_MAX);
            ApiError::new(FailureKind::Refused, text)
        };
        let object = list.next_ids(1).map_err(is_full)?[0];
        set_token_attributes(&mut content.record, object);
        let name = ContentKey { object, version: FIRST_VERSION, generation };
        list.put_reference(key.name, self.seal_direct(name, &content, self.cx.own_request()?)?)
            .map_err(is_full)?;
        self.local_changes.replace(&before, list).await
    }

    pub(super) async fn remove_references(&self, is_obsolete: impl Fn(Fingerprint) -> bool) -> ApiResult<()> {
        let before = self.local_changes.list();
        let obsolete: Vec<ContentKey> =
            before.references().filter(|(name, _)| is_obsolete(*name)).map(|(_, content)| content).collect();
        if obsolete.is_empty() {
            return Ok(());
        }
        let mut list = LocalChangeList::clone(&before);
        obsolete.iter().for_each(|content| list.discard(content.object));
        self.local_changes.replace(&before, list).await?;
        for content in obsolete {
            self.objects.session_objects.forget_member_object(content).await;
        }
        Ok(())
    }
}
