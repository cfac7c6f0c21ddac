//! What depends on some of the members: keys and mechanisms, host configurations, connected applications, and the
//! places that former members have left vacant. Pure.

use super::members::{Cause, Finding, list, named, names};
use keyraft_client::domain::{HostConfig, MemberId, Name, Place, Places, Server, VirtualAddress};
use keyraft_client::escape::line as printable;
use keyraft_client::fields;
use keyraft_client::limits::DEPENDENCY_EXAMPLES_MAX;
use keyraft_client::protocol::{
    Dependence, Dependencies, Dependency, DependencyKind as Kind, DependentApplication, GroupStatus,
    MemberStatus,
};
use serde::Serialize;
use std::collections::BTreeSet;

fields! {
    /// The keys and mechanisms that only some members have. `serves` includes standby members, which execute what no
    /// active one can.
    pub struct DependencyView(all: &Dependencies, serves: impl Fn(MemberId) -> bool) {
        dependencies: Vec<DependencyRow> =
            all.rows.iter().map(|row| DependencyRow::new(row, those_of(&row.members, &serves))).collect(),
        importing_members: Vec<String> = names(&all.importing),
        /// The serving members of which it is not known which keys they lack.
        #[serde(skip)]
        silent: Vec<MemberId> = those_of(&all.silent, &serves),
    }
    pub struct DependencyRow(row: &Dependency, serving: Vec<MemberId>) {
        kind: Kind = row.kind,
        count: usize = row.count,
        names: Vec<String> = row.names.clone(),
        members: Vec<String> = names(&row.members),
        members_to_spare: Option<usize> = serving.len().checked_sub(1),
        #[serde(skip)]
        holders: Vec<MemberId> = row.members.clone(),
        #[serde(skip)]
        serving: Vec<MemberId> = serving,
    }
}

fn those_of(members: &[MemberId], serves: &impl Fn(MemberId) -> bool) -> Vec<MemberId> {
    members.iter().copied().filter(|member| serves(*member)).collect()
}

impl DependencyView {
    /// What the group would lose with a member, one sentence each.
    pub fn lost_with(&self, member: MemberId) -> Vec<String> {
        let sentence = |row: &DependencyRow| {
            let (what, names) = (counted_noun(row), examples(row.names.iter(), row.count));
            let verb = if row.kind == Kind::Creation { "wrap" } else { "use" };
            let rotation = if matches!(row.kind, Kind::Mechanisms | Kind::OwnKeys) {
                ""
            } else {
                ". Without it, no rotation of the SMK can finish"
            };
            format!("{member} is the last member that can {verb} {what}: {names}{rotation}")
        };
        self.counted().filter(|row| row.holders == [member]).map(sentence).collect()
    }

    /// What cannot be used or created while a member is stopped, one sentence each.
    pub fn only_served_by(&self, member: MemberId) -> Vec<String> {
        let sentence = |row: &DependencyRow| {
            let verb = if row.kind == Kind::Creation { "create" } else { "use" };
            format!(
                "no other member can {verb} {} now: {}",
                counted_noun(row),
                examples(row.names.iter(), row.count)
            )
        };
        let rows = self.counted().filter(|row| row.serving == [member]);
        rows.map(sentence).chain(self.uncertainty()).collect()
    }

    /// The keys that no member holds, and those that hold up a rotation.
    pub fn problems(&self, is_rotating: bool) -> Vec<Finding> {
        let problem = |row: &DependencyRow| {
            let (verb, cause) = match row.kind {
                Kind::Keys => ("use", Cause::LostKeys),
                Kind::Creation if is_rotating => ("wrap", Cause::StalledRotation),
                _ => return None,
            };
            let (what, names) = (counted_noun(row), examples(row.names.iter(), row.count));
            let rotation = if is_rotating { "the rotation cannot finish, because " } else { "" };
            let text = format!(
                "{rotation}no member can {verb} {what}: {names}. Add a member that can, or delete and purge such keys"
            );
            Some(cause.finding(None, text))
        };
        self.dependencies.iter().filter(|row| row.holders.is_empty()).filter_map(problem).collect()
    }

    /// Names the members that count as holders of keys only because they are silent.
    pub fn uncertainty(&self) -> Option<String> {
        (!self.silent.is_empty()).then(|| {
            format!(
                "{} did not report in time, and may lack keys: see 'keyraft coverage'",
                list(&self.silent)
            )
        })
    }

    pub fn notes(&self) -> Vec<String> {
        let (unused, needed): (Vec<_>, Vec<_>) =
            self.dependencies.iter().partition(|row| row.kind == Kind::Unused);
        let mut notes: Vec<_> = needed.into_iter().map(note).collect();
        let unused: BTreeSet<_> = unused.into_iter().flat_map(|row| &row.names).collect();
        if !unused.is_empty() {
            let names = examples(unused.iter().copied(), unused.len());
            notes.push(format!("not on every member, and not needed by any existing key: {names}"));
        }
        notes.extend(self.importing_members.iter().map(|member| {
            format!("{member} is an importing member: it uses key types that another member must create and rewrap")
        }));
        notes.extend(self.uncertainty());
        notes
    }

    /// What is lost now, or else what the loss of one member would take away.
    pub fn effect(&self) -> Option<String> {
        let Some(row) = self.counted().min_by_key(|row| (row.serving.len(), row.kind)) else {
            return self.uncertainty();
        };
        let (what, verb) = (counted_noun(row), if row.kind == Kind::Creation { "created" } else { "used" });
        match row.serving[..] {
            [] => Some(format!("{what} cannot be {verb} now")),
            [member] => Some(format!("if {member} fails, {what} cannot be {verb}")),
            _ => self.uncertainty(),
        }
    }

    /// How many more members may fail before something of these kinds is lost. None if nothing limits that.
    pub fn members_to_spare(&self, kinds: &[Kind]) -> Option<usize> {
        let rows = self.counted().filter(|row| kinds.contains(&row.kind));
        let unknown = (kinds.contains(&Kind::Keys) && !self.silent.is_empty()).then_some(0);
        rows.map(|row| row.members_to_spare.unwrap_or(0)).chain(unknown).min()
    }

    /// The keys of a type that no member can create are still usable.
    fn counted(&self) -> impl Iterator<Item = &DependencyRow> {
        self.dependencies
            .iter()
            .filter(|row| row.kind == Kind::Keys || row.kind != Kind::Unused && !row.members.is_empty())
    }
}

fn note(row: &DependencyRow) -> String {
    let (what, names) = (counted_noun(row), examples(row.names.iter(), row.count));
    let verb = if row.kind == Kind::Creation { "create" } else { "use" };
    let spare = match row.serving.len() {
        _ if row.members.is_empty() => return format!("no member can {verb} {what}: {names}"),
        0 => "none serves now".into(),
        1 => "none may fail".into(),
        more => format!("{} may fail", more - 1),
    };
    format!("only {} can {verb} {what} ({spare}): {names}", list(&row.holders))
}

fn counted_noun(row: &DependencyRow) -> String {
    let noun = match row.kind {
        Kind::Keys => "key",
        Kind::OwnKeys => "member-only key",
        Kind::Mechanisms | Kind::Unused => "mechanism",
        Kind::Creation => "key type",
    };
    format!("{} {noun}{}", row.count, if row.count == 1 { "" } else { "s" })
}

fn examples<'a>(names: impl Iterator<Item = &'a String>, count: usize) -> String {
    let shown: Vec<_> = names.take(DEPENDENCY_EXAMPLES_MAX).map(|name| printable(name)).collect();
    match count.saturating_sub(shown.len()) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fields! {
    /// A host configuration whose applications fail with one member.
    pub struct SingleMember(host_config: &Name, member: &MemberStatus, cluster: Option<&Name>) {
        host_config: Name = host_config.clone(),
        member: String = member.member.to_string(),
        #[serde(skip)]
        display_name: String = named(member.member, &member.name),
        /// Its last cluster with a server. Plain servers are unused while there is one.
        #[serde(skip)]
        cluster: Option<Name> = cluster.cloned(),
    }
}

impl SingleMember {
    /// All such host configurations.
    pub fn find(status: &GroupStatus, addresses: &[VirtualAddress], places: &Places) -> Vec<Self> {
        let examine = |(host_config, config): (&Name, &HostConfig)| {
            let exists = |server: &&Server| match server {
                Server::Member(id) => status.members.iter().any(|row| row.member == *id),
                Server::Address { .. } => true,
            };
            let cluster = config.clusters.iter().rfind(|cluster| cluster.servers.iter().any(|s| exists(&s)));
            let used: Vec<&Server> = match cluster {
                Some(_) => config.cluster_servers().filter(exists).collect(),
                None => config.servers.iter().filter(exists).collect(),
            };
            let mut members = BTreeSet::new();
            for server in used {
                members.extend(members_behind(server, status, addresses)?);
            }
            let member = status.members.iter().find(|row| members.iter().eq([&row.member]))?;
            Some(Self::new(host_config, member, cluster.map(|cluster| &cluster.name)))
        };
        places.host_configs.iter().filter_map(examine).collect()
    }

    /// The problem and its remedy.
    pub fn warning(&self) -> String {
        let Self { host_config, display_name, cluster, .. } = self;
        let cluster = cluster.as_ref().map(|cluster| format!(" --cluster {cluster}")).unwrap_or_default();
        format!(
            "the host configuration '{host_config}' depends on one member: if {display_name} fails, its applications \
             cannot use keys. Add another with 'keyraft host-config add-server {host_config}{cluster} MEMBER'"
        )
    }

    /// The end of the first line of `status`.
    pub fn effect(&self) -> String {
        let (member, host_config) = (&self.member, &self.host_config);
        format!("if {member} fails, the applications of host configuration '{host_config}' cannot use keys")
    }
}

/// The members that can answer as this server. None for an unknown address, which may be a load balancer.
fn members_behind(
    server: &Server,
    status: &GroupStatus,
    addresses: &[VirtualAddress],
) -> Option<Vec<MemberId>> {
    let (host, ports) = match server {
        Server::Member(member) => return Some(vec![*member]),
        Server::Address { host, ports } => (host, ports),
    };
    let ip = host.trim_matches(['[', ']']).parse();
    if let Some(address) = addresses.iter().find(|address| ip == Ok(address.ip)) {
        let members = status.members.iter().map(|row| row.member);
        return Some(members.filter(|member| address.rank(*member).is_some()).collect());
    }
    let own = format!("{host}:{}", ports.az);
    status.members.iter().find(|row| row.address.eq_ignore_ascii_case(&own)).map(|row| vec![row.member])
}

fields! {
    /// A connected application that could use no other member.
    pub struct Dependent(application: &DependentApplication) {
        client: String = client_name(application).to_string(),
        member: String = application.member.to_string(),
        reason: &'static str = match application.why {
            Dependence::OneSocket => "one-socket",
            Dependence::FixedList => "fixed-list",
            Dependence::OlderRelease => "older-release",
            Dependence::OneHttpPort => "one-http-port",
        },
        sentence: String = dependence_warning(application),
        /// False for an older module at a member of the previous release, whose single address may be a load balancer's.
        #[serde(skip)]
        is_certain: bool = application.why != Dependence::OlderRelease,
    }
}

impl Dependent {
    /// The end of the first line of `status`.
    pub fn effect(&self) -> Option<String> {
        let (member, client) = (&self.member, printable(&self.client));
        self.is_certain.then(|| format!("if {member} fails, the application {client} cannot use keys"))
    }
}

fn client_name(application: &DependentApplication) -> &str {
    application.client.application_name().unwrap_or(&application.client.0)
}

/// The problem and its remedy.
fn dependence_warning(application: &DependentApplication) -> String {
    let why = match application.why {
        Dependence::OneSocket => {
            ", because it knows only its socket: add the other sockets to its client.toml, or give it a folder from \
             'keyraft client add'"
        }
        Dependence::FixedList => {
            ", because its list has no other one: add members to its client.toml, or remove fixed_members. Without \
             that setting, its next call updates the list"
        }
        Dependence::OneHttpPort => {
            ", because no other member that is in sync has an HTTP port: set member.http on the other members"
        }
        Dependence::OlderRelease => {
            ", unless its only address is a load balancer or a virtual address: upgrade its module, or add members to \
             its client.toml"
        }
    };
    format!(
        "the application {} fails if {} does{why}",
        printable(client_name(application)),
        application.member
    )
}

fields! {
    /// A former member with some of its places.
    pub struct Vacancy(member: MemberId, name: &str, places: &[Place]) {
        member: String = member.to_string(),
        name: String = name.into(),
        places: Vec<PlaceFields> = places.iter().map(PlaceFields::new).collect(),
        #[serde(skip)]
        sentence: String = format!("vacant for a member named '{}': {}", printable(name), Place::list(places)),
    }
}

impl Vacancy {
    /// The former members that have a place of interest.
    pub fn find(all: &Places, is_shown: impl Fn(&Place) -> bool) -> Vec<Self> {
        let vacancy = |(member, name): &(MemberId, String)| {
            let places = Vec::from_iter(all.of(*member).into_iter().filter(&is_shown));
            (!places.is_empty()).then(|| Self::new(*member, name, &places))
        };
        all.former.iter().filter_map(vacancy).collect()
    }

    /// The line in `status`.
    pub fn note(&self) -> String {
        format!("{}. If none will join, run 'keyraft member forget {}'", self.sentence, self.member)
    }
}

#[derive(Serialize)]
#[serde(untagged)]
pub enum PlaceFields {
    Server { host_config: Name, cluster: Option<Name>, position: usize },
    Order { address: String, position: usize },
    Weight { weight: u32 },
}

impl PlaceFields {
    fn new(place: &Place) -> Self {
        match place.clone() {
            Place::Server { host_config, cluster, position } => {
                Self::Server { host_config, cluster, position }
            }
            Place::Order { ip, position } => Self::Order { address: ip.to_string(), position },
            Place::Weight(weight) => Self::Weight { weight },
        }
    }
}
