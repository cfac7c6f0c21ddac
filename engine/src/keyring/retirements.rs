//! Records the labels that keys are about to leave. The state cannot read them, because they are in the envelopes.

use super::Keyring;
use keyraft_core::domain::{AttributeRecord, AttributeType as A, Feature, LabelDigest, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::ApiResult;
use keyraft_state::{Author, Command};

impl Keyring {
    /// Precedes the proposal that deletes, moves or renames these objects. Runs at the primary.
    pub async fn retire_labels(&self, author: Author, objects: &[ObjectId]) -> ApiResult<()> {
        let partition =
            self.cx.state.read(|state| Some(state.partitions().get(author.partition)?.name.clone()));
        let Some(partition) = partition.filter(|_| self.cx.supports(Feature::Retirements)) else {
            return Ok(());
        };
        let label_of = |object: &ObjectId| {
            // A key whose envelope is damaged must still be deletable.
            let record = self.record(self.cx.active_content(author.partition, *object)?).ok()?;
            Some((LabelDigest::of(&partition, declared_name(&record)?), *object))
        };
        let labels = Vec::from_iter(
            objects.iter().take(limits::OBJECTS_PER_PARTITION_CHANGE_MAX).filter_map(label_of),
        );
        if labels.is_empty() {
            return Ok(());
        }
        self.cx.propose_simple(Command::RetireLabels(author, labels)).await.map(drop)
    }
}

/// What names a secret or private key in the file of `apply`. A version of a key ring goes by the ring's id.
fn declared_name(record: &AttributeRecord) -> Option<&[u8]> {
    let (label, id) = (record.bytes(A::LABEL), record.bytes(A::ID));
    let is_ring = id.starts_with(b"key-ring/") && label.starts_with(id);
    Some(if is_ring { id } else { label }).filter(|name| record.class.is_resident() && !name.is_empty())
}
