//! The handle with which a program runs its group.

use super::Group;
use crate::Error;
use crate::partition::{Objects, PartitionClient};
use crate::runtime::Handle;

impl Group {
    /// The functions with which an operator runs this group. They concern the whole group, whichever partition this
    /// handle uses.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.admin().create_partition("billing")?;
    /// assert_eq!(group.admin().partitions()?.len(), 2);
    /// # Ok(()) });
    /// ```
    pub fn admin(&self) -> Admin {
        Admin { group: self.clone() }
    }
}

/// Runs a group: its status, members, partitions, clients, PINs and backups. The commands of the program `keyraft` use
/// the same implementation. Clones share the connections.
///
/// The caller has to be an operator: a member in this process, root or the members' user at a socket, or the holder of a
/// [folder of an operator](crate::ConnectOptions::operator). Anybody else, and every [`Group`] that logs in with a PIN,
/// gets [`Error::Refused`].
#[derive(Clone, Debug)]
pub struct Admin {
    pub(super) group: Group,
}

impl Handle for Admin {
    fn client(&self) -> &PartitionClient {
        self.group.client()
    }
}

impl Admin {
    /// What the functions of [`crate::operations`] take.
    pub(super) fn operator(&self) -> Result<&Objects, Error> {
        self.group.0.operator()
    }
}
