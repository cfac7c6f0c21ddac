//! How a program connects to a group.

use crate::{Credentials, Error};
use keyraft_client::balance::Clusters;
use keyraft_client::failover::ClientOptions;
use keyraft_client::operator_folder::OperatorFolder;
use keyraft_client::topology::{Overrides, Subscription};
use keyraft_client::{MemberAddress, limits};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zeroize::Zeroizing;

/// The members that a program connects to, its login, and its timeout. A program with a certificate follows
/// the host configuration that it is bound to, except for what is set here: sites, threshold and timeout.
///
/// ```no_run
/// use keyraft::{ConnectOptions, Credentials, blocking::Group};
/// use std::time::Duration;
///
/// # fn example(certificate: &[u8], key: &[u8], authority: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
/// let credentials = Credentials::from_pem(certificate, key, authority)?;
/// let options = ConnectOptions::new()
///     .remote_member("10.1.0.1:7400", &credentials)
///     .remote_member("10.1.0.2:7400", &credentials)
///     .next_site()
///     .remote_member("10.2.0.1:7400", &credentials)
///     .failover_threshold(60) // the second site serves while less than 60 % of the first are available
///     .pin("the group's user PIN")
///     .timeout(Duration::from_secs(5));
/// let group = Group::connect_with(options)?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
pub struct ConnectOptions {
    pub(crate) members: Vec<MemberAddress>,
    /// The cluster of each member.
    clusters: Vec<usize>,
    next_cluster: usize,
    is_fixed: bool,
    failover_threshold: Option<u8>,
    pub(crate) pin: Option<Zeroizing<String>>,
    timeout: Option<Duration>,
}

/// Without the PIN and the credentials.
impl fmt::Debug for ConnectOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (members, timeout) = (self.members.len(), self.timeout);
        f.debug_struct("ConnectOptions")
            .field("members", &members)
            .field("timeout", &timeout)
            .finish_non_exhaustive()
    }
}

impl ConnectOptions {
    /// No members yet, no login, and a timeout of 20 seconds.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the member at this Unix socket.
    #[must_use]
    pub fn member(self, socket: impl Into<PathBuf>) -> Self {
        self.add(MemberAddress::Socket(socket.into()))
    }

    /// Adds a member on another machine, `host:port`, with the credentials that `keyraft client add` created. Needs a PIN.
    #[must_use]
    pub fn remote_member(self, address: impl Into<String>, credentials: &Credentials) -> Self {
        self.add(MemberAddress::HostPort(address.into(), credentials.clone()))
    }

    /// Adds the members in a folder that `keyraft operator add` wrote, with its credentials. Needs no PIN.
    ///
    /// # Errors
    /// A file in the folder is missing or invalid, or other users may read the key.
    pub fn operator(self, folder: impl AsRef<Path>) -> Result<Self, Error> {
        let OperatorFolder { members, credentials, .. } =
            OperatorFolder::read(folder.as_ref()).map_err(Error::Refused)?;
        Ok(members.into_iter().fold(self, |options, address| options.remote_member(address, &credentials)))
    }

    /// The members that are added from now on belong to another site. They are used while too few members of the earlier
    /// sites are available.
    #[must_use]
    pub fn next_site(self) -> Self {
        Self { next_cluster: self.next_cluster + 1, ..self }
    }

    /// Sets the percentage of a site's members that must be available. By default, one member is enough.
    #[must_use]
    pub fn failover_threshold(self, percent: u8) -> Self {
        Self { failover_threshold: Some(percent), ..self }
    }

    /// Uses only the members that are added here, and no others that the group lists.
    #[must_use]
    pub fn fixed_members(self) -> Self {
        Self { is_fixed: true, ..self }
    }

    fn add(mut self, member: MemberAddress) -> Self {
        self.members.push(member);
        self.clusters.push(self.next_cluster);
        self
    }

    /// Logs in with the group's user PIN. Without it, the program has to run as root or as the members' user.
    #[must_use]
    pub fn pin(self, pin: impl Into<String>) -> Self {
        Self { pin: Some(Zeroizing::new(pin.into())), ..self }
    }

    /// Sets the time after which a call fails, including all attempts at other members.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Refuses options that cannot work.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.members.is_empty() {
            return Err(Error::Refused("ConnectOptions: add at least one member".into()));
        }
        if self.timeout == Some(Duration::ZERO) {
            return Err(Error::Refused("ConnectOptions::timeout is 0".into()));
        }
        if self.failover_threshold > Some(100) {
            return Err(Error::Refused("ConnectOptions::failover_threshold exceeds 100 %".into()));
        }
        Ok(())
    }

    pub(crate) fn client_options(&self) -> ClientOptions {
        let clusters = Clusters::new(self.clusters.clone(), self.failover_threshold.unwrap_or(0));
        let defaults = ClientOptions::new(self.members.len(), self.timeout.unwrap_or(limits::OVERALL));
        ClientOptions { clusters, subscription: self.subscription(), ..defaults }
    }

    /// None if all members are reached by their sockets.
    fn subscription(&self) -> Option<Subscription> {
        let credentials = self.members.iter().find_map(|member| match member {
            MemberAddress::HostPort(_, credentials) => Some(credentials),
            MemberAddress::Socket(_) => None,
        })?;
        let seeds = self.members.iter().map(MemberAddress::to_string).collect();
        let overrides = Overrides {
            timeout: self.timeout,
            failover_threshold: self.failover_threshold,
            clusters: (self.is_fixed || self.next_cluster > 0).then(|| self.clusters.clone()),
            ..Overrides::default()
        };
        Some(Subscription { overrides, ..credentials.subscription(seeds, None) })
    }
}
