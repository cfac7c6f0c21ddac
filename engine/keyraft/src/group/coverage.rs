//! Finds objects by name, and those that a member lacks, for `keyraft coverage` and the dashboard.

use crate::calls::Requests;
use keyraft_client::domain::Name;
use keyraft_client::protocol::{
    ApiError, CoverageGaps, CoverageSummary, FailureKind, FoundObjects, ObjectQuery, typed,
};

#[doc(hidden)]
impl Requests<'_> {
    /// The first objects, of one partition or of all, whose name or a later word of it begins with `text`.
    pub async fn find_objects(self, text: &str, partition: Option<&Name>) -> Result<FoundObjects, ApiError> {
        let query = ObjectQuery::Named { text: text.into(), partition: partition.cloned() };
        self.request(typed::find_objects(query)).await.map_err(|failure| match failure.kind {
            FailureKind::Unsupported => ApiError::new(
                FailureKind::Unsupported,
                "the member runs a release that cannot search by name: upgrade it, or use 'keyraft key list'",
            ),
            _ => failure,
        })
    }

    /// The first objects that a member lacks. It needs no quorum.
    pub async fn coverage_gaps(self) -> Result<FoundObjects, ApiError> {
        match self.request(typed::find_objects(ObjectQuery::Gaps)).await {
            Err(failure) if failure.kind == FailureKind::Unsupported => {
                let objects = self.request(typed::status()).await?.objects;
                Ok(from_released(self.request(typed::coverage_gaps()).await?, objects))
            }
            found => found,
        }
    }
}

/// A member of release 0.3.0 names neither partitions nor member-only keys.
fn from_released(CoverageGaps { rows, total, silent }: CoverageGaps, objects: u64) -> FoundObjects {
    let others = objects.saturating_sub(total);
    let (complete, unknown) = if silent.is_empty() { (others, 0) } else { (0, others) };
    FoundObjects {
        more: total > rows.len() as u64,
        rows: rows.into_iter().map(Into::into).collect(),
        summary: CoverageSummary { complete, missing: total, unknown, silent, ..CoverageSummary::default() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_client::domain::MemberId;

    #[test]
    fn silent_member_makes_the_other_objects_unknown() {
        let counts = |silent| {
            let found = from_released(CoverageGaps { rows: Vec::new(), total: 2, silent }, 5);
            (found.summary.complete, found.summary.missing, found.summary.unknown, found.more)
        };
        assert_eq!([counts(vec![]), counts(vec![MemberId(3)])], [(3, 2, 0, true), (0, 2, 3, true)]);
    }
}
