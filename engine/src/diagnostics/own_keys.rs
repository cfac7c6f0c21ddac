//! The keys in the members' own slots, for `status` and `coverage`. The log does not know them, so each member is asked.

use super::Diagnostics;
use crate::backup::own_objects_of;
use crate::context::quoted_label;
use futures::future::join_all;
use keyraft_core::domain::{MemberId, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::{CoverageCell, CoverageRow, CoverageState, Dependency, DependencyKind, LeftOutObject};

/// The secret and private keys of each member that has any, and has answered.
pub(super) struct OwnKeys(Vec<(MemberId, Vec<LeftOutObject>)>);

impl Diagnostics {
    pub(super) async fn own_keys(&self) -> OwnKeys {
        let ask = |member| async move {
            let mut keys =
                own_objects_of(&self.cx, &self.local_changes, member, limits::HEALTH_REPORT_TIMEOUT).await?;
            keys.retain(|key| key.class.is_resident());
            (!keys.is_empty()).then_some((member, keys))
        };
        OwnKeys(join_all(self.cx.members().into_iter().map(ask)).await.into_iter().flatten().collect())
    }
}

impl OwnKeys {
    pub fn dependencies(&self) -> impl Iterator<Item = Dependency> {
        self.0.iter().map(|(member, keys)| Dependency {
            kind: DependencyKind::OwnKeys,
            members: vec![*member],
            count: keys.len(),
            names: keys
                .iter()
                .take(limits::DEPENDENCY_EXAMPLES_MAX)
                .map(|key| quoted_label(&key.label))
                .collect(),
        })
    }

    /// In the order of their handles, which follow the ids of the group's objects.
    pub fn coverage(&self, members: &[MemberId], after: Option<ObjectId>) -> Vec<CoverageRow> {
        let mut rows = Vec::new();
        for (holder, keys) in &self.0 {
            let cell = |member: &MemberId| CoverageCell {
                member: *member,
                state: match member == holder {
                    true => CoverageState::Present,
                    false => CoverageState::Excluded { why: format!("member-only key of {holder}") },
                },
            };
            rows.extend(keys.iter().filter(|key| Some(key.object) > after).map(|key| CoverageRow {
                object: key.object,
                class: key.class,
                label: key.label.clone(),
                members: members.iter().map(cell).collect(),
            }));
        }
        rows.sort_by_key(|row| row.object);
        rows
    }
}
