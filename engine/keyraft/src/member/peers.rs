//! A group that forms itself.

use super::ensure::Origin;
use super::runtime::spawn_blocking;
use crate::{Error, Member, MemberOptions, Restored};
use keyraft_custody::admission::JoinSecret;
use keyraft_engine::formation::{Formation, check_peers};
use std::fmt;
use std::path::PathBuf;
use zeroize::Zeroizing;

/// The members of a group that [forms itself](MemberOptions::form_group), and the secret that admits them.
///
/// ```
/// let peers = keyraft::Peers::new(["a:7400", "b:7400", "c:7400"], "a long random secret that all peers share");
/// let shown = format!("{:?}", peers.rejoin().only_join());
/// assert!(shown.contains("rejoin: true, only_join: true") && !shown.contains("secret"));
/// ```
#[derive(Clone)]
pub struct Peers {
    addresses: Vec<String>,
    secret: Zeroizing<String>,
    rejoin: bool,
    only_join: bool,
}

/// Without the secret.
impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers")
            .field("addresses", &self.addresses)
            .field("rejoin", &self.rejoin)
            .field("only_join", &self.only_join)
            .finish_non_exhaustive()
    }
}

impl Peers {
    /// The addresses of all members, as each gives its own to [`MemberOptions::new`], and a random secret of at least 32
    /// characters. The secret does not expire. To replace it, start each member with the new one.
    ///
    /// A single address gives a group of one member, for example in development. No other peer remembers that group, so
    /// an empty data directory gives a new one, unless [`Peers::only_join`] is set.
    pub fn new(
        addresses: impl IntoIterator<Item = impl Into<String>>,
        join_secret: impl Into<String>,
    ) -> Self {
        let addresses = addresses.into_iter().map(Into::into).collect();
        Self { addresses, secret: Zeroizing::new(join_secret.into()), rejoin: false, only_join: false }
    }

    /// Lets a member with an empty data directory take the place of a dead member with its name. A removed member joins
    /// again at its next start, and keeps its old files in a subdirectory.
    #[must_use]
    pub fn rejoin(self) -> Self {
        Self { rejoin: true, ..self }
    }

    /// Never creates a group. Set this once the group exists: peers that have all lost their disks then wait for a
    /// restore, instead of forming a new, empty group.
    #[must_use]
    pub fn only_join(self) -> Self {
        Self { only_join: true, ..self }
    }
}

impl MemberOptions {
    /// Starts this member in the group of its peers. All peers make the same call at every start, in any order.
    ///
    /// If the data directory is empty, the member joins the group. A new group is created only if **all** peers run and
    /// none has one, so the first call waits for them without a limit, and logs why as the warning KR1313. Drop the
    /// future to stop waiting. A member that exists starts as with [`MemberOptions::start`].
    ///
    /// Without a [`MemberOptions::domain`], the domain's secret is derived from the join secret, which then gives all
    /// keys by itself.
    ///
    /// ```
    /// # doc_group::with_options(async |_| {
    /// # let [a, b] = [doc_group::address(), doc_group::address()];
    /// use keyraft::{MemberOptions, Peers};
    ///
    /// let peers = Peers::new([&a, &b], "a long random secret that all peers share");
    /// let [one, two] = [("one", a), ("two", b)].map(|(dir, own)| MemberOptions::new(dir, own).token_pin("1234-token"));
    /// let [one, two] = [one, two].map(MemberOptions::without_recovery_key);
    /// let (one, two) = tokio::try_join!(one.form_group("shop", &peers), two.form_group("shop", &peers))?;
    /// one.group().generate(keyraft::KeySpec::aes(256).label("orders")).await?;
    /// assert!(two.group().find("orders").await.is_ok());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// An option is missing or wrong, the group refuses this member's domain or token, or it has another label,
    /// recovery key or locking than a new member expects.
    pub async fn form_group(&self, label: impl Into<String>, peers: &Peers) -> Result<Member, Error> {
        let (options, formation) = self.with_peers(peers).await?;
        let (config, group) = (options.config()?, self.new_group(label.into())?);
        if !formation.only_join && !self.exists() {
            self.check_recovery_choice()?;
        }
        Ok(options.bring_up(config, Origin::Peers(formation.clone(), Some(group)), Some(formation)).await?.0)
    }

    /// Restores a group that [forms itself](MemberOptions::form_group), like [`MemberOptions::restore_group`]. One peer
    /// makes this call. The others join it with [`MemberOptions::form_group`] and empty data directories, and this one
    /// calls that at its later starts.
    ///
    /// ```
    /// # doc_group::with_member(async |lost| {
    /// # lost.group().generate(keyraft::KeySpec::aes(256).label("orders")).await?;
    /// # lost.group().admin().backup_to_file("keys.backup").await?;
    /// # lost.stop().await;
    /// # let [a, b] = [doc_group::address(), doc_group::address()];
    /// let peers = keyraft::Peers::new([&a, &b], "a long random secret that all peers share");
    /// let options = keyraft::MemberOptions::new("one", a).token_pin("1234-token");
    /// let (member, _) = options.restore_with_peers("keys.backup", std::fs::read("recovery.key")?, &peers).await?;
    /// assert!(member.group().find("orders").await.is_ok());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`MemberOptions::restore_group`], or the peers are invalid.
    pub async fn restore_with_peers(
        &self,
        backup: impl Into<PathBuf>,
        recovery_key: impl Into<Zeroizing<Vec<u8>>>,
        peers: &Peers,
    ) -> Result<(Member, Restored), Error> {
        let (options, formation) = self.with_peers(peers).await?;
        options.restore(backup.into(), recovery_key.into(), Some(formation)).await
    }

    /// These options with the domain that the peers imply, and the checked peers.
    async fn with_peers(&self, peers: &Peers) -> Result<(Self, Formation), Error> {
        let Peers { addresses, secret, rejoin, only_join } = peers.clone();
        let secret = spawn_blocking(move || JoinSecret::new(secret.as_bytes())).await;
        let secret = secret.map_err(|error| Error::Refused(format!("Peers::new: {error}")))?;
        let options = self.clone().or_domain_of(&secret);
        let peers = check_peers(&addresses, &options.config()?.advertise);
        let peers = peers.map_err(|error| Error::Refused(format!("the list of peers {error}")))?;
        Ok((
            options,
            Formation { peers, secret, rejoin, only_join, creation_request: None, operators: Vec::new() },
        ))
    }
}
