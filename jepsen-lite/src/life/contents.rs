//! What the model knows of one value: its content, its earlier contents, and when it expires. Pure.

use keyraft_core::limits::VALUE_VERSIONS_MAX;

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lifetime {
    /// At any moment. The step that puts it checks the time.
    Short,
    /// Long after the end of the life.
    Long,
    /// With the lease of this number, which lasts as long unless a step ends it.
    Lease(u32),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    /// The number that the last put has stored.
    pub number: u32,
    pub protected: bool,
    pub lifetime: Option<Lifetime>,
    /// The newest first.
    pub earlier: Vec<u32>,
}

impl Content {
    /// A new value.
    pub fn new(number: u32, lifetime: Option<Lifetime>) -> Self {
        Self { number, lifetime, ..Self::default() }
    }

    /// Without what a listing does not show.
    pub fn visible(&self) -> Self {
        Self { lifetime: self.lifetime.map(|_| Lifetime::Long), earlier: Vec::new(), ..*self }
    }

    /// The present content, and then the earlier ones.
    pub fn versions(&self) -> Vec<u32> {
        [&[self.number], &self.earlier[..]].concat()
    }

    /// The earlier contents that the value has after a put. `keeps` is false if its partition adds none.
    pub fn earlier_after_put(self, keeps: bool) -> Vec<u32> {
        let mut earlier = if keeps { self.permanent_versions() } else { self.earlier };
        earlier.truncate(VALUE_VERSIONS_MAX - 1);
        earlier
    }

    /// What a partition keeps after the deletion.
    pub fn kept(self) -> Option<Self> {
        let versions = self.permanent_versions();
        let (number, earlier) = versions.split_first()?;
        Some(Self { number: *number, earlier: earlier.into(), ..Self::default() })
    }

    /// A content that expires is never kept.
    fn permanent_versions(self) -> Vec<u32> {
        if self.lifetime.is_none() { self.versions() } else { self.earlier }
    }
}
