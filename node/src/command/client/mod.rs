//! `client`: applications with a certificate, and the users of sockets.
//!
//! The group knows an application by its TLS key, which never leaves the folder that the command writes. `client add` and
//! `client renew` send one request, the enrollment, which lists the public key and returns its certificate. So a client is
//! added with its partition, role and login, or not at all.
//!
//! The command can fail after the group has listed the key, or has to be repeated after an approval. So the key is written
//! first, under a name that marks it as pending, and gets its own name when the folder is complete. The same command finds
//! it there and asks for the same key again, which the group answers like the first time.

pub(crate) mod enrollment; // `client add` and `client renew`
pub(crate) mod files; // the requests, certificates and keys of clients
mod grants; // the roles and the quotas of clients
pub(crate) mod group_facts; // what a new folder says about the group
pub(crate) mod http_logins; // access tokens and JWT bindings
mod scope; // `--allow`

use super::own_lists::{why_unconfirmed, with_unconfirmed};
use super::prelude::*;
use crate::encoding::authority_pem_with;
use crate::serve::client_folder::{committed_topology, local_topology};
use enrollment::{CertificateOptions, ClientAdd, Folder, add_or_replace, certificates_pem};
use grants::{QuotaCommand, list_all, set_role, show_one};
use keyraft_client::config::ClientFile;
use keyraft_core::domain::{
    ApplicationName, ClientChange, ClientRole, KeyDefaults, LoginMethod, ManagementChange, Principal,
};
use keyraft_protocol::EnrollmentPurpose;

/// Manage applications
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Print a client.toml for applications on this machine
    Config {
        /// Socket of a member on this machine (repeatable). By default that of the configured member
        #[arg(value_name = "SOCKET")]
        sockets: Vec<PathBuf>,
    },
    /// Add an application on another machine, or a KMIP client: create its key and a certificate signed by the group. A
    /// client of the HTTP port needs neither
    Add(ClientAdd),
    /// Give a client a new certificate. The old one works during an overlap, and the client keeps its keys and settings
    Renew {
        /// Name of the application
        name: ApplicationName,
        /// Directory for the new files
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// How long the client's old TLS key stays valid
        #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = parse_overlap)]
        overlap: u32,
        /// Write only the files for KMIP from now on, as for a client that was added with --kmip
        #[arg(long)]
        kmip: bool,
        #[command(flatten)]
        options: CertificateOptions,
    },
    /// Give a client a role in a partition, or change that role or what it allows. The client keeps its roles in other partitions
    Grant {
        /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
        #[arg(value_parser = values::client)]
        client: Principal,
        /// Name of the partition
        #[arg(long, value_name = "NAME")]
        partition: Name,
        /// A user uses keys. An officer also creates, changes and deletes them
        #[arg(long, value_name = "user|officer", value_parser = values::parse_role)]
        role: ClientRole,
        #[command(flatten)]
        allow: scope::Allow,
    },
    /// End a client's role in a partition, also for its open sessions
    Revoke {
        /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
        #[arg(value_parser = values::client)]
        client: Principal,
        /// Name of the partition
        #[arg(long, value_name = "NAME")]
        partition: Name,
    },
    /// Change an application's host configuration, its login method, or whether its new KMIP keys are readable. The
    /// application needs no restart
    #[command(group = clap::ArgGroup::new("binding").required(true))]
    Set {
        /// Name of the application
        name: ApplicationName,
        /// Bind the application to this host configuration
        #[arg(long, value_name = "NAME", group = "binding")]
        host_config: Option<Name>,
        /// Bind the application to no host configuration
        #[arg(long, group = "binding")]
        no_host_config: bool,
        /// With 'certificate', the application is logged in as the user without a PIN. 'pin' ends these logins, and
        /// requires the PIN again
        #[arg(long, value_name = "METHOD", group = "binding", value_parser = parse_login)]
        login: Option<LoginMethod>,
        /// Whether the client can fetch the values of the keys that it creates by KMIP from now on
        #[arg(long, value_name = "readable|protected", group = "binding", value_parser = values::parse_keys)]
        keys: Option<KeyDefaults>,
        /// Accept only the client's newest TLS key, and revoke its keys from before 'keyraft client renew' or
        /// 'keyraft setup --restore'
        #[arg(long, group = "binding")]
        revoke_old_keys: bool,
        /// The client belongs to the machine of this member, by name or id. It ends with that member, and 'keyraft apply
        /// --prune' leaves it alone
        #[arg(long, value_name = "MEMBER", group = "binding")]
        machine: Option<String>,
        /// The client belongs to no member's machine
        #[arg(long, group = "binding")]
        no_machine: bool,
    },
    /// Print the current authority.pem, for applications that cannot keep a cache of the list of members
    Authority {
        /// Print only the CA of the KMIP and HTTP ports. That needs no quorum
        #[arg(long, visible_alias = "http")]
        kmip: bool,
    },
    #[command(flatten)]
    HttpLogin(http_logins::HttpLoginCommand),
    /// Limit the objects, bytes, connections and calls of clients
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// List applications with a certificate, and the grants of all clients
    List,
    /// Show a client's key, login method, host configuration, grants and quotas
    Show {
        /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
        #[arg(value_parser = values::client)]
        client: Principal,
    },
    /// Let clients use a restored group with the credentials that they had before. First repeat the removals,
    /// revocations and changes of PINs that came after the backup
    #[command(group = clap::ArgGroup::new("clients").required(true))]
    Resume {
        /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
        #[arg(value_parser = values::client, group = "clients")]
        client: Option<Principal>,
        /// Resume all clients
        #[arg(long, group = "clients")]
        all: bool,
    },
    /// Revoke the access of an application, and close its connections
    Remove {
        /// Name of the application
        name: ApplicationName,
    },
}

pub(crate) fn parse_login(text: &str) -> Result<LoginMethod, &'static str> {
    let all = [LoginMethod::Pin, LoginMethod::Certificate];
    all.into_iter().find(|method| method.to_string() == text).ok_or("expected pin or certificate")
}

pub(crate) fn parse_overlap(text: &str) -> Result<u32, &'static str> {
    // Beside --days, a number without a unit would be taken for days.
    let seconds = keyraft_core::duration::parse(text).ok().and_then(|time| time.as_secs().try_into().ok());
    seconds.ok_or("use a number with a unit, such as 0s, 12h or 30d")
}

impl Action for ClientCommand {
    const TASK: Task = Task::Everyday(3);
    const EXAMPLES: &[&str] = &[
        "client add web --out web/ --partition tls",
        "client add db --kmip",
        "client add idrac --kmip --csr idrac.csr --days 1825",
        "client add shop --http",
        "client renew db --out db-new/ --overlap 7d",
        "client list",
        "client show web",
        "client config",
        "client grant user:root --partition ca --role officer",
        "client grant shop --partition orders --role user --allow ring:cards=encrypt --allow values:shop/=read",
        "client revoke web --partition default",
        "client set web --login certificate",
        "client set db --keys readable",
        "client token shop --ttl 8h",
        "client list-tokens shop",
        "client revoke-token shop --all",
        "client bind-jwt shop --issuer https://cluster.example.com --audience keyraft --subject system:serviceaccount:shop:web --keys jwks.json",
        "client unbind-jwt shop",
        "client list-bindings",
        "client authority",
        "client quota list",
        "client quota set web --objects 100 --calls 500",
        "client quota reset web",
        "client resume web",
        "client resume --all",
        "client remove web",
    ];
    const VERB_TASKS: &[(&str, &str)] = &[
        ("Everyday commands", "list show add renew config authority"),
        ("Manage access", "grant revoke set quota resume"),
        ("Logins at the HTTP port", "token list-tokens revoke-token bind-jwt unbind-jwt list-bindings"),
        ("Dangerous commands", "remove"),
    ];

    fn question(&self) -> Option<String> {
        Some(match self {
            Self::Remove { name } => {
                format!("removes the client {name} with its grants, and its folder stops working")
            }
            Self::Add(ClientAdd { name, replace: true, .. })
            | Self::Renew { name, overlap: 0, .. }
            | Self::Set { name, revoke_old_keys: true, .. } => {
                format!("locks out all processes with an older folder of the client {name}")
            }
            _ => return None,
        })
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let Self::Config { sockets } = self else { return self.at_member(global) };
        let paths = if sockets.is_empty() { vec![global.socket_path()?] } else { sockets.to_vec() };
        let absolute: Result<Vec<PathBuf>, _> = paths.iter().map(std::path::absolute).collect();
        let absolute = absolute.map_err(|e| CommandError::io("finding the working directory", &e))?;
        Ok(client_config(&absolute))
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Add(options) => match (add_or_replace(client, options).await?, &options.partition) {
                (view, Some(partition)) => Ok(options.allow.with_notes(client, partition, view).await),
                (view, None) => Ok(view),
            },
            Self::Renew { name, out, overlap, kmip, options } => {
                let folder = Folder { name, out, is_for_kmip: *kmip, is_plain: false, options };
                let purpose = EnrollmentPurpose::Renew { overlap_seconds: *overlap };
                folder.enroll(client, &group_facts::GroupFacts::default(), purpose).await
            }
            Self::HttpLogin(command) => command.run(client, global).await,
            Self::Quota(quota) => quota.run(client, global).await,
            Self::Grant { client: who, partition, role, allow } => {
                set_role(client, who, partition, Some(*role), allow).await
            }
            Self::Revoke { client: who, partition } => {
                set_role(client, who, partition, None, &scope::Allow::default()).await
            }
            Self::Set { name, revoke_old_keys: true, .. } => {
                client.manage(ManagementChange::RevokeOldKeys(name.clone())).await?;
                Ok(CommandOutput::done(format!("members accept only the newest folder of the client {name}")))
            }
            Self::Set { name, machine, no_machine, .. } if machine.is_some() || *no_machine => {
                set_machine(client, name, machine.as_deref()).await
            }
            Self::Set { name, login: Some(method), .. } => {
                let change = ManagementChange::SetLogin { client: name.clone(), method: *method };
                client.manage(change).await?;
                Ok(CommandOutput::done(format!("the client {name} has login = {method}")))
            }
            Self::Set { name, keys: Some(keys), .. } => {
                client.manage(ManagementChange::Client(name.clone(), ClientChange::SetKeys(*keys))).await?;
                Ok(CommandOutput::done(format!(
                    "new KMIP keys of the client {name} are {keys}. Existing keys do not change"
                )))
            }
            Self::Set { name, host_config, .. } => {
                let change =
                    ManagementChange::BindClient { client: name.clone(), host_config: host_config.clone() };
                client.manage(change).await?;
                Ok(CommandOutput::done(match host_config {
                    Some(host_config) => {
                        format!("the client {name} uses the host configuration {host_config}")
                    }
                    None => format!("the client {name} uses no host configuration"),
                }))
            }
            Self::Resume { client: who, .. } => resume(client, who.as_ref()).await,
            Self::Authority { kmip } => authority(client, *kmip).await,
            Self::List => list_all(client).await,
            Self::Show { client: who } => show_one(client, who).await,
            Self::Remove { name } => {
                client.remove_client(name).await?;
                Ok(CommandOutput::done(format!("the client {name} was removed")))
            }
            Self::Config { .. } => Err(needs_no_member()),
        }
    }
}

async fn set_machine(client: Requests<'_>, name: &Name, member: Option<&str>) -> Result<CommandOutput> {
    let settings = client.objects()?.settings().await?;
    let member = member.map(|member| settings.find_member(member)).transpose()?;
    client.manage(ManagementChange::SetMachine(name.clone(), member)).await?;
    Ok(CommandOutput::done(match member {
        Some(member) => {
            format!("the client {name} belongs to the machine of {member}, and ends with that member")
        }
        None => format!("the client {name} belongs to no member's machine"),
    }))
}

async fn resume(client: Requests<'_>, who: Option<&Principal>) -> Result<CommandOutput> {
    client.manage(ManagementChange::ResumeClients(who.cloned())).await?;
    Ok(CommandOutput::done(match who {
        Some(who) => {
            format!("{who} is resumed: members accept the credentials that it had before the restore")
        }
        None => {
            "all clients are resumed: members accept the credentials that they had before the restore".into()
        }
    }))
}

/// An application trusts the members in the whole file, so that must not come from a member that has missed a removal.
async fn authority(client: Requests<'_>, only_kmip: bool) -> Result<CommandOutput> {
    let unconfirmed = if only_kmip { why_unconfirmed(client).await } else { None };
    let topology = match unconfirmed {
        Some(_) => local_topology(client).await?,
        None => committed_topology(client).await.map_err(|mut problem| {
            if problem.exit == Exit::TryAgain && !only_kmip {
                problem.help =
                    "a quorum has to confirm that the file lists no removed member: see 'keyraft status'. \
                                --kmip and --http need none"
                        .into();
            }
            problem
        })?,
    };
    let kmip = client.kmip_authorities().await?;
    let pem = match only_kmip {
        true if kmip.is_empty() => certificates_pem(&[topology.authority]),
        true => certificates_pem(&kmip),
        false => authority_pem_with(&topology, &kmip),
    };
    Ok(with_unconfirmed(
        CommandOutput::new(pem.trim_end(), Authority { authority: pem.clone() }),
        unconfirmed,
    ))
}

/// `client config`: a client.toml with one group.
pub(crate) fn client_config(sockets: &[PathBuf]) -> CommandOutput {
    let text = ClientFile::of_sockets(sockets).to_toml().trim_end().to_string();
    let sockets = output::names(sockets.iter().map(|path| path.display()));
    CommandOutput::new(text, ClientConfig { group: [Sockets { sockets }] })
}

fields! {
    struct Authority { authority: String }
    struct ClientConfig { group: [Sockets; 1] }
    struct Sockets { sockets: Vec<String> }
}
