//! A restored member's call at the address of a former one. Neither trusts the other, so they only show who they are.

use super::connection::{self, Connection, PeerMonitor};
use super::dialer::{Dialer, LOOKUP_WAIT_MAX};
use super::pki::MemberSubject;
use super::{Identity, LinkError, tls};
use keyraft_protocol::{Channel, Hello};
use tokio::net::TcpStream;
use tokio::time::timeout_at;
use tokio_rustls::TlsConnector;

/// Returns the member that answers at an address, according to its certificate, if `is_former` holds for it. Only such a
/// member gets the hello, which it refuses, and from which it learns of the later epoch.
pub async fn call_former_member(
    address: &str,
    identity: &Identity,
    hello: &Hello,
    is_former: impl Fn(&MemberSubject) -> bool,
) -> Option<MemberSubject> {
    let connector = TlsConnector::from(tls::mutual(identity).ok()?);
    let open = |stream: TcpStream| {
        let connecting = connector.connect(tls::server_name(), stream);
        async {
            connecting.await.map_err(|error| -> LinkError { connection::handshake_error(&error.into()) })
        }
    };
    let (stream, deadline) = Dialer::of(address).connect(LOOKUP_WAIT_MAX, open).await.ok()?;
    let member = tls::peer(stream.get_ref().1.peer_certificates()).ok()?.filter(is_former)?;
    let hello = Hello { channel: Channel::Comparison, ..hello.clone() };
    let _refused = timeout_at(deadline, Connection::open(stream, &hello, PeerMonitor::Pings, None)).await;
    Some(member)
}
