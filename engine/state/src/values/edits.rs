//! Edits of secrets: values whose versions can be deleted, undeleted and destroyed.
//!
//! The metadata of a value is in its present envelope, so each edit replaces that, and the primary decides everything. The
//! state only has what it must act on without a key: the version's number, which earlier contents stay, and whether the
//! value is *hidden*. A value is hidden while its present version cannot be read. [`State::content_in`] does not find it
//! then, and so no interface does.
//!
//! Invariant: a value that is hidden, or will be, is not protected.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Expiry, ObjectId, VersionMetadata};
use keyraft_core::limits::{DELETED_VERSIONS_MAX, LEASED_VALUES_MAX};
use serde::{Deserialize, Serialize};

use crate::objects::writer::ObjectWriter;
use crate::{Applied, NewObject, State, malformed};

/// Whether the present version of a value can be read. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hiding {
    #[default]
    Never,
    /// The first expiry in the log with this time, or a later one, hides it.
    At(UnixMillis),
    Hidden,
}

/// How long an earlier content stays, unless newer versions displace it. The order of the variants is the log format, and
/// the order in which contents give way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Retention {
    /// For as long as its partition keeps deleted objects, and has room.
    Timed,
    /// For as long as there is room.
    Lasting,
    /// In any case, because it is deleted or will be, and can be undeleted.
    Pinned,
}

/// A secret after an edit or a put. The order of the fields is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditedValue {
    pub object: NewObject,
    pub expiry: Expiry,
    /// See [`DataObject::version`](crate::DataObject::version). It is 0 if the value only has metadata.
    pub version: u32,
    pub hiding: Hiding,
    /// The other versions whose contents stay.
    pub kept: Vec<(u32, Retention)>,
    /// The versions that it deletes or destroys.
    pub withdrawn: Vec<u32>,
    /// True if members have to erase what it drops.
    pub destroys: bool,
    /// The new version, if the outcome has to name it.
    pub reported: Option<VersionMetadata>,
}

impl ObjectWriter<'_> {
    pub(super) fn edit_value(&mut self, edited: EditedValue) -> Applied {
        let EditedValue { object, expiry, version, hiding, kept, destroys, .. } = edited;
        let (content, partition, index) = (object.content, self.author.partition, self.state.applied);
        let id = content.object;
        let replaced =
            self.state.data_object(id).filter(|old| old.version != version && old.expiry == Expiry::Never);
        let replaced = replaced.map(|old| (old, self.state.partitions.placement(id).bytes));
        if !self.state.earlier.has_room_to_pin((partition, id), replaced, &kept) {
            return Err(malformed(&format!(
                "the partition keeps at most {} earlier versions with {} bytes that are deleted or will be: destroy some \
                 that nobody will undelete",
                DELETED_VERSIONS_MAX.objects, DELETED_VERSIONS_MAX.bytes
            )));
        }
        let effects = self.put_value(object, expiry)?;
        self.state.earlier.retain(id, replaced, &kept, index);
        self.state.earlier.set_version(content, version);
        self.state.earlier.set_hiding(id, hiding);
        if hiding == Hiding::Hidden {
            self.state.revisions.note_delete(partition, index);
        }
        if destroys {
            self.state.deleted.mark_purged(index);
        }
        Ok(effects)
    }
}

impl State {
    /// The values, also kept ones, that an expiry at this time hides.
    pub fn due_to_hide(&self, at: UnixMillis) -> impl Iterator<Item = ObjectId> {
        self.earlier.hidden_by(at).take(LEASED_VALUES_MAX)
    }

    /// Returns those that exist.
    pub(super) fn hide_due(&mut self, at: UnixMillis) -> Vec<ObjectId> {
        let mut hidden = Vec::new();
        for id in Vec::from_iter(self.due_to_hide(at)) {
            self.earlier.set_hiding(id, Hiding::Hidden);
            if let Some(value) = self.data_object(id) {
                self.revisions.note_delete(value.partition, self.applied);
                hidden.push(id);
            }
        }
        hidden
    }
}
