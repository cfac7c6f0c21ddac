//! Connects to a group.

use super::connect_options::ConnectOptions;
use crate::Error;
use crate::calls::{Handle, Link, PartitionClient};
use keyraft_client::Sockets;
use keyraft_client::failover::ClientOptions;
use keyraft_macros::interface;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The keys and values of one partition of a group. Clones share the connections, and may be used by several threads.
///
/// ```
/// # doc_group::run(async |_| {
/// // While the member b is down, a answers.
/// let group = keyraft::Group::connect(["b/keyraft.sock", "a/keyraft.sock"])?;
/// assert!(group.keys().await?.is_empty());
///
/// let blocking = group.blocking().clone();
/// assert!(std::thread::spawn(move || blocking.keys()).join().unwrap()?.is_empty());
/// # Ok(()) });
/// ```
///
/// # Simultaneous calls
///
/// Async functions work in any runtime, and any number of them may be called at once. Up to 32 threads of the library
/// execute the calls of a `Group`, its clones and its keys, and further calls wait in the order of their arrival. Each
/// [`Group::connect`] and each member has threads of its own, so a group that does not answer delays no other. A
/// forked child lacks these threads, so it has to connect anew, and must neither use nor drop its parent's handles.
///
/// The timeout begins when the future is first polled, and covers the wait and all requests of the call. A call that
/// still waits after nine tenths of it is never sent, and fails with [`Error::Unavailable`].
///
/// # Cancellation
///
/// A call whose future is dropped while it waits is never sent. Once a thread has begun a call, it runs to its end or
/// its timeout, and only the result is discarded. The caller cannot tell which happened, so treat a cancelled change
/// like [`Error::Undecided`]: the key may still be created or deleted. [`Group::find_or_generate`] is safe to repeat.
#[interface]
#[derive(Clone)]
pub(crate) struct Group(pub(crate) Arc<PartitionClient>);

impl Handle for Group {
    fn client(&self) -> &Arc<PartitionClient> {
        &self.0
    }
}

/// Without connections and credentials.
impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Group(..)")
    }
}

#[interface]
impl Group {
    /// Uses the members at these Unix sockets. Connects when a key is used. The program has to run as root or as the
    /// members' user. For other users and remote members, see [`ConnectOptions`].
    ///
    /// # Errors
    /// No member is named.
    pub fn connect(sockets: impl IntoIterator<Item = impl Into<PathBuf>>) -> Result<Self, Error> {
        Self::connect_with(sockets.into_iter().fold(ConnectOptions::new(), ConnectOptions::member))
    }

    /// The same with a login, a timeout, or members on other machines.
    ///
    /// # Errors
    /// Like [`Group::connect`]. A wrong PIN is reported when a key is used.
    pub fn connect_with(options: ConnectOptions) -> Result<Self, Error> {
        options.check()?;
        let client_options = options.client_options();
        let sockets = Sockets::new(options.members, |problem| tracing::debug!("{problem}"));
        let link = Link::Sockets(sockets);
        Ok(crate::blocking::Group::new(link, client_options, options.pin, options.partition.as_deref())?.0)
    }
}

impl crate::blocking::Group {
    pub(crate) fn new(
        link: Link,
        options: ClientOptions,
        pin: Option<Zeroizing<String>>,
        partition: Option<&str>,
    ) -> Result<Self, Error> {
        Ok(Self(Group(Arc::new(PartitionClient::new(link, options, pin, partition)?))))
    }
}

impl crate::Group {
    /// The same group for blocking code.
    pub fn blocking(&self) -> &crate::blocking::Group {
        &self.0
    }
}

impl From<crate::blocking::Group> for crate::Group {
    fn from(group: crate::blocking::Group) -> Self {
        Self(group)
    }
}
