//! How a program connects to a group.

use crate::{Credentials, Error};
use keyraft_client::balance::Clusters;
use keyraft_client::failover::ClientOptions;
use keyraft_client::operator_folder::OperatorFolder;
use keyraft_client::topology::Subscription;
use keyraft_client::{MemberAddress, config, limits};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zeroize::Zeroizing;

/// The members that a program connects to, its login, and its timeout. A program with a certificate follows
/// the host configuration that it is bound to, except for what is set here: sites, threshold and timeout.
///
/// ```
/// # doc_group::blocking(|group| {
/// use keyraft::{ConnectOptions, Error, KeySpec, blocking::Group};
///
/// # group.admin().create_partition("billing")?;
/// // The second site serves while less than 60 % of the first are available.
/// let first_site = ConnectOptions::new().member("b/keyraft.sock").member("c/keyraft.sock");
/// let options = first_site.next_site().member("a/keyraft.sock").failover_threshold(60);
/// Group::connect_with(options.partition("billing"))?.generate(KeySpec::aes(256).label("invoices"))?;
/// assert!(group.find("invoices").is_err(), "it is not in the partition 'default'");
///
/// let options = ConnectOptions::new().member("b/keyraft.sock").timeout(std::time::Duration::from_millis(200));
/// assert!(matches!(Group::connect_with(options)?.find("invoices"), Err(Error::Unavailable(_))));
/// # Ok(()) });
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
    pub(crate) partition: Option<String>,
    timeout: Option<Duration>,
    /// The settings of a client.toml. Those above take precedence.
    of_file: Option<ClientOptions>,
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

    /// The members, credentials and settings of the only group in a `client.toml`, the file of the PKCS#11 module.
    /// Its settings can be changed afterwards, but no members can be added. A client with a certificate needs
    /// [`ConnectOptions::pin`], with an empty PIN if it logs in by certificate.
    ///
    /// # Errors
    /// The file or its credentials are missing or invalid, every user may read the key, or it has several groups.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, Error> {
        let [only] = <[Self; 1]>::try_from(Self::all_from_file(&path)?).map_err(|all| {
            let (path, count) = (path.as_ref().display(), all.len());
            Error::Refused(format!("{path} has {count} groups: choose one of ConnectOptions::all_from_file"))
        })?;
        Ok(only)
    }

    /// Like [`ConnectOptions::from_file`], for each group in the order of the file.
    ///
    /// # Errors
    /// The file or its credentials are missing or invalid, or every user may read a key.
    pub fn all_from_file(path: impl AsRef<Path>) -> Result<Vec<Self>, Error> {
        let options = |group: &config::GroupConfig| Self {
            members: group.addresses().collect(),
            of_file: Some(group.client_options()),
            ..Self::default()
        };
        Ok(config::load(path.as_ref()).map_err(Error::Refused)?.groups.iter().map(options).collect())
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

    /// Uses the keys of this partition. Without it, an operator uses `default`, and a client with a PIN the partition of its
    /// oldest grant. The first call decides: if that grant is revoked, calls fail until the program connects anew.
    #[must_use]
    pub fn partition(self, name: impl Into<String>) -> Self {
        Self { partition: Some(name.into()), ..self }
    }

    /// Logs in with the partition's user PIN. Without it, the program has to run as root or as the members' user.
    #[must_use]
    pub fn pin(self, pin: impl Into<String>) -> Self {
        Self { pin: Some(Zeroizing::new(pin.into())), ..self }
    }

    /// Sets the time after which a call fails. It includes all its requests, all attempts at other members, and the
    /// [wait behind other async calls](crate::Group#simultaneous-calls). In a backup, it applies to each page.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Refuses options that cannot work.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.members.is_empty() {
            return Err(Error::Refused("ConnectOptions: add at least one member".into()));
        }
        if self.of_file.is_some() && !self.clusters.is_empty() {
            return Err(Error::Refused("ConnectOptions::from_file: add further members to the file".into()));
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
        let mut options = self.of_file.clone().unwrap_or_else(|| ClientOptions {
            clusters: Clusters::new(self.clusters.clone(), 0),
            subscription: self.subscription(),
            ..ClientOptions::new(self.members.len(), limits::OVERALL)
        });
        options.timeout = self.timeout.unwrap_or(options.timeout);
        if let Some(percent) = self.failover_threshold {
            options.clusters = options.clusters.with_failover_threshold(percent);
        }
        if let Some(Subscription { overrides, .. }) = &mut options.subscription {
            overrides.timeout = self.timeout.or(overrides.timeout);
            overrides.failover_threshold = self.failover_threshold.or(overrides.failover_threshold);
            if self.is_fixed || self.next_cluster > 0 {
                overrides.clusters = Some(options.clusters.of_members().to_vec());
            }
        }
        options
    }

    /// None if all members are reached by their sockets.
    fn subscription(&self) -> Option<Subscription> {
        let credentials = self.members.iter().find_map(|member| match member {
            MemberAddress::HostPort(_, credentials) => Some(credentials),
            MemberAddress::Socket(_) => None,
        })?;
        let seeds = self.members.iter().map(MemberAddress::to_string).collect();
        Some(credentials.subscription(seeds, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_a_file_apply_unless_they_are_changed() {
        let file = tempfile::NamedTempFile::new().expect("creates a file");
        let text = "[[group]]\ntimeout_ms = 700\nfailover_threshold = 60\nweights = { '/b' = 3 }\n\
                    cluster = [{ sockets = ['/a'] }, { sockets = ['/b'] }]\n";
        std::fs::write(&file, text).expect("writes");
        let options = ConnectOptions::from_file(&file).expect("is valid");
        let changed = options.clone().timeout(Duration::from_secs(1)).failover_threshold(10);
        for (options, millis, percent) in [(&options, 700, 60), (&changed, 1000, 10)] {
            let ClientOptions { timeout, weights, clusters, .. } = options.client_options();
            assert_eq!((timeout.as_millis(), weights), (millis, vec![1, 3]));
            assert_eq!(clusters, Clusters::new(vec![0, 1], percent));
        }
        assert!(options.check().is_ok() && options.member("/c").check().is_err());
        for (text, why) in [("[[group]]\ncolour = 1", "colour"), (&text.repeat(2), "has 2 groups")] {
            std::fs::write(&file, text).expect("writes");
            assert!(
                matches!(ConnectOptions::from_file(&file), Err(Error::Refused(text)) if text.contains(why))
            );
        }
        assert_eq!(ConnectOptions::all_from_file(&file).expect("is valid").len(), 2);
    }
}
