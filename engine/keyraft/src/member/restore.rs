//! Verifies a backup, and creates a group from it.

use super::ensure::Origin;
use super::options::random_secret;
use super::runtime::spawn_blocking;
use super::second_group::refuse_running_peer;
use crate::{BackupSummary, Error, Member, MemberOptions, MemberOrigin, blocking};
use keyraft_engine::formation::Formation;
use keyraft_engine::member::{MemberConfig, RestoreReport};
use std::path::PathBuf;
use zeroize::Zeroizing;

/// Checks that a backup is complete, and that the private recovery key decrypts it. See [`blocking::verify_backup`].
///
/// # Errors
/// Like the blocking function.
pub async fn verify_backup(
    path: impl Into<PathBuf>,
    recovery_key: impl Into<Zeroizing<Vec<u8>>>,
) -> Result<BackupSummary, Error> {
    let (path, key) = (path.into(), recovery_key.into());
    spawn_blocking(move || blocking::verify_backup(path, &key)).await
}

/// What [`MemberOptions::restore_group`] or [`MemberOptions::restore_if_empty`] has restored.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The backup.
    pub summary: BackupSummary,
    /// The keys that the new token does not support, each with the reason. The group keeps them, and they can be used
    /// when a member joins whose token supports them.
    pub unsupported: Vec<String>,
}

impl Restored {
    pub(super) fn new(report: &RestoreReport) -> Self {
        let unsupported = report.unsupported.iter().map(|(object, why)| format!("object {object}: {why}"));
        let kept =
            report.unsupported_kept.iter().map(|object| format!("object {object}: it is deleted and kept"));
        Self { summary: BackupSummary::new(&report.backup), unsupported: unsupported.chain(kept).collect() }
    }
}

impl MemberOptions {
    /// Lets [`MemberOptions::restore_group`] use a backup that [no quorum has confirmed](Error::UnconfirmedBackup). The
    /// group may then lack keys and revocations from before the date of the backup.
    ///
    /// ```
    /// # doc_group::with_member(async |lost| {
    /// # let backup = lost.group().admin().backup_to_file("keys.backup").await?;
    /// # lost.stop().await;
    /// # let options = doc_group::options("new");
    /// let options = options.accept_unconfirmed_backup();
    /// let (_member, restored) = options.restore_group("keys.backup", std::fs::read("recovery.key")?).await?;
    /// assert_eq!(restored.summary, backup.summary);
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn accept_unconfirmed_backup(mut self) -> Self {
        self.accepts_unconfirmed_backup = true;
        self
    }

    /// Lets [`MemberOptions::open`] restore this backup instead of creating a new group. That happens only if **all**
    /// peers run and are empty, so it is safe at every start: a member that exists starts, and an empty one joins the
    /// group of its peers.
    ///
    /// The peer whose address comes first in alphabetical order restores. It reads the file only then, and fails if the
    /// file is missing. If only other peers have this option, all wait. See [`MemberOptions::restore_group`] for what is
    /// restored. The private recovery key opens every backup, so give it to the program only for as long as necessary.
    ///
    /// ```
    /// # doc_group::with_options(async |_| {
    /// # let own = doc_group::address();
    /// let key = keyraft::create_recovery_key().await?;
    /// let peers = keyraft::Peers::new([&own], "a long random secret that all peers share");
    /// let options = keyraft::MemberOptions::new("data", own).peers(peers).recovery_key(key.public);
    /// let member = options.open().await?;
    /// member.group().values().put("db/password", "first").await?;
    /// member.group().admin().backup_to_file("data.backup").await?;
    /// member.stop().await;
    ///
    /// std::fs::remove_dir_all("data")?;
    /// let member = options.restore_if_empty("data.backup", key.private).open().await?;
    /// assert!(member.group().values().get("db/password").await?.is_some());
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn restore_if_empty(
        mut self,
        backup: impl Into<PathBuf>,
        recovery_key: impl Into<Zeroizing<Vec<u8>>>,
    ) -> Self {
        self.backup = Some((backup.into(), recovery_key.into()));
        self
    }

    /// Creates a group from a backup, with this member as its only one, and starts it. This is for a group that is lost:
    /// its old members cannot return, and new ones join by invitation.
    ///
    /// The whole backup is [verified](blocking::verify_backup) before anything is written. Partitions, PINs, clients and
    /// approval rules are restored as they were then. The clients are suspended: repeat later removals and revocations,
    /// and then [resume](crate::Admin::resume_all_clients) them, or give them
    /// [new credentials](crate::Admin::replace_client_key). A locked group may need [`MemberOptions::accept_token`].
    ///
    /// With [`MemberOptions::peers`], this is refused if a peer runs a member, whatever its secret is, and empty peers
    /// can join at once. Unlike [`MemberOptions::restore_if_empty`], it does not wait for silent peers, which may still
    /// have the group. Without peers and a [`MemberOptions::domain`], nobody can join until the member is started with them.
    ///
    /// ```
    /// # doc_group::with_member(async |lost| {
    /// # lost.group().generate(keyraft::KeySpec::ec_p256().label("web")).await?;
    /// # lost.group().admin().backup_to_file("keys.backup").await?;
    /// # lost.stop().await;
    /// # let options = doc_group::options("new");
    /// let (member, restored) = options.restore_group("keys.backup", std::fs::read("recovery.key")?).await?;
    /// assert!(restored.unsupported.is_empty());
    /// member.group().find("web").await?.sign("message").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`verify_backup`], or the data directory contains a member, or the token has other keys. After an
    /// interruption, [start](MemberOptions::start) the member if it [exists](MemberOptions::exists), or else repeat this.
    pub async fn restore_group(
        &self,
        backup: impl Into<PathBuf>,
        recovery_key: impl Into<Zeroizing<Vec<u8>>>,
    ) -> Result<(Member, Restored), Error> {
        let mut options = self.clone();
        if !self.has_domain() && self.peers.is_none() {
            // The domain only admits other members, and `form_group` brings the one of its peers.
            options = options.domain("keyraft", random_secret()?);
        }
        let (config, formation) = options.resolve().await?;
        refuse_running_peer(&config, formation.clone(), None).await?;
        options.restore(backup.into(), recovery_key.into(), config, formation).await
    }

    pub(crate) async fn restore(
        &self,
        path: PathBuf,
        key: Zeroizing<Vec<u8>>,
        config: MemberConfig,
        formation: Option<Formation>,
    ) -> Result<(Member, Restored), Error> {
        let backup = spawn_blocking(move || blocking::open_backup(&path, &key))
            .await?
            .accepting(&self.accepted_tokens)
            .accepting_unconfirmed(self.accepts_unconfirmed_backup)
            .map_err(|error| Error::Refused(error.to_string()))?;
        let member = self.bring_up(config, Origin::Backup(Box::new(backup), None), formation).await?;
        let MemberOrigin::Restored(restored) = member.origin().clone() else {
            return Err(Error::Member("the member was not created from the backup".into()));
        };
        Ok((member, *restored))
    }
}
