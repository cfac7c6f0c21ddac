//! Listens at a member's own address and at its virtual addresses, with the same ports and common limits of connections.

use super::connection_limits::Origin;
use super::listener::Listener;
use super::{PortListener, ServeHttp};
use futures::FutureExt;
use futures::future::{BoxFuture, select_all};
use rustix::net::sockopt;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Connections to a virtual address that wait to be accepted. After a takeover, all applications connect at once.
const ADDRESS_LISTEN_BACKLOG: u32 = 1024;

type ByAddress = BTreeMap<IpAddr, Arc<TcpListener>>;

/// All TCP listeners of a member.
pub struct TcpListeners {
    pub(super) own: PortSockets,
    /// The KMIP port and the HTTP port, which share the limits of connections.
    pub ports: Vec<PortListener>,
    /// The protocol of the HTTP port.
    pub http: Option<ServeHttp>,
    /// Serves the connections that carry Raft's messages.
    pub raft_runtime: Option<Handle>,
}

/// The listeners with one port number: at its configured address, and at the virtual addresses.
pub(super) struct PortSockets {
    own: TcpListener,
    others: watch::Sender<ByAddress>,
}

/// Opens and closes the listeners at virtual addresses. The first port is that of the members.
pub struct VirtualListeners(Vec<VirtualPort>);

struct VirtualPort {
    own: SocketAddr,
    /// True if the port's own listener is an IPv6 socket that also accepts IPv4.
    is_dual_stack: bool,
    listeners: watch::Sender<ByAddress>,
}

impl From<TcpListener> for PortSockets {
    fn from(own: TcpListener) -> Self {
        Self { own, others: watch::Sender::default() }
    }
}

impl From<TcpListener> for TcpListeners {
    fn from(own: TcpListener) -> Self {
        Self { own: own.into(), ports: Vec::new(), http: None, raft_runtime: None }
    }
}

impl TcpListeners {
    /// The handle that adds virtual addresses to these listeners. It leaves out a port that an operator has confined to
    /// another address than the member's, such as that of the loopback interface.
    pub fn virtual_listeners(&self) -> io::Result<VirtualListeners> {
        let (member, mut ports) = (self.own.own.local_addr()?.ip(), Vec::new());
        for sockets in [&self.own].into_iter().chain(self.ports.iter().map(|port| &port.sockets)) {
            let own = sockets.own.local_addr()?;
            if own.ip() == member || own.ip().is_unspecified() {
                let is_dual_stack = own.is_ipv6() && !sockopt::ipv6_v6only(&sockets.own)?;
                ports.push(VirtualPort { own, is_dual_stack, listeners: sockets.others.clone() });
            }
        }
        Ok(VirtualListeners(ports))
    }
}

impl Listener for PortSockets {
    type Stream = TcpStream;
    fn next(&self) -> BoxFuture<'_, io::Result<(TcpStream, Origin)>> {
        async {
            let mut changes = self.others.subscribe();
            loop {
                let others = changes.borrow_and_update().clone();
                let mut accepts = vec![self.own.next()];
                accepts.extend(others.values().map(|listener| listener.next()));
                tokio::select! {
                    (accepted, ..) = select_all(accepts) => return accepted,
                    Ok(()) = changes.changed() => {}
                }
            }
        }
        .boxed()
    }
}

impl VirtualListeners {
    /// Listens at an address, also before the machine has it. A proxy may have the KMIP or the HTTP port there, which must not
    /// cost the applications of the module their address.
    pub fn listen(&self, ip: IpAddr) -> io::Result<()> {
        self.0.iter().enumerate().try_for_each(|(at, port)| match port.listen(ip) {
            Err(error) if at > 0 && error.kind() == io::ErrorKind::AddrInUse => Ok(()),
            result => result,
        })
    }

    /// Closes the listeners at all other addresses.
    pub fn retain(&self, is_kept: impl Fn(IpAddr) -> bool) {
        for port in &self.0 {
            port.listeners.send_if_modified(|listeners| {
                let before = listeners.len();
                listeners.retain(|ip, _| is_kept(*ip));
                listeners.len() != before
            });
        }
    }
}

impl VirtualPort {
    /// Does nothing if a listener already covers the address.
    fn listen(&self, ip: IpAddr) -> io::Result<()> {
        let is_covered =
            self.own.ip().is_unspecified() && (self.is_dual_stack || self.own.is_ipv4() == ip.is_ipv4());
        if is_covered || self.listeners.borrow().contains_key(&ip) {
            return Ok(());
        }
        let address = SocketAddr::new(ip, self.own.port());
        let listener = bind_nonlocal(address)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")))?;
        self.listeners.send_modify(|listeners| drop(listeners.insert(ip, Arc::new(listener))));
        Ok(())
    }
}

/// Listens at an address. `[::]` stands for all addresses: also IPv4 ones whatever `net.ipv6.bindv6only` says, and
/// only those on a machine without IPv6.
pub async fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return TcpListener::bind(address).await;
    }
    let socket = match TcpSocket::new_v6() {
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error()) => {
            return TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await;
        }
        other => other?,
    };
    sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(ADDRESS_LISTEN_BACKLOG)
}

/// True if a listener was refused because the machine does not have its address, or the interface of a link-local one.
pub fn is_address_missing(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::ADDRNOTAVAIL | Errno::NODEV))
}

fn bind_nonlocal(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Linux applies IP_FREEBIND to IPv6 sockets too.
    sockopt::set_ip_freebind(&socket, true)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(ADDRESS_LISTEN_BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_addresses_include_ipv4() {
        let listener = bind_tcp((Ipv6Addr::UNSPECIFIED, 0).into()).await.expect("listens");
        let port = listener.local_addr().expect("has an address").port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("connects");
    }

    #[tokio::test]
    async fn only_the_port_of_the_members_has_to_be_free_at_a_virtual_address() {
        let taken = bind_tcp((Ipv4Addr::LOCALHOST, 0).into()).await.expect("listens");
        let (taken, own) = (taken.local_addr().expect("has an address"), Ipv4Addr::new(127, 0, 0, 2));
        let port = |number: u16| VirtualPort {
            own: (own, number).into(),
            is_dual_stack: false,
            listeners: Default::default(),
        };
        let listens = |ports: [u16; 2]| VirtualListeners(ports.map(port).into()).listen(taken.ip()).is_ok();
        assert_eq!([[0, taken.port()], [taken.port(), 0]].map(listens), [true, false]);
    }
}
