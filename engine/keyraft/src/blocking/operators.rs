//! Suspends and resumes operators.

use super::Admin;
use super::host_config::parse_name;
use crate::Error;
use crate::operations::request;
use crate::requests::Call;
use keyraft_client::domain::ManagementChange;
use keyraft_client::protocol::typed;
use keyraft_client::run_blocking;

impl Admin {
    /// Refuses an operator from now on, for example because its folder was stolen. Its open requests, its approvals and,
    /// if it may invite members, all open invitations end. This needs no approval. Under an approval rule, the caller has
    /// to be an approver, a member in this process, or root at a socket.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let unknown = group.admin().suspend_operator("ann");
    /// assert!(matches!(unknown, Err(keyraft::Error::NotFound(_))));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The operator does not exist, or see [`Error`]. After [`Error::NotFinal`], the operator is suspended, but a member
    /// that is away may still show it the status, and give it a backup.
    pub fn suspend_operator(&self, name: &str) -> Result<(), Error> {
        self.revoking(self.operator()?.manage(ManagementChange::SuspendOperator(parse_name(name)?)))
    }

    /// Ends the suspension of an operator. For an operator that is not suspended, this changes nothing.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let admin = group.admin();
    /// for name in admin.suspended_operators()? {
    ///     admin.resume_operator(&name)?;
    /// }
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The operator does not exist, the call waits for approval, or see [`Error`].
    pub fn resume_operator(&self, name: &str) -> Result<(), Error> {
        let _call = Call::begin();
        Ok(run_blocking(self.operator()?.manage(ManagementChange::ResumeOperator(parse_name(name)?)))?)
    }

    /// Lists the suspended operators. An operator that is limited to partitions or to backups gets an empty list.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// assert!(group.admin().suspended_operators()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn suspended_operators(&self) -> Result<Vec<String>, Error> {
        let _call = Call::begin();
        let status = run_blocking(request(self.operator()?, typed::status_at_read_index()))?;
        Ok(status.suspended_operators.iter().map(ToString::to_string).collect())
    }
}
