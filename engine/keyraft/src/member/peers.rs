//! A group that forms itself, and the one call that starts its members.

use super::ensure::{Origin, join_unless_peers_are_empty};
use super::runtime::spawn_cancellable;
use crate::{Error, Member, MemberOptions, MemberOrigin, Restored};
use keyraft_custody::admission::JoinSecret;
use keyraft_engine::formation::{Formation, check_peers};
use std::fmt;
use std::path::PathBuf;
use zeroize::Zeroizing;

/// The label of a group that `open` creates.
const LABEL: &str = "keyraft";

/// The members of a group that [forms itself](MemberOptions::open), and the secret that admits them.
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
    previous_secret: Option<Zeroizing<String>>,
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
    /// characters, such as that of `openssl rand -hex 32`. It does not expire, and gives all keys and values.
    ///
    /// No address, or only the own one, gives a group of one member, for example in development. No other peer remembers
    /// that group, so an empty data directory gives a new one, unless [`Peers::only_join`] is set.
    pub fn new(
        addresses: impl IntoIterator<Item = impl Into<String>>,
        join_secret: impl Into<String>,
    ) -> Self {
        let addresses = addresses.into_iter().map(Into::into).collect();
        let secret = Zeroizing::new(join_secret.into());
        Self { addresses, secret, previous_secret: None, rejoin: false, only_join: false }
    }

    /// Replaces the secret. Start one member after the other with the new secret, and with the old one here. Once a start
    /// has succeeded, that member admits nobody with the old one, and later starts do not need it.
    ///
    /// The token keeps its PIN. So the old secret, with a copy of the data directory from before, also opens later
    /// copies. If both may be stolen, go on to replace one member after the other, by starting it with an empty directory.
    #[must_use]
    pub fn previous_secret(self, secret: impl Into<String>) -> Self {
        Self { previous_secret: Some(Zeroizing::new(secret.into())), ..self }
    }

    /// Lets a member with an empty data directory take the place of a dead member with its name. A removed member joins
    /// again at its next start, and keeps its old files in a subdirectory. [`MemberOptions::peers`] implies this.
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

    /// Checks them for the member with this address. Blocks.
    pub(super) fn formation(&self, own: &str) -> Result<Formation, Error> {
        let alone = [own.to_string()];
        let peers = check_peers(if self.addresses.is_empty() { &alone } else { &self.addresses[..] }, own);
        Ok(Formation {
            secret: join_secret(&self.secret, "Peers::new")?,
            peers: peers.map_err(|error| Error::Refused(format!("the list of peers {error}")))?,
            rejoin: self.rejoin,
            only_join: self.only_join,
            joins_any_group: false,
            creation_request: None,
            operators: Vec::new(),
        })
    }

    /// Blocks.
    pub(super) fn previous(&self) -> Result<Option<JoinSecret>, Error> {
        self.previous_secret.as_ref().map(|text| join_secret(text, "Peers::previous_secret")).transpose()
    }
}

fn join_secret(text: &str, function: &str) -> Result<JoinSecret, Error> {
    JoinSecret::new(text.as_bytes()).map_err(|error| Error::Refused(format!("{function}: {error}")))
}

impl MemberOptions {
    /// Gives the member its peers, for [`MemberOptions::open`], and also for a restore and a forced quorum.
    ///
    /// Their secret takes the place of a [`MemberOptions::domain`], and of the [`MemberOptions::token_pin`] of an
    /// embedded token. The data directory is then useless without the secret, so keep the secret elsewhere.
    #[must_use]
    pub fn peers(self, peers: Peers) -> Self {
        self.with_peers(&peers.rejoin())
    }

    /// Starts this member in the group of its [peers](MemberOptions::peers). All of them make this call at every start,
    /// in any order.
    ///
    /// | the data directory | the other peers | what happens |
    /// | --- | --- | --- |
    /// | has a member | | It starts, also without a quorum. A removed member joins again. |
    /// | is empty | have a group | It joins, and replaces a dead member with its [name](MemberOptions::name). |
    /// | is empty | **all** run and are empty | They create a group, or [restore](MemberOptions::restore_if_empty) one. |
    /// | is empty | anything else | The call waits without a limit, and logs why as the warning KR1313. Drop the future to stop it. |
    ///
    /// The list of peers may change between starts. So a member that has run alone can be given peers with empty
    /// directories, which join it. [`Member::origin`] says what has happened. The recovery key, the user PIN and the
    /// locking only describe a new group, which gets the label `keyraft`. An existing group may have others.
    ///
    /// Two groups must not both accept changes. So a member is refused, or [fails](Member::failed) later, if a peer with
    /// the same secret proves one of the following. Its directory stays as it is.
    ///
    /// - The group was restored, or has [continued without it](MemberOptions::force_quorum). A history that
    ///   was given up for an earlier backup proves nothing, even if its epoch has a higher number.
    /// - Most peers run another group.
    /// - The peer has a larger group, and the own one has at most half as many members as there are peers. At a start, a
    ///   group of the same size is enough. If the own group was restored or forced, most members of the other have to run.
    ///
    /// A group without a [recovery key](MemberOptions::recovery_key) has no backups. Each start then logs the warning
    /// KR2306, unless [`MemberOptions::without_recovery_key`] is set.
    ///
    /// ```
    /// # doc_group::with_options(async |_| {
    /// # let [a, b] = [doc_group::address(), doc_group::address()];
    /// use keyraft::{MemberOptions, Peers};
    ///
    /// let peers = Peers::new([&a, &b], "a long random secret that all peers share");
    /// let [one, two] = [("one", a), ("two", b)].map(|(dir, own)| MemberOptions::new(dir, own).peers(peers.clone()));
    /// let (one, two) = tokio::try_join!(one.open(), two.open())?;
    /// one.group().values().put("db/password", "first").await?;
    /// assert!(two.group().values().get("db/password").await?.is_some());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] if an option is wrong, if the data directory has [another secret](Peers::previous_secret), or if
    /// the peers have another group than this member. Or see [`MemberOptions::form_group`].
    pub async fn open(&self) -> Result<Member, Error> {
        self.form(None).await
    }

    /// Like [`MemberOptions::open`], with a label. It joins only a group that has this label, and the recovery key and
    /// locking of these options. It replaces a dead member only with [`Peers::rejoin`], and a new group needs a decision
    /// about its recovery key.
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
        if !peers.only_join && !self.exists() && self.backup.is_none() {
            self.check_recovery_choice()?;
        }
        self.clone().with_peers(peers).form(Some(label.into())).await
    }

    /// [`MemberOptions::restore_group`] with these peers. One peer makes this call. The others join it with
    /// [`MemberOptions::form_group`] and empty data directories, and this one calls that at its later starts.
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
        self.clone().with_peers(peers).restore_group(backup, recovery_key).await
    }

    fn with_peers(mut self, peers: &Peers) -> Self {
        self.peers = Some(peers.clone());
        self
    }

    /// Without a label, it joins a group with any settings.
    async fn form(&self, label: Option<String>) -> Result<Member, Error> {
        let no_peers = || Error::Refused("MemberOptions::open needs MemberOptions::peers".into());
        self.peers.as_ref().ok_or_else(no_peers)?;
        let (joins_any_group, group) = (label.is_none(), self.new_group(label.unwrap_or(LABEL.into()))?);
        let (config, formation) = self.resolve().await?;
        let formation = Formation { joins_any_group, ..formation.expect("it has peers") };
        if let Some((backup, key)) = self.backup.clone().filter(|_| !self.exists()) {
            let search = join_unless_peers_are_empty(
                config.clone(),
                self.new_token()?,
                formation.clone(),
                group.clone(),
            );
            if spawn_cancellable(search).await? {
                return Ok(self.restore(backup, key, config, Some(formation)).await?.0);
            }
            let member = self.run(config, Some(formation), MemberOrigin::Joined).await?;
            return spawn_cancellable(async move { member.wait_until_formed().await.map(|()| member) }).await;
        }
        self.bring_up(config, Origin::Peers(formation.clone(), Some(group)), Some(formation)).await
    }
}
