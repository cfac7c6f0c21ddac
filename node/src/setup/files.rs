//! The files of an installation, with their owners and modes. All are next to the configuration. If setup does
//! not run as root, as in a container, all belong to its own user.

use super::arguments::Setup;
use super::plan::{Group, Mode, Plan, random_pin};
use crate::cli::global::DEFAULT_CONFIG;
use crate::config::Config;
use crate::config::secrets::recovery_key_beside;
pub(super) use crate::config::secrets::{SO_PIN, USER_PIN};
use crate::encoding::authority_pem_with;
use crate::exit::{CommandError, Exit, Result};
use crate::files::text_file::{Access, absolute, replace_file};
use crate::process::passwd;
use crate::recovery_key;
use crate::serve::client_folder;
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, KEY};
use keyraft_core::bounded_read;
use keyraft_core::domain::Fingerprint;
use keyraft_core::limits::CREDENTIALS_FILE_MAX_BYTES;
use keyraft_engine::member::data_dir;
use keyraft_engine::transport::pki;
use keyraft_protocol::Topology;
use rustix::fs::OFlags;
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, symlink};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

pub(super) const MEMBER_USER: &str = "keyraft";
/// The Unix group whose users may use the keys.
pub(super) const APPLICATIONS_GROUP: &str = "keyraft-pkcs11";

pub(super) const JOIN_SECRET: &str = "join-secret";
pub(super) const TOKEN_PIN: &str = "token-pin";
pub(super) const TOKEN_SO_PIN: &str = "token-so-pin";
pub(super) const DOMAIN_SECRET: &str = "domain-secret";
/// The keys of the configuration that options have set, with the values of the last run, and the copies of
/// secrets that follow an option.
const OPTIONS: &str = "setup-options";
const RESTART_DUE: &str = "setup-restart-due";
pub(super) const RECOVERY_PUBLIC_KEY: &str = recovery_key::files::PUBLIC;
pub(super) const CLIENT_FOLDER: &str = "client";
/// The new folders for the clients and operators of a backup.
pub(super) const RESTORED_FOLDERS: &str = "restored";
/// The files that belong to a group, and not to the token.
const OF_GROUP: [&str; 4] = [DOMAIN_SECRET, USER_PIN, SO_PIN, RECOVERY_PUBLIC_KEY];
/// The directory that marks a setup as unfinished, and the file in it with the mode.
const UNFINISHED: &str = "setup-unfinished";
const MODE: &str = "setup-unfinished/mode";
/// The next attempt uses the same secret of the domain, because the record of refused PINs depends on it.
pub(super) const GENERATED_SECRET: &str = "setup-unfinished/domain-secret";

/// How far earlier runs of setup have come.
pub(super) enum Progress {
    /// There is no member.
    Vacant,
    /// The member exists, but the later steps may be missing.
    Created(Mode),
    /// There is a member, and no step is missing.
    Finished,
    /// The configured member has no data, and has to join again.
    Lost,
}

/// The ids of the member's user and of the applications' group.
#[derive(Clone, Copy)]
struct Accounts {
    user: u32,
    group: u32,
    applications: u32,
}

/// The place of a member on this machine. Only one process can have it open.
pub(super) struct Installation {
    pub config: PathBuf,
    /// The data directory of a new member.
    pub data: PathBuf,
    /// True if keyraft.service runs the member.
    pub uses_systemd: bool,
    dir: PathBuf,
    /// None unless this process is root.
    accounts: Option<Accounts>,
    _lock: File,
}

impl Installation {
    /// Creates the directory of the configuration if necessary, and locks it.
    pub fn open(config: &Path, options: &Setup) -> Result<Self> {
        let config = absolute(config)?;
        let dir = config.parent().unwrap_or(Path::new("/")).to_path_buf();
        let accounts = rustix::process::geteuid().is_root().then(accounts).transpose()?;
        if !dir.exists() {
            create_dir(&dir, Access { user: None, group: None, mode: 0o755 })?;
        }
        let lock = File::open(&dir).map_err(|e| file_error("opening", &dir, &e))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                CommandError::new(Exit::TryAgain, "another 'keyraft setup' is running", "wait until it ends")
            }
            TryLockError::Error(error) => file_error("locking", &dir, &error),
        })?;
        // This is the test of sd_booted(3).
        let has_systemd = Path::new("/run/systemd/system").is_dir();
        let uses_systemd =
            has_systemd && accounts.is_some() && !options.serve && config == Path::new(DEFAULT_CONFIG);
        Ok(Self { config, data: absolute(&options.data)?, uses_systemd, dir, accounts, _lock: lock })
    }

    /// A file next to the configuration.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// True if the member runs as [`MEMBER_USER`], and not as the user of this process.
    pub fn has_own_user(&self) -> bool {
        self.accounts.is_some()
    }

    /// What earlier runs have left. An error if there are files that a new member would replace or take over.
    pub fn progress(&self, options: &Setup) -> Result<Progress> {
        let mode = match bounded_read::text(self.path(MODE), CREDENTIALS_FILE_MAX_BYTES) {
            Ok(flag) => [Mode::NewGroup, Mode::Join, Mode::Restore, Mode::Peers, Mode::Rejoin]
                .into_iter()
                .find(|mode| mode.flag() == *flag),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(file_error("reading", &self.path(MODE), &error)),
        };
        if self.config.exists() && has_member(&Config::load(&self.config)?.member.dir)? {
            return Ok(mode.map_or(Progress::Finished, Progress::Created));
        }
        if has_member(&self.data)? {
            let (data, config) = (self.data.display(), self.config.display());
            let what =
                format!("{data} contains a member that {config} does not configure. Nothing was changed");
            let help = "restore its configuration, or move the directory away";
            return Err(CommandError::refused(what, help));
        }
        let has_had_member = self.config.exists() && mode.is_none_or(|mode| mode == Mode::Rejoin);
        let wants_same_group = Mode::requested(options)?.is_none_or(Mode::has_peers);
        let rejoins =
            || Config::load(&self.config).is_ok_and(|config| config.rejoins() && options.peers.is_empty());
        if has_had_member && wants_same_group && (options.rejoin || rejoins()) {
            return Ok(Progress::Lost);
        }
        let names = OF_GROUP.into_iter().chain([
            TOKEN_PIN,
            TOKEN_SO_PIN,
            CLIENT_FOLDER,
            RESTORED_FOLDERS,
            client_folder::CONFIG,
        ]);
        let mut paths = [self.config.clone()].into_iter().chain(names.map(|name| self.path(name)));
        match paths.find(|path| (mode.is_none() || has_had_member) && path.symlink_metadata().is_ok()) {
            Some(path) => Err(CommandError::refused(
                format!("{} exists, but no member's data was found. Nothing was changed", path.display()),
                format!("mount the data directory. For a new member, move {} away", self.dir.display()),
            )),
            None => Ok(Progress::Vacant),
        }
    }

    /// Writes everything that `init` or `join` needs, in the place of what a failed attempt has written.
    pub fn write(&self, plan: &Plan) -> Result<()> {
        let (private, member) = (Access::PRIVATE, self.for_member());
        self.begin(plan.mode())?;
        self.record_options(&plan.options)?;
        plan.join_secret.iter().try_for_each(|secret| self.write_secret(JOIN_SECRET, secret))?;
        for path in OF_GROUP.map(|name| self.path(name)).iter().filter(|path| path.exists()) {
            fs::remove_file(path).map_err(|e| file_error("deleting", path, &e))?;
        }
        match &plan.token_pin {
            Some(pin) => self.write_file(TOKEN_PIN, pin, member)?,
            None => {
                for (name, access) in [(TOKEN_PIN, member), (TOKEN_SO_PIN, private)] {
                    // A failed attempt may have created the token with these PINs.
                    if !self.path(name).exists() {
                        self.write_file(name, &random_pin()?, access)?;
                    }
                }
            }
        }
        if plan.is_secret_generated {
            self.write_file(GENERATED_SECRET, &plan.domain_secret, private)?;
        }
        self.write_file(DOMAIN_SECRET, &plan.domain_secret, member)?;
        if let Some(pin) = &plan.user_pin {
            self.write_file(USER_PIN, pin, self.for_applications())?;
        }
        if let Group::New { so_pin, recovery_key, .. } = &plan.group {
            self.write_file(SO_PIN, so_pin, private)?;
            if let Some(key) = recovery_key {
                self.write_file(RECOVERY_PUBLIC_KEY, &key.public, Access::PUBLIC)?;
            }
        }
        // The member replaces files in it. They get the folder's group, to which the member does not belong.
        let folder = Access { user: member.user, mode: 0o2750, ..self.for_applications() };
        create_dir(&self.path(CLIENT_FOLDER), folder)?;
        self.prepare_data(&self.data)?;
        self.write_config(&plan.config)
    }

    /// Marks the setup as unfinished.
    pub fn begin(&self, mode: Mode) -> Result<()> {
        create_dir(&self.path(UNFINISHED), Access { mode: 0o700, ..Access::PRIVATE })?;
        self.write_file(MODE, mode.flag(), Access::PRIVATE)
    }

    /// Creates the data directory. One with other content keeps its owner, and so does a volume that is mounted for
    /// the group of this process.
    pub fn prepare_data(&self, data: &Path) -> Result<()> {
        let is_foreign = fs::metadata(data).is_ok_and(|dir| dir.uid() != rustix::process::geteuid().as_raw());
        let is_empty = fs::read_dir(data).map_or(true, |mut entries| entries.next().is_none());
        if is_empty && (self.has_own_user() || !is_foreign) {
            create_dir(data, Access { mode: 0o700, ..self.for_member() })?;
        }
        Ok(())
    }

    /// Records whether keyraft.service still runs with earlier files, so that an interrupted setup restarts it later.
    pub fn set_restart_due(&self, is_due: bool) -> Result<()> {
        let path = self.path(RESTART_DUE);
        match is_due {
            true if self.uses_systemd => self.write_file(RESTART_DUE, "", Access::PRIVATE),
            false if path.exists() => fs::remove_file(&path).map_err(|e| file_error("deleting", &path, &e)),
            _ => Ok(()),
        }
    }

    pub fn is_restart_due(&self) -> bool {
        self.path(RESTART_DUE).exists()
    }

    /// Replaces the copy of a secret. The old one may be the only one, so it is kept.
    pub fn write_secret(&self, name: &str, secret: &str) -> Result<()> {
        if let Some(old) = self.read(name).ok().filter(|_| name != JOIN_SECRET) {
            self.write_file(&self.unused_name(&format!("{name}.replaced")), &old, Access::PRIVATE)?;
        }
        self.write_file(
            name,
            secret,
            if name == USER_PIN { self.for_applications() } else { self.for_member() },
        )
    }

    /// The options of the earlier runs. None if they were not recorded.
    pub fn earlier_options(&self) -> Option<toml::Table> {
        self.read(OPTIONS).ok()?.parse().ok()
    }

    /// Records the options, if they differ from the earlier ones.
    pub fn record_options(&self, options: &toml::Table) -> Result<()> {
        if self.earlier_options().as_ref() == Some(options) {
            return Ok(());
        }
        self.write_file(OPTIONS, &options.to_string(), Access::PRIVATE)
    }

    pub fn write_config(&self, text: &str) -> Result<()> {
        let config = Config::parse(&self.config, text)?;
        let may_hold_secret =
            config.member.token.settings.initialize_args.is_some() || !config.token_environment.is_empty();
        let access = match (may_hold_secret, self.for_member().group) {
            (false, _) => Access::PUBLIC,
            (true, None) => Access::PRIVATE,
            (true, group) => Access { user: None, group, mode: 0o640 },
        };
        replace_file(&self.config, text, access)
    }

    /// The private recovery key, if it is beside the member.
    pub fn private_recovery_key(&self) -> Option<PathBuf> {
        Some(recovery_key_beside(&self.config)).filter(|path| path.exists())
    }

    /// Reads a secret that [`Installation::write`] has written.
    pub fn read(&self, name: &str) -> Result<Zeroizing<String>> {
        let path = self.path(name);
        bounded_read::text(&path, CREDENTIALS_FILE_MAX_BYTES).map_err(|e| file_error("reading", &path, &e))
    }

    /// The folder for `client add`, which only this user can enter.
    pub fn staged_client(&self) -> PathBuf {
        self.path(UNFINISHED).join(CLIENT_FOLDER)
    }

    /// The file for what a trial of the token prints.
    pub fn trial_output(&self) -> PathBuf {
        self.path(UNFINISHED).join("trial-output")
    }

    /// Gives the staged client to the applications.
    pub fn install_client(&self, topology: &Topology, kmip: &[Vec<u8>]) -> Result<()> {
        let folder = self.path(CLIENT_FOLDER);
        for name in [KEY, CERTIFICATE] {
            let content = self.read(&format!("{UNFINISHED}/{CLIENT_FOLDER}/{name}"))?;
            replace_file(&folder.join(name), &content, self.for_applications())?;
        }
        let updated = Access { user: self.accounts.map(|ids| ids.user), ..self.for_applications() };
        replace_file(&folder.join(AUTHORITY), &authority_pem_with(topology, kmip), updated)?;
        let config = client_folder::config_text(&folder, topology);
        replace_file(&folder.join(client_folder::CONFIG), &config, updated)?;
        let link = self.path(client_folder::CONFIG);
        if link.is_symlink() {
            return Ok(());
        }
        symlink(Path::new(CLIENT_FOLDER).join(client_folder::CONFIG), &link)
            .map_err(|e| file_error("creating", &link, &e))
    }

    /// Marks the setup as finished.
    pub fn finish(&self) -> Result<()> {
        // The mode goes first, because a setup that continues needs the staged client.
        let removed =
            fs::remove_file(self.path(MODE)).and_then(|()| fs::remove_dir_all(self.path(UNFINISHED)));
        let synced = removed.and_then(|()| File::open(&self.dir)?.sync_all());
        synced.map_err(|e| file_error("deleting", &self.path(UNFINISHED), &e))
    }

    /// The key of the applications' client, if they have one.
    pub fn client_key(&self) -> Option<Fingerprint> {
        self.key_in(CLIENT_FOLDER)
    }

    /// The same for the client that is not installed yet.
    pub fn staged_client_key(&self) -> Option<Fingerprint> {
        self.key_in(&format!("{UNFINISHED}/{CLIENT_FOLDER}"))
    }

    fn key_in(&self, folder: &str) -> Option<Fingerprint> {
        let pem = bounded_read::file(self.path(folder).join(CERTIFICATE), CREDENTIALS_FILE_MAX_BYTES).ok()?;
        pki::fingerprint(&keyraft_core::text::pem_content(&pem, "CERTIFICATE").ok()?).ok()
    }

    /// `stem` with the first number that no file has.
    fn unused_name(&self, stem: &str) -> String {
        let mut names = (1u32..).map(|number| format!("{stem}-{number}"));
        names.find(|name| !self.path(name).exists()).expect("the numbers do not end")
    }

    fn for_member(&self) -> Access {
        Access {
            user: self.accounts.map(|ids| ids.user),
            group: self.accounts.map(|ids| ids.group),
            mode: 0o600,
        }
    }

    fn for_applications(&self) -> Access {
        Access { user: None, group: self.accounts.map(|ids| ids.applications), mode: 0o640 }
    }

    fn write_file(&self, name: &str, text: &str, access: Access) -> Result<()> {
        replace_file(&self.path(name), text, access)
    }
}

pub(super) fn has_member(data: &Path) -> Result<bool> {
    match data_dir::check_vacant(data) {
        Ok(()) => Ok(false),
        Err(keyraft_engine::member::DataDirError::Occupied(_)) => Ok(true),
        Err(error) => Err(CommandError::refused(error, "run this command as root")),
    }
}

/// Creates a directory, and its missing parents so that everyone may enter them. Refuses a link, which the
/// member's user could have placed there to get another directory.
pub(super) fn create_dir(path: &Path, access: Access) -> Result<()> {
    if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
        create_dir(parent, Access { user: None, group: None, mode: 0o755 })?;
    }
    let create = || {
        fs::create_dir_all(path)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let dir = File::from(rustix::fs::open(path, flags, rustix::fs::Mode::empty())?);
        fchown(&dir, access.user, access.group)?;
        dir.set_permissions(Permissions::from_mode(access.mode))
    };
    create().map_err(|e| file_error("creating", path, &e))
}

pub(super) fn file_error(doing: &str, path: &Path, error: &io::Error) -> CommandError {
    let problem = CommandError::io(format_args!("{doing} {}", path.display()), error);
    match error.kind() {
        io::ErrorKind::PermissionDenied => CommandError::refused(problem.message, "run this command as root"),
        _ => problem,
    }
}

/// The accounts that systemd-sysusers has created for the package.
fn accounts() -> Result<Accounts> {
    let read = |file: &str| passwd::read(file).map_err(|e| file_error("reading", Path::new(file), &e));
    let missing = |file: &str, name: &str| {
        let help = "install the package keyraft, or see 'Without packages' in docs/how-to/install-by-hand.md";
        CommandError::new(Exit::Config, format!("{file} does not contain '{name}'"), help)
    };
    let (users, groups) = (read(passwd::USERS)?, read(passwd::GROUPS)?);
    let (user, group) = passwd::entries(&users)
        .find(|entry| entry.name == MEMBER_USER)
        .and_then(|entry| Some((entry.id, entry.group?)))
        .ok_or_else(|| missing(passwd::USERS, MEMBER_USER))?;
    let applications = passwd::entries(&groups)
        .find(|entry| entry.name == APPLICATIONS_GROUP)
        .ok_or_else(|| missing(passwd::GROUPS, APPLICATIONS_GROUP))?;
    Ok(Accounts { user, group, applications: applications.id })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_to_a_directory_is_refused() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let (link, target) = (dir.path().join("link"), dir.path().join("target"));
        let access = |mode| Access { user: None, group: None, mode };
        create_dir(&target, access(0o700)).expect("is created");
        symlink(&target, &link).expect("links");
        create_dir(&link, access(0o755)).expect_err("is refused");
        assert_eq!(fs::metadata(&target).expect("exists").permissions().mode() & 0o777, 0o700);
    }
}
