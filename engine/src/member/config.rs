//! The settings of a member, with their defaults and their checks.
//!
//! A configuration file and the library's options both begin with [`MemberConfig::new`], and change what their user has
//! set. They add the secrets last, because reading those may need a device or another user's rights, and most commands
//! only look for the socket. Until then the type is `MemberConfig<()>`, with which no member can be started.

use crate::access_tokens::KeyFetcher;
use crate::addresses::AddressHost;
use crate::raft::{Timings, TimingsError, check_timings};
use crate::requests::HttpServer;
use crate::transport::pki::kmip::{host_names, is_host_name};
use crate::transport::{PortConfig, PortKind, check_socket_path};
use keyraft_core::domain::HostPort;
use keyraft_custody::admission::Domain;
use keyraft_protocol::Deployment;
use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenConfig, TokenSettings};
use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Clone)]
pub struct MemberConfig<D = Domain> {
    /// Its data directory.
    pub dir: PathBuf,
    pub name: String,
    /// Where it listens for members.
    pub listen: SocketAddr,
    /// The `host:port` under which other members reach it.
    pub advertise: String,
    /// Its Unix socket for local clients.
    pub socket: PathBuf,
    /// User ids that may use the socket, besides root and the member's own user.
    pub socket_users: Vec<u32>,
    /// Its KMIP port and its HTTP port, if it has them.
    pub ports: Vec<PortConfig>,
    /// Speaks the protocol of the HTTP port.
    pub http_server: Option<Arc<dyn HttpServer>>,
    pub token: TokenConfig,
    /// The cloning domain with which it joins, and recovers from the loss of its token.
    pub domain: D,
    pub timings: Timings,
    /// From [`crate::raft::runtime_builder`]. Without one, Raft runs in the runtime that starts the member.
    pub raft_runtime: Option<tokio::runtime::Handle>,
    /// Network interfaces whose state is considered when the primary is selected.
    pub monitored_interfaces: Vec<String>,
    /// Holds virtual addresses on its machine. Without one, this member is passed over as a holder.
    pub address_host: Option<Arc<dyn AddressHost>>,
    /// Fetches the keys of the issuers of JWTs. Without one, only the bindings with given keys work at this member.
    pub key_fetcher: Option<Arc<dyn KeyFetcher>>,
    /// How it is run, for the advice of `status`. The member adds its socket.
    pub deployment: Option<Deployment>,
}

/// A setting with which no member works. The caller words it, because it knows under which name it was given.
#[derive(Debug)]
pub enum InvalidSetting {
    /// The advertised address is not `host:port`.
    Advertise,
    /// The socket's path is longer than the kernel allows.
    Socket(std::io::Error),
    /// This name of a port is neither a host name nor an IP address.
    PortName(PortKind, String),
    /// The name of one of the token's settings, and its valid values.
    Token(&'static str, String),
    Timings(TimingsError),
}

impl MemberConfig<()> {
    /// A member that is named after its address, and has its socket and an embedded token in its data directory. It
    /// listens on that address, or on all interfaces if the host is a name.
    pub fn new(dir: PathBuf, advertise: String) -> Self {
        let port = HostPort::parse(&advertise).map_or(0, |address| address.port);
        Self {
            name: advertise.clone(),
            listen: advertise.parse().unwrap_or(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))),
            advertise,
            socket: dir.join("keyraft.sock"),
            socket_users: Vec::new(),
            ports: Vec::new(),
            http_server: None,
            token: TokenConfig {
                source: ModuleSource::Embedded { dir: dir.join("token") },
                slot: SlotChoice::Only,
                pin: None,
                residency: None,
                fips: None,
                settings: TokenSettings::default(),
            },
            dir,
            domain: (),
            timings: Timings::default(),
            raft_runtime: None,
            monitored_interfaces: Vec::new(),
            address_host: None,
            key_fetcher: None,
            deployment: Some(Deployment::default()),
        }
    }

    pub fn check(&self) -> Result<(), InvalidSetting> {
        HostPort::parse(&self.advertise).ok_or(InvalidSetting::Advertise)?;
        check_socket_path(&self.socket).map_err(InvalidSetting::Socket)?;
        for port in &self.ports {
            if let Some(name) = port.names.iter().find(|name| !is_host_name(name)) {
                return Err(InvalidSetting::PortName(port.kind, name.clone()));
            }
        }
        self.token.settings.check().map_err(|(name, valid)| InvalidSetting::Token(name, valid))?;
        check_timings(self.timings).map_err(InvalidSetting::Timings)
    }

    /// The PKCS#11 library. None for the embedded token.
    pub fn module(&self) -> Option<&PathBuf> {
        if let ModuleSource::Library { path } = &self.token.source { Some(path) } else { None }
    }

    /// Adds the secrets, and gives the ports the names of this machine. A token without a PIN asks for it itself.
    pub fn complete(self, pin: Option<Pin>, domain: Domain) -> MemberConfig {
        let own = [&self.advertise, &self.listen.to_string()];
        let named =
            |port: PortConfig| PortConfig { names: host_names(&port.names, port.listen.ip(), own), ..port };
        let ports = self.ports.into_iter().map(named).collect();
        MemberConfig {
            dir: self.dir,
            name: self.name,
            listen: self.listen,
            advertise: self.advertise,
            socket: self.socket,
            socket_users: self.socket_users,
            ports,
            http_server: self.http_server,
            token: TokenConfig { pin, ..self.token },
            domain,
            timings: self.timings,
            raft_runtime: self.raft_runtime,
            monitored_interfaces: self.monitored_interfaces,
            address_host: self.address_host,
            key_fetcher: self.key_fetcher,
            deployment: self.deployment,
        }
    }
}

impl<D> fmt::Debug for MemberConfig<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberConfig")
            .field("dir", &self.dir)
            .field("name", &self.name)
            .field("advertise", &self.advertise)
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}
