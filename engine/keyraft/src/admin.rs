//! The async handle with which a program runs its group.

use crate::{Group, blocking};

impl Group {
    /// The functions with which an operator runs this group. See [`blocking::Group::admin`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.admin().create_partition("billing").await?;
    /// assert_eq!(group.admin().partitions().await?.len(), 2);
    /// # Ok(()) });
    /// ```
    pub fn admin(&self) -> Admin {
        Admin(self.blocking().admin())
    }
}

/// Runs a group: its status, members, partitions, clients, PINs and backups. [`blocking::Admin`] says who may do that.
#[derive(Clone, Debug)]
pub struct Admin(pub(crate) blocking::Admin);
