//! The configuration file client.toml, which lists the groups that an application uses.

mod file; // its keys, as they are read and written
#[cfg(test)]
mod tests;

pub use file::{ClientFile, with_members};

use crate::balance::{Clusters, Ranking};
use crate::failover::ClientOptions;
use crate::toml_file::{self, Lines};
use crate::topology::{ClientFiles, Overrides, Subscription};
use crate::trust::KnownMembers;
use crate::{Credentials, MemberAddress};
use file::GroupTable;
use keyraft_core::bounded_read;
use keyraft_core::domain::{Fingerprint, HostPort};
use keyraft_core::limits;
use keyraft_core::limits::CREDENTIALS_FILE_MAX_BYTES;
use rustix::process::geteuid;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// The configuration. Without a file, there are no groups.
#[derive(Debug, Default)]
pub struct Config {
    /// One slot per group.
    pub groups: Vec<GroupConfig>,
    /// Additional slots: one for each member of the groups with `ha_only = false`.
    pub members: Vec<MemberConfig>,
    /// The path of the file, if there is one.
    pub path: Option<PathBuf>,
}

/// The slot of a single member.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// Its socket or address, for messages.
    pub address: String,
    /// The slot id of its group.
    pub group_slot: u64,
    /// The group with this member only. `slot` is the number of the member's slot.
    pub group: GroupConfig,
}

/// One group.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The Unix sockets of its members on this machine.
    pub sockets: Vec<PathBuf>,
    /// Members that are reached with a certificate. They are asked after the local ones.
    pub remote: Option<Remote>,
    /// The slot id.
    pub slot: u64,
    /// The total timeout of a call.
    pub timeout: Duration,
    /// How its members are ranked.
    pub ranking: Ranking,
    /// The clusters of its members, in the order of [`GroupConfig::addresses`].
    pub clusters: Clusters,
    /// The weights of members by socket or `host:port`. The default is 1.
    pub weights: BTreeMap<String, u32>,
    /// The maximum data in a call that is sent again after a member was lost, bytes.
    pub replay_bytes_max: usize,
    /// True if its members have no slots of their own.
    pub ha_only: bool,
    /// True if a zeroed IV of AES-GCM asks the module for a fresh one.
    pub generate_ivs: bool,
    /// True if a search by class alone leaves out the keys of other types.
    pub list_rsa_and_ec_only: bool,
    /// The labels that programs see in place of those of the tokens.
    pub token_labels: Arc<BTreeMap<String, String>>,
}

impl GroupConfig {
    /// Its members, the local ones first.
    pub fn addresses(&self) -> impl Iterator<Item = MemberAddress> {
        let remote = self.remote.iter().flat_map(|Remote { members, credentials, .. }| {
            members.iter().map(|address| MemberAddress::HostPort(address.clone(), credentials.clone()))
        });
        self.sockets.iter().cloned().map(MemberAddress::Socket).chain(remote)
    }

    /// How a client uses these members.
    pub fn client_options(&self) -> ClientOptions {
        ClientOptions {
            timeout: self.timeout,
            ranking: self.ranking,
            weights: self.weights(),
            clusters: self.clusters.clone(),
            replay_bytes_max: self.replay_bytes_max,
            subscription: self.remote.as_ref().and_then(|remote| remote.subscription.clone()),
        }
    }

    /// The group reduced to each of its members, with the member's socket or address.
    fn split_by_member(&self) -> impl Iterator<Item = (String, Self)> {
        let sockets = self.sockets.iter().map(|socket| {
            let single = Self {
                sockets: vec![socket.clone()],
                remote: None,
                clusters: Clusters::single(1),
                ..self.clone()
            };
            (socket.display().to_string(), single)
        });
        let remote =
            self.remote.iter().flat_map(|remote| remote.members.iter().map(move |address| (address, remote)));
        let remote = remote.map(|(address, remote)| {
            let remote = Remote { members: vec![address.clone()], subscription: None, ..remote.clone() };
            let clusters = Clusters::single(1);
            (address.clone(), Self { sockets: Vec::new(), remote: Some(remote), clusters, ..self.clone() })
        });
        sockets.chain(remote)
    }

    /// The name of each member in the file, in order.
    fn member_names(&self) -> impl Iterator<Item = String> {
        self.addresses().map(|address| address.to_string())
    }

    /// The weight of each member, in the same order.
    pub fn weights(&self) -> Vec<u32> {
        self.member_names().map(|name| self.weights.get(&name).copied().unwrap_or(1)).collect()
    }
}

/// Members on other machines.
#[derive(Clone, Debug)]
pub struct Remote {
    /// Their addresses, `host:port`.
    pub members: Vec<String>,
    /// The certificate and key of the application.
    pub credentials: Credentials,
    /// Follows the group's members, and the host configuration unless the group also has sockets. None for a
    /// member's own slot.
    pub subscription: Option<Subscription>,
}

/// Groups in a file.
const GROUPS_MAX: usize = 32;
/// Members of a group.
const MEMBERS_MAX: usize = limits::MEMBERS_MAX;
/// The difference between the automatic slot ids of two groups: one for the group, and one for each of its
/// members.
const SLOTS_PER_GROUP: u64 = 64;
/// Minimum and maximum of timeout_ms.
const TIMEOUT_MS: std::ops::RangeInclusive<u64> = 100..=600_000;

/// Reads a file. An error contains the file, the key, and what to do.
pub fn load(path: &Path) -> Result<Config, String> {
    let file_error = |what: &dyn std::fmt::Display| format!("{}: {what}", path.display());
    let text = read_text(path).map_err(|e| unreadable(path, &e))?;
    // A file name without a directory refers to the current directory.
    let mut config = parse(&text, path.parent().unwrap_or(Path::new(""))).map_err(|e| file_error(&e))?;
    for remote in config.groups.iter_mut().filter_map(|group| group.remote.as_mut()) {
        if let (Some(subscription), Ok(path)) = (&mut remote.subscription, std::path::absolute(path)) {
            let certificate = remote.credentials.certificate().first().to_vec();
            subscription.files = Some(Arc::new(GroupFiles { path, certificate }));
        }
    }
    Ok(Config { path: Some(path.to_path_buf()), ..config })
}

/// A group in a file, which is recognized by the application's certificate.
#[derive(Debug)]
struct GroupFiles {
    path: PathBuf,
    certificate: Vec<u8>,
}

impl ClientFiles for GroupFiles {
    fn read_members(&self) -> Option<(Vec<String>, Arc<KnownMembers>)> {
        let mut remotes = load(&self.path).ok()?.groups.into_iter().filter_map(|group| group.remote);
        let remote =
            remotes.find(|remote| remote.credentials.certificate().first()[..] == self.certificate[..])?;
        Some((remote.members, remote.credentials.trust().known()))
    }
}

/// Advice for a user without permission to read a file.
pub fn permission_advice(path: &Path) -> String {
    format!(
        "{}: user {} may not read it: add that user to the group keyraft-pkcs11, give another group \
         access (chgrp GROUP, chmod 640), or name another client.toml in KEYRAFT_CONFIG",
        path.display(),
        geteuid().as_raw()
    )
}

/// The text of a client.toml.
///
/// # Errors
/// Those of [`toml_file::read`].
pub fn read_text(path: &Path) -> std::io::Result<String> {
    toml_file::read(std::fs::File::open(path)?, limits::CONFIG_FILE_MAX_BYTES)
}

/// Reads a file, which may contain a private key.
fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, String> {
    bounded_read::file(path, CREDENTIALS_FILE_MAX_BYTES).map_err(|e| unreadable(path, &e))
}

fn unreadable(path: &Path, error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => permission_advice(path),
        _ => format!("{}: {error}", path.display()),
    }
}

/// Checks the text of a file in `dir`, and reads the credentials that it names.
pub fn parse(text: &str, dir: &Path) -> Result<Config, String> {
    let file: ClientFile = toml_file::parse(text).map_err(|e| e.to_string())?;
    if file.group.is_empty() || file.group.len() > GROUPS_MAX {
        return Err(format!(
            "group: name 1 to {GROUPS_MAX} groups, each as a [[group]] with its sockets or members"
        ));
    }
    let mut groups: Vec<GroupConfig> = Vec::new();
    let configured_slots: Vec<u64> = file.group.iter().filter_map(|table| table.slot).collect();
    for (index, table) in file.group.into_iter().enumerate() {
        let group = group_config(table, dir, &groups, &configured_slots).map_err(|(key, why)| {
            format!("line {}: {why}", Lines::of(text).find(["group", &index.to_string(), key]))
        })?;
        groups.push(group);
    }
    let members = member_slots(&groups)?;
    Ok(Config { groups, members, path: None })
}

/// The key of a group's table that is wrong, and the message.
type Invalid = (&'static str, String);

/// `groups` are those before this one.
fn group_config(
    mut table: GroupTable,
    dir: &Path,
    groups: &[GroupConfig],
    configured_slots: &[u64],
) -> Result<GroupConfig, Invalid> {
    let clusters = clusters(&mut table)?;
    let count = table.sockets.len() + table.members.len();
    if count == 0 || count > MEMBERS_MAX {
        return Err((
            "sockets",
            format!(
                "group.sockets, group.members: name 1 to {MEMBERS_MAX} members, by their sockets on this \
                 machine or as host:port"
            ),
        ));
    }
    if let Some(relative) = table.sockets.iter().find(|path| !path.is_absolute()) {
        return Err(("sockets", format!("group.sockets: {} is not an absolute path", relative.display())));
    }
    let timeout_ms = table.timeout_ms.unwrap_or(20_000);
    if !TIMEOUT_MS.contains(&timeout_ms) {
        let (min, max) = TIMEOUT_MS.into_inner();
        return Err(("timeout_ms", format!("group.timeout_ms: {timeout_ms} is not within {min} to {max}")));
    }
    let is_taken = |slot| groups.iter().any(|group| group.slot == slot);
    let slot = match table.slot {
        Some(slot) if is_taken(slot) => {
            return Err((
                "slot",
                format!("group.slot: {slot} is used twice: give one of the groups another number"),
            ));
        }
        Some(slot) => slot,
        // Several groups may start with the same member.
        None => (default_slot_id(&table)..)
            .step_by(SLOTS_PER_GROUP as usize)
            .find(|slot| !is_taken(*slot) && !configured_slots.contains(slot))
            .ok_or_else(|| ("slot", "group.slot: no numbers are left".to_string()))?,
    };
    let remote = remote(&table, &clusters, dir)?;
    let timeout = Duration::from_millis(timeout_ms);
    let ranking = ranking(table.ranking.as_deref())?;
    let replay_bytes_max = replay_bytes_max(table.replay_bytes_max)?;
    let ha_only = table.ha_only.unwrap_or(true);
    let (sockets, weights) = (table.sockets, table.weights);
    let group = GroupConfig {
        sockets,
        remote,
        slot,
        timeout,
        ranking,
        clusters,
        weights,
        replay_bytes_max,
        ha_only,
        generate_ivs: table.generate_ivs.unwrap_or(false),
        list_rsa_and_ec_only: table.list_rsa_and_ec_only.unwrap_or(false),
        token_labels: token_labels(table.token_labels)?,
    };
    check_weights(&group)?;
    Ok(group)
}

fn token_labels(labels: BTreeMap<String, String>) -> Result<Arc<BTreeMap<String, String>>, Invalid> {
    let (mut seen, max) = (BTreeSet::new(), limits::PARTITION_NAME_MAX_BYTES);
    // PKCS#11 pads labels with blanks.
    for label in labels.values().map(|label| label.trim_end_matches(' ')) {
        if !(1..=max).contains(&label.len()) || !seen.insert(label) {
            return Err((
                "token_labels",
                format!("group.token_labels: {label:?} must have 1 to {max} bytes, and be used only once"),
            ));
        }
    }
    Ok(Arc::new(labels))
}

/// The default slot id of a group. It is derived from the first member in the file, so that it does not
/// change when groups are added or removed. It fits in a C int, because some programs store it in one, and
/// leaves space for the slots of the members.
fn default_slot_id(table: &GroupTable) -> u64 {
    let socket = table.sockets.first().map(|path| path.as_os_str().as_encoded_bytes());
    let first = socket.or(table.members.first().map(String::as_bytes)).unwrap_or_default();
    let digest = Fingerprint::of(first).0;
    let number = u64::from_be_bytes([0, 0, 0, 0, 0, digest[0], digest[1], digest[2]]);
    number * SLOTS_PER_GROUP
}

/// The slots of single members. Their ids follow that of the group, in the order of the file.
fn member_slots(groups: &[GroupConfig]) -> Result<Vec<MemberConfig>, String> {
    let mut members: Vec<MemberConfig> = Vec::new();
    for group in groups.iter().filter(|group| !group.ha_only) {
        let mut slot = group.slot;
        for (address, member) in group.split_by_member() {
            // Configured slot ids may be close to each other.
            let is_taken = |slot| {
                groups.iter().any(|group| group.slot == slot)
                    || members.iter().any(|member| member.group.slot == slot)
            };
            while is_taken(slot) {
                slot = slot
                    .checked_add(1)
                    .ok_or("group.slot: no numbers are left for the members' own slots")?;
            }
            members.push(MemberConfig {
                address,
                group_slot: group.slot,
                group: GroupConfig { slot, ..member },
            });
        }
    }
    Ok(members)
}

/// The clusters of a group, whose members are added to those of the table.
fn clusters(table: &mut GroupTable) -> Result<Clusters, Invalid> {
    let failover_threshold = table.failover_threshold.unwrap_or(0);
    if failover_threshold > 100 {
        return Err((
            "failover_threshold",
            format!("group.failover_threshold: {failover_threshold} is not a percentage from 0 to 100"),
        ));
    }
    if table.cluster.is_empty() {
        // With a certificate, the clusters may come from a host configuration.
        if table.failover_threshold.is_some() && !table.sockets.is_empty() {
            return Err((
                "failover_threshold",
                "group.failover_threshold requires clusters: name the members of each as a \
                        [[group.cluster]]"
                    .into(),
            ));
        }
        let (local, all) = (table.sockets.len(), table.sockets.len() + table.members.len());
        // Members on other machines know the application by another name, for which it is not logged in.
        return Ok(Clusters::with_preferred(if local == 0 { all } else { local }, all));
    }
    if !(table.sockets.is_empty() && table.members.is_empty()) {
        return Err((
            "cluster",
            "group.cluster: a group has either clusters, or sockets and members of its own".into(),
        ));
    }
    let mut of_members = Vec::new();
    for (number, cluster) in table.cluster.iter().enumerate() {
        if cluster.sockets.is_empty() && cluster.members.is_empty() {
            return Err((
                "cluster",
                format!("group.cluster: cluster {} has no sockets and no members", number + 1),
            ));
        }
        of_members.resize(of_members.len() + cluster.sockets.len() + cluster.members.len(), number);
        table.sockets.extend_from_slice(&cluster.sockets);
        table.members.extend_from_slice(&cluster.members);
    }
    let names = table.sockets.iter().map(|path| path.as_os_str().as_encoded_bytes());
    let names: BTreeSet<_> = names.chain(table.members.iter().map(String::as_bytes)).collect();
    if names.len() < of_members.len() {
        return Err(("cluster", "group.cluster: a member belongs to two clusters, or is named twice".into()));
    }
    // Members know an application by its user id on a socket, and by its certificate otherwise. A login is valid for one
    // of these names.
    if !(table.sockets.is_empty() || table.members.is_empty()) {
        return Err((
            "cluster",
            "group.cluster: name either the sockets or the members of all clusters, not both".into(),
        ));
    }
    Ok(Clusters::new(of_members, failover_threshold))
}

fn ranking(name: Option<&str>) -> Result<Ranking, Invalid> {
    let Some(name) = name else { return Ok(Ranking::default()) };
    let known = Ranking::NAMES.into_iter().find(|(known, _)| *known == name);
    known.map(|(_, ranking)| ranking).ok_or_else(|| {
        let names = Ranking::NAMES.map(|(known, _)| known).join(", ");
        ("ranking", format!("group.ranking: '{name}' is none of {names}"))
    })
}

fn replay_bytes_max(bytes: Option<usize>) -> Result<usize, Invalid> {
    let max = limits::REPLAY_MAX_BYTES;
    match bytes.unwrap_or(limits::OPERATION_DATA_MAX_BYTES) {
        bytes if bytes <= max => Ok(bytes),
        bytes => {
            Err(("replay_bytes_max", format!("group.replay_bytes_max: {bytes} is not within 0 to {max}")))
        }
    }
}

fn check_weights(group: &GroupConfig) -> Result<(), Invalid> {
    let names: Vec<String> = group.member_names().collect();
    for (name, weight) in &group.weights {
        if !names.contains(name) {
            return Err((
                "weights",
                format!("group.weights: '{name}' is none of the group's sockets and members"),
            ));
        }
        if *weight > limits::WEIGHT_MAX {
            let max = limits::WEIGHT_MAX;
            return Err(("weights", format!("group.weights: {weight} of '{name}' is not within 0 to {max}")));
        }
    }
    if group.weights().iter().all(|weight| *weight == 0) {
        return Err(("weights", "group.weights: give at least one member a weight above 0".into()));
    }
    Ok(())
}

fn remote(table: &GroupTable, clusters: &Clusters, dir: &Path) -> Result<Option<Remote>, Invalid> {
    if table.host_config.is_some() && !table.sockets.is_empty() {
        return Err((
            "host_config",
            "group.host_config cannot be used with sockets, which belong to one machine: create a \
                    certificate with 'keyraft client add'"
                .into(),
        ));
    }
    if let Some(invalid) = table.members.iter().find(|address| HostPort::parse(address).is_none()) {
        return Err((
            "members",
            format!("group.members: '{invalid}' is not an address of the form host:port"),
        ));
    }
    if table.members.is_empty() {
        return match (&table.certificate, &table.key, &table.authority) {
            (None, None, None) => Ok(None),
            _ => {
                Err(("members", "group.members is missing: certificate, key and authority require it".into()))
            }
        };
    }
    let file = |key: &'static str, path: &Option<PathBuf>| {
        let missing = || {
            (key, format!("group.{key}: members need it; 'keyraft client add' creates all that is needed"))
        };
        path.as_ref().map(|path| dir.join(path)).ok_or_else(missing)
    };
    let key_error = |key: &'static str, why: String| (key, format!("group.{key}: {why}"));
    let key = file("key", &table.key)?;
    check_private(&key).map_err(|e| key_error("key", e))?;
    let key = read(&key).map_err(|e| key_error("key", e))?;
    let certificate =
        read(&file("certificate", &table.certificate)?).map_err(|e| key_error("certificate", e))?;
    let authority = read(&file("authority", &table.authority)?).map_err(|e| key_error("authority", e))?;
    let credentials =
        Credentials::from_pem(&certificate, &key, &authority).map_err(|e| key_error("certificate", e))?;
    let overrides = Overrides {
        timeout: table.timeout_ms.map(Duration::from_millis),
        ranking: table.ranking.as_deref().map(|name| ranking(Some(name))).transpose()?,
        failover_threshold: table.failover_threshold,
        weights: table.weights.clone(),
        clusters: (table.fixed_members || !table.cluster.is_empty()).then(|| clusters.of_members().to_vec()),
    };
    let subscription = credentials.subscription(table.members.clone(), table.host_config.clone());
    let subscription = Some(Subscription { overrides, ..subscription });
    Ok(Some(Remote { members: table.members.clone(), credentials, subscription }))
}

/// Anybody who can read the key can act as this application.
fn check_private(path: &Path) -> Result<(), String> {
    let file_error = |what: &dyn std::fmt::Display| format!("{}: {what}", path.display());
    let mode = std::fs::metadata(path).map_err(|e| file_error(&e))?.permissions().mode();
    if mode & 0o007 == 0 {
        return Ok(());
    }
    Err(file_error(&format!("every user may use it (mode {:o}): chmod o-rwx it", mode & 0o777)))
}
