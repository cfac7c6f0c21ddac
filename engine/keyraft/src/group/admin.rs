//! The handle with which a program runs its group.

use super::handle::Group;
use crate::Error;
use crate::calls::{Call, Handle, PartitionClient};
use keyraft_client::domain::LogIndex;
use keyraft_macros::interface;
use std::sync::Arc;

#[interface]
impl Group {
    /// The functions with which an operator runs this group. They concern the whole group, whichever partition this
    /// handle uses.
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
#[interface]
#[derive(Clone, Debug)]
pub(crate) struct Admin {
    group: Group,
}

impl Handle for Admin {
    fn client(&self) -> &Arc<PartitionClient> {
        self.group.client()
    }
}

#[interface]
impl Admin {
    /// Succeeds if all deletions, revocations, removals and new PINs are final, so that no member can serve without them.
    /// The functions that make them check this too, except for those that return new credentials.
    ///
    /// # Errors
    /// [`Error::NotFinal`] names the members that are away.
    pub async fn confirm_final(&self, call: &Call) -> Result<(), Error> {
        Ok(call.of_operator()?.confirm_after(LogIndex(0)).await?)
    }
}
