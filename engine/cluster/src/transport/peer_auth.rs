//! Checks that the server of a new connection is the member that was called: it has the TLS key in the member list,
//! and proves the envelope key. Otherwise whoever has its address would receive the log.

use super::connection::{self, Connection, PeerMonitor};
use super::pki::PkiError;
use super::token_proof::{Side, TokenProofs};
use super::{Directory, Identity, LinkError, handshake, tls};
use crate::envelope::EnvelopeKeys;
use keyraft_core::domain::{GroupId, MemberId};
use keyraft_protocol::{Channel, Hello};
use rustls::ClientConfig;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// What a member proves itself with, and checks the others against.
pub(super) struct PeerAuth {
    tls: Result<Arc<ClientConfig>, PkiError>,
    envelope_keys: Option<Arc<EnvelopeKeys>>,
    hello: Hello,
    directory: Arc<dyn Directory>,
}

/// A stream whose server has the listed TLS key of this member.
pub(super) struct MemberStream(TlsStream<TcpStream>, MemberId);

impl PeerAuth {
    pub(super) fn new(identity: Identity, hello: Hello, directory: Arc<dyn Directory>) -> Self {
        Self { tls: tls::mutual(&identity), envelope_keys: identity.envelope_keys, hello, directory }
    }

    /// Fails if this member's own identity is invalid.
    pub(super) fn config(&self) -> Result<Arc<ClientConfig>, LinkError> {
        self.tls.clone().map_err(|e| LinkError::Refused(e.to_string()))
    }

    pub(super) async fn open_tls(&self, stream: TcpStream, to: MemberId) -> Result<MemberStream, LinkError> {
        let key = self.directory.address(to).map(|(_, key)| key);
        let stream = TlsConnector::from(self.config()?)
            .connect(tls::server_name(), stream)
            .await
            .map_err(|e| connection::handshake_error(&e.into()))?;
        let peer = tls::peer(stream.get_ref().1.peer_certificates());
        let peer = peer.map_err(|e| LinkError::Refused(e.to_string()))?;
        let expected = peer.is_some_and(|peer| {
            Some(peer.group) == self.hello.group && peer.member == to && Some(peer.tls) == key
        });
        if !expected {
            return Err(LinkError::Refused(wrong_certificate(to, self.hello.group)));
        }
        Ok(MemberStream(stream, to))
    }

    pub(super) async fn exchange_hellos(
        &self,
        MemberStream(stream, to): MemberStream,
        channel: Channel,
        on_refusal: impl FnOnce(),
    ) -> Result<Connection, LinkError> {
        let proofs = self.envelope_keys.as_ref().filter(|_| channel != Channel::Comparison).map(|keys| {
            TokenProofs::new(keys, stream.get_ref().1, Side::Caller)
                .map_err(|e| LinkError::Refused(e.to_string()))
        });
        let oldest = self.hello.member.map(|me| self.directory.oldest_proof(me, to)).unwrap_or_default();
        let proofs = proofs.transpose()?.map(|proofs| proofs.not_older_than(oldest));
        let channel =
            if proofs.is_some() || channel == Channel::Comparison { channel } else { Channel::Recovery };
        let ours = Hello { channel, ..self.hello.clone() };
        let opened = Connection::open(stream, &ours, PeerMonitor::Pings, proofs.as_ref()).await;
        if matches!(opened, Err(LinkError::Refused(_))) {
            on_refusal();
        }
        let (connection, theirs) = opened?;
        handshake::check_member(&ours, &theirs, to).map_err(LinkError::Refused)?;
        if !ours.release.claims_all_levels() {
            handshake::check_group_level(&theirs, self.directory.group_level())
                .map_err(LinkError::Refused)?;
        }
        Ok(connection)
    }
}

fn wrong_certificate(to: MemberId, group: Option<GroupId>) -> String {
    let group = group.map(|group| format!(" of group {group}")).unwrap_or_default();
    format!("its certificate is not the one that the group{group} has for {to}: check the member's address")
}
