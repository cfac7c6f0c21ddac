//! Which servers a client accepts as members: those whose keys the group has listed, and those that have joined
//! since, with a valid certificate of the CA. The CA does not count while a removed member knows its key.
//!
//! A false member would learn an application's PIN and data. So the list changes only with a topology that a known
//! member has signed, and never to an older version, which could bring a removed member back. Until a client learns of
//! a removal, it still trusts that member.

use crate::tls;
use arc_swap::ArcSwap;
use data_encoding::HEXLOWER;
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{ClusterEpoch, Fingerprint, LogIndex};
use keyraft_core::text;
use keyraft_protocol::{Topology, TopologyVersion};
use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Lines of authority.pem besides the certificate, which other programs ignore (RFC 7468).
const VERSION_LINE: &str = "Version: ";
const MEMBER_LINE: &str = "Member: ";
const EXPOSED_LINE: &str = "Exposed: yes";

/// A member presents its newest certificate and its first one.
const CERTIFICATES_MAX: usize = 2;

/// What a client knows about the members at one version of the topology.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownMembers {
    /// None if no topology is known.
    pub version: Option<TopologyVersion>,
    /// The TLS keys of the members.
    pub keys: BTreeSet<Fingerprint>,
    /// The certificate of the CA (DER), if its signature is sufficient for another key.
    pub authority: Option<Vec<u8>>,
}

impl From<&Topology> for KnownMembers {
    fn from(topology: &Topology) -> Self {
        Self {
            version: Some(topology.version),
            keys: topology.members.iter().map(|member| member.tls).collect(),
            authority: (!topology.is_authority_exposed).then(|| topology.authority.clone()),
        }
    }
}

impl KnownMembers {
    /// Reads the content of authority.pem.
    ///
    /// # Errors
    /// It has no certificate, or an invalid line.
    pub fn from_pem(pem: &[u8]) -> Result<Self, String> {
        let authority = text::pem_content(pem, "CERTIFICATE").map_err(|error| error.to_string())?;
        tls::public_key(&authority).map_err(|error| error.to_string())?;
        let mut known = Self { authority: Some(authority.to_vec()), ..Self::default() };
        for line in text::normalize(pem).lines() {
            let invalid = || format!("the line {line:?} is invalid");
            if let Some(version) = line.strip_prefix(VERSION_LINE) {
                known.version = Some(parse_version(version).ok_or_else(invalid)?);
            } else if let Some(key) = line.strip_prefix(MEMBER_LINE) {
                known.keys.insert(parse_fingerprint(key).ok_or_else(invalid)?);
            } else if line == EXPOSED_LINE {
                known.authority = None;
            }
        }
        Ok(known)
    }

    /// The lines that follow the certificate in authority.pem.
    pub fn pem_lines(&self) -> String {
        let version =
            self.version.map(|v| format!("{VERSION_LINE}{}.{}.{}\n", v.epoch.0, v.index.0, v.period));
        let exposed = self.authority.is_none().then(|| format!("{EXPOSED_LINE}\n"));
        let members = self.keys.iter().map(|key| format!("{MEMBER_LINE}{key}\n"));
        version.into_iter().chain(exposed).chain(members).collect()
    }

    /// True if the key of the first of these certificates (DER) belongs to a member.
    pub fn accepts(&self, certificates: &[impl AsRef<[u8]>], now: UnixMillis) -> bool {
        let Some(Ok(key)) = certificates.first().map(|der| tls::fingerprint(der.as_ref())) else {
            return false;
        };
        let is_certified = |der: &[u8]| {
            tls::fingerprint(der) == Ok(key)
                && self.authority.as_ref().is_some_and(|authority| verify_member(der, authority, now).is_ok())
        };
        self.keys.contains(&key)
            || certificates.iter().take(CERTIFICATES_MAX).any(|der| is_certified(der.as_ref()))
    }
}

/// The newest [`KnownMembers`] of a client. There is no lock, because a fork could leave it locked.
#[derive(Debug)]
pub struct Trust {
    known: ArcSwap<KnownMembers>,
    has_refused: AtomicBool,
    /// True if only listed keys are accepted, whatever a topology says about the CA.
    ignores_authority: bool,
}

impl Trust {
    /// Starts with these members.
    pub fn new(known: KnownMembers) -> Arc<Self> {
        Self::build(known, false)
    }

    /// The same for operators, who never rely on the CA.
    pub(crate) fn without_authority(known: KnownMembers) -> Arc<Self> {
        Self::build(known, true)
    }

    fn build(known: KnownMembers, ignores_authority: bool) -> Arc<Self> {
        Arc::new(Self {
            known: ArcSwap::from_pointee(known),
            has_refused: AtomicBool::new(false),
            ignores_authority,
        })
    }

    /// What is known now.
    pub fn known(&self) -> Arc<KnownMembers> {
        self.known.load_full()
    }

    /// See [`KnownMembers::accepts`].
    pub fn accepts(&self, certificates: &[impl AsRef<[u8]>]) -> bool {
        let is_accepted = self.known.load().accepts(certificates, Clock.unix());
        self.has_refused.fetch_or(!is_accepted, Ordering::Relaxed);
        is_accepted
    }

    /// True if a server was refused since the last update. It may be a new member.
    pub(crate) fn has_refused(&self) -> bool {
        self.has_refused.load(Ordering::Relaxed)
    }

    /// Uses the members of a verified topology, unless newer ones are known.
    pub fn update(&self, new: KnownMembers) {
        let authority = new.authority.filter(|_| !self.ignores_authority);
        let new = Arc::new(KnownMembers { authority, ..new });
        self.known.rcu(|old| if new.version > old.version { new.clone() } else { old.clone() });
        self.has_refused.store(false, Ordering::Relaxed);
    }
}

pub(crate) fn parse_fingerprint(text: &str) -> Option<Fingerprint> {
    Some(Fingerprint(HEXLOWER.decode(text.trim().as_bytes()).ok()?.try_into().ok()?))
}

fn parse_version(text: &str) -> Option<TopologyVersion> {
    let (epoch, rest) = text.split_once('.')?;
    let (index, period) = rest.split_once('.')?;
    let (epoch, index) = (ClusterEpoch(epoch.parse().ok()?), LogIndex(index.parse().ok()?));
    Some(TopologyVersion { epoch, index, period: period.parse().ok()? })
}

/// Checks issuer, validity, purpose and name of a member's certificate.
fn verify_member(certificate: &[u8], authority: &[u8], now: UnixMillis) -> Result<(), rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.into())?;
    let certificate = CertificateDer::from(certificate);
    let parsed = ParsedCertificate::try_from(&certificate)?;
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
    let algorithms = tls::provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms)?;
    verify_server_name(&parsed, &tls::server_name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, CertifiedIssuer, KeyPair};

    const IN_2020: UnixMillis = UnixMillis(1_600_000_000_000);
    const IN_2033: UnixMillis = UnixMillis(2_000_000_000_000);

    fn key() -> KeyPair {
        KeyPair::generate().expect("generates")
    }

    fn authority() -> CertifiedIssuer<'static, KeyPair> {
        CertifiedIssuer::self_signed(CertificateParams::default(), key()).expect("signs")
    }

    fn certificate(authority: &CertifiedIssuer<'_, KeyPair>, key: &KeyPair, name: &str) -> Vec<u8> {
        let mut params = CertificateParams::new([name.to_string()]).expect("is a name");
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        params.signed_by(key, authority).expect("signs").der().to_vec()
    }

    #[test]
    fn server_needs_a_listed_key_or_a_valid_certificate_of_the_known_ca() {
        let (ours, other, own_key) = (authority(), authority(), key());
        let [valid, foreign] = [&ours, &other].map(|ca| certificate(ca, &own_key, tls::SERVER_NAME));
        let mut known = KnownMembers { authority: Some(ours.der().to_vec()), ..KnownMembers::default() };
        assert!(known.accepts(&[&valid], IN_2020) && known.accepts(&[&foreign, &valid], IN_2020));
        assert!(!known.accepts(&[&valid], IN_2033) && !known.accepts(&[&foreign], IN_2020));
        assert!(!known.accepts(&[certificate(&ours, &own_key, "client")], IN_2020));
        let attacker = certificate(&other, &key(), tls::SERVER_NAME);
        assert!(!known.accepts(&[&attacker, &valid], IN_2020), "the second certificate is for another key");
        known.authority = None;
        assert!(!known.accepts(&[&valid], IN_2020));
        known.keys.insert(tls::fingerprint(&valid).expect("is a certificate"));
        assert!(known.accepts(&[&foreign], IN_2033) && !known.accepts(&[&attacker, &valid], IN_2020));
    }

    #[test]
    fn file_round_trips_and_older_lists_are_ignored() {
        let der = authority().der().to_vec();
        let body = data_encoding::BASE64.encode(&der);
        let read = |lines: &str| {
            let pem = format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n{lines}");
            KnownMembers::from_pem(pem.as_bytes())
        };
        for authority in [Some(der.clone()), None] {
            let known = KnownMembers {
                version: parse_version("1.20.3"),
                keys: [Fingerprint([7; 32])].into(),
                authority,
            };
            assert_eq!(read(&known.pem_lines()).as_ref(), Ok(&known));
            let trust = Trust::new(known.clone());
            trust.update(KnownMembers { version: parse_version("1.19.4"), ..KnownMembers::default() });
            assert_eq!(*trust.known(), known);
        }
        assert!(read("Member: 07").is_err() && read("Version: 1.2").is_err());
    }
}
