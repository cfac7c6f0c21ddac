//! The keys of client.toml, as they are read and written.

use crate::operator_folder::{AUTHORITY, CERTIFICATE, KEY};
use keyraft_core::domain::Name;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The content of a client.toml, before its values are checked.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ClientFile {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) group: Vec<GroupTable>,
}

/// The comments of its fields, and of those of [`ClusterTable`], are their text in docs/reference/configuration.md.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GroupTable {
    /// A list of the sockets of members on this machine, as absolute paths. They are asked before `members`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sockets: Vec<PathBuf>,
    /// A list of members that are reached over TLS, each as `"host:port"`. TLS needs `certificate`, `key` and
    /// `authority`. The lists `members` and `sockets` together must have 1 to 32 entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// The PEM file with the application's certificate.
    pub certificate: Option<PathBuf>,
    /// The PEM file with the application's private key. The module refuses a file to which every user has access.
    pub key: Option<PathBuf>,
    /// The PEM file by which the application recognizes the group and its members.
    pub authority: Option<PathBuf>,
    /// The name of the host configuration to follow. The default is the one that the client is bound to. This key
    /// cannot be combined with `sockets`.
    pub host_config: Option<Name>,
    /// The slot's number. By default it is derived from the first member in the section, so set it if a program
    /// refers to the slot by number.
    pub slot: Option<u64>,
    /// The deadline of a call with all its attempts: 100 to 600000 milliseconds, or a duration like "5s". The default
    /// is the deadline of the host configuration, or else 20000.
    #[serde(default, deserialize_with = "keyraft_core::duration::millis")]
    pub timeout_ms: Option<u64>,
    /// How the module chooses the member for a call. `"least-busy"` (the default) compares response times and waiting
    /// calls. `"round-robin"` takes each member in turn. `"fewest-sessions"` takes the member with the fewest open calls of
    /// this application. `"response-time"` gives faster members proportionally more calls. `"source-affinity"` keeps each
    /// process at one member, which is selected by weight. An application that makes changes frequently sends them to the
    /// primary, whatever this key says.
    pub ranking: Option<String>,
    /// Each member's share of the calls, from 0 to 1000, by default 1: `{ "/run/keyraft/a.sock" = 40, "b.example.net:7400" = 20 }`. A
    /// member with weight 0 is used only when no other one of its cluster is healthy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub weights: BTreeMap<String, u32>,
    /// How many bytes of a long MAC or AES-GCM operation the module keeps in memory, so that it can repeat the operation at
    /// another member. An operation with more data, not counting a tag or padding, returns CKR_DEVICE_ERROR when its member
    /// is lost. The default is 1048576, and the maximum 268435456.
    pub replay_bytes_max: Option<usize>,
    /// With `false`, each member also has a slot of its own. The default is `true`.
    pub ha_only: Option<bool>,
    /// With `true`, the module replaces an IV of 12 zero bytes for encryption by CKM_AES_GCM with a fresh one, and
    /// writes it to the application's `pIv`. The default is `false`.
    pub generate_ivs: Option<bool>,
    /// With `true`, a search for all private or all public keys finds only those of type RSA and EC. This helps libp11
    /// 0.4.12, which finds no key at all if the search returns a key of another type. Searches by label, id or type still
    /// find every key. The default is `false`.
    pub list_rsa_and_ec_only: Option<bool>,
    /// Other labels for the group's tokens, for programs that expect the label of an earlier token. With
    /// `{ dns = "OpenDNSSEC" }`, the token `dns` is shown as `OpenDNSSEC`. A label has 1 to 32 bytes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub token_labels: BTreeMap<String, String>,
    /// With `true`, only the members in this file are used, and none that the group or a host configuration
    /// names. The default is `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fixed_members: bool,
    /// The percentage of a cluster's members that must be available, rounded up. With fewer members, the module uses
    /// the next cluster. The default is the threshold of the host configuration, or else 0, with which one member is enough.
    pub failover_threshold: Option<u8>,
    /// `[[group.cluster]]` sections in the order of preference, for example one for each site. They replace the
    /// group's `sockets` and `members`, and must either all have `sockets` or all have `members`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cluster: Vec<ClusterTable>,
}

/// Members that are used together, for example those of one site.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterTable {
    /// The sockets of the cluster's members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sockets: Vec<PathBuf>,
    /// The addresses of the cluster's members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
}

impl ClientFile {
    /// One group of members on this machine.
    pub fn of_sockets(sockets: &[PathBuf]) -> Self {
        let sockets = sockets.iter().map(|path| to_utf8(path)).collect();
        Self { group: vec![GroupTable { sockets, ..GroupTable::default() }] }
    }

    /// One group of members that are reached with the credentials in `folder`.
    pub fn of_folder(folder: &Path, members: &[impl ToString], slot: Option<u64>) -> Self {
        let members = members.iter().map(ToString::to_string).collect();
        let [certificate, key, authority] =
            [CERTIFICATE, KEY, AUTHORITY].map(|name| Some(to_utf8(&folder.join(name))));
        Self {
            group: vec![GroupTable { members, certificate, key, authority, slot, ..GroupTable::default() }],
        }
    }

    /// The text of the file, without the keys that are not set.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("all paths are UTF-8")
    }
}

fn to_utf8(path: &Path) -> PathBuf {
    path.display().to_string().into()
}

/// The configuration with another list of members for its first group. None if it has no such list, or a fixed one.
/// Everything else is kept, also comments and the keys of newer releases.
pub fn with_members(config: &str, addresses: &[&str]) -> Option<String> {
    #[derive(Deserialize)]
    struct File {
        group: Vec<Group>,
    }
    #[derive(Deserialize)]
    struct Group {
        members: Option<toml::Spanned<Vec<String>>>,
        #[serde(default)]
        fixed_members: bool,
    }
    let span = toml::from_str::<File>(config)
        .ok()?
        .group
        .first()
        .filter(|group| !group.fixed_members)?
        .members
        .as_ref()?
        .span();
    Some(format!(
        "{}{}{}",
        config.get(..span.start)?,
        toml::Value::from(addresses.to_vec()),
        config.get(span.end..)?
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_contains_every_member() {
        let text = ClientFile::of_folder(Path::new(""), &["a:1", "b:2"], None).to_toml();
        let files = "certificate = \"certificate.pem\"\nkey = \"key.pem\"\nauthority = \"authority.pem\"\n";
        assert_eq!(text, format!("[[group]]\nmembers = [\"a:1\", \"b:2\"]\n{files}"));
        let text = ClientFile::of_folder(Path::new("/c"), &["a:1"], Some(0)).to_toml();
        assert!(text.ends_with("authority = \"/c/authority.pem\"\nslot = 0\n"), "{text}");
    }

    #[test]
    fn written_sockets_are_read_again() {
        let sockets = ["/run/a", "/run/\"b' \\\u{7f}"].map(PathBuf::from);
        assert_eq!(ClientFile::of_sockets(&sockets[..1]).to_toml(), "[[group]]\nsockets = [\"/run/a\"]\n");
        let read: ClientFile = toml::from_str(&ClientFile::of_sockets(&sockets).to_toml()).expect("is valid");
        assert_eq!(read.group[0].sockets, sockets);
    }

    #[test]
    fn only_the_members_of_the_first_group_are_replaced() {
        let file = |members| {
            format!("# mine\n[[group]]\nmembers = {members} # too\nslot = 7\n[[group]]\nmembers = ['x:1']\n")
        };
        let replaced = with_members(&file("[\n  'a:1',\n]"), &["a:1", "b:2"]);
        assert_eq!(replaced, Some(file(r#"["a:1", "b:2"]"#)));
        assert_eq!(with_members("[[group]]\n[[group.cluster]]\nmembers = ['a:1']\n", &["b:2"]), None);
    }

    #[test]
    fn fixed_list_is_kept() {
        assert_eq!(with_members("[[group]]\nmembers = ['a:1']\nfixed_members = true\n", &["b:2"]), None);
    }
}
