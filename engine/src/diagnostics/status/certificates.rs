//! The ends of the certificates that others check. Those between members and modules end no access, so they are left out.

use super::Diagnostics;
use crate::context::calls;
use crate::transport::pki;
use futures::future::join_all;
use keyraft_core::domain::HostPort;
use keyraft_core::limits;
use keyraft_protocol::{Answer, CertificateReport, Expiry, ExpiryKind};
use keyraft_state::{ClientExpiryKind, State};

impl Diagnostics {
    /// Those of this member's KMIP port.
    pub fn port_certificates(&self) -> CertificateReport {
        let me = self.cx.me;
        CertificateReport {
            now: self.cx.clock.unix(),
            expiries: self.kmip_port.iter().flat_map(|port| port.expiries(me)).collect(),
            problems: self.kmip_port.iter().filter_map(|port| Some((me, port.problem()?))).collect(),
            ports: self.kmip_address().into_iter().collect(),
            newer_than_backup: Vec::new(),
        }
    }

    /// A port that listens on all addresses is reached at the member's advertised host.
    fn kmip_address(&self) -> Option<String> {
        let listen = self.kmip_port.as_ref()?.config().listen;
        if !listen.ip().is_unspecified() {
            return Some(listen.to_string());
        }
        let advertised =
            self.cx.state.read(|state| state.member(self.cx.me).map(|row| row.info.address.clone()))?;
        Some(HostPort { port: listen.port(), ..HostPort::parse(&advertised)? }.to_string())
    }

    /// Also those of the KMIP CA and of the clients.
    pub fn known_certificates(&self) -> CertificateReport {
        let mut report = self.port_certificates();
        let (authority, clients) = self
            .cx
            .state
            .read(|state| (state.kmip_authority().cloned(), state.clients().expiries(report.now)));
        report.expiries.extend(
            authority.and_then(|ca| pki::kmip::expiry(ExpiryKind::KmipAuthority, &ca.certificate).ok()),
        );
        report.expiries.extend(clients.into_iter().map(|row| {
            let kind = match row.kind {
                ClientExpiryKind::Certificate => ExpiryKind::Client,
                ClientExpiryKind::Overlap => ExpiryKind::Overlap,
                ClientExpiryKind::OverlapUnused => ExpiryKind::OverlapUnused,
            };
            Expiry { kind, name: row.client.to_string(), at: row.at }
        }));
        report
    }

    /// Also those of the other members' ports, the earliest first. It does not wait for members that are out of sync.
    pub async fn certificates(&self) -> Answer {
        let mut others = self.cx.state.read(State::required);
        others.retain(|member| *member != self.cx.me);
        let ask = |member| self.cx.call_member(member, calls::certificates(), limits::HEALTH_REPORT_TIMEOUT);
        let mut all = self.known_certificates();
        for report in join_all(others.into_iter().map(ask)).await.into_iter().flatten() {
            all.expiries.extend(report.expiries);
            all.problems.extend(report.problems);
            all.ports.extend(report.ports);
        }
        all.newer_than_backup = self.cx.state.read(State::clients_newer_than_backup);
        all.expiries.sort_by_key(|expiry| expiry.at);
        Answer::Certificates(all)
    }
}
