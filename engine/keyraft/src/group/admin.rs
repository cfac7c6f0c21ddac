//! The handle with which a program runs its group.

use super::Group;
use crate::Error;
use crate::operations::{finality, request};
use crate::partition::{Objects, PartitionClient};
use crate::requests::Call;
use crate::runtime::Handle;
use keyraft_client::domain::LogIndex;
use keyraft_client::protocol::{ApiError, typed};
use keyraft_client::run_blocking;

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
    /// Succeeds if all deletions, revocations, removals and new PINs are final, so that no member can serve without them.
    /// The functions that make them check this too, except for those that return new credentials.
    ///
    /// # Errors
    /// [`Error::NotFinal`] names the members that are away.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.admin().set_user_pin("default", "a new user PIN")?;
    /// group.admin().confirm_final()?;
    /// # Ok(()) });
    /// ```
    pub fn confirm_final(&self) -> Result<(), Error> {
        let _call = Call::begin();
        Ok(run_blocking(finality::confirm(self.operator()?, LogIndex(0)))?)
    }

    /// Makes a change, and fails if it has taken access away and is not final.
    pub(super) fn revoking<T>(&self, change: impl Future<Output = Result<T, ApiError>>) -> Result<(), Error> {
        let _call = Call::begin();
        let before = run_blocking(request(self.operator()?, typed::status()))?.applied;
        run_blocking(change)?;
        Ok(run_blocking(finality::confirm(self.operator()?, before))?)
    }

    /// What the functions of [`crate::operations`] take.
    pub(super) fn operator(&self) -> Result<&Objects, Error> {
        self.group.0.operator()
    }
}
