//! Samples of the messages about expiries and the KMIP CA.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Fingerprint, MemberId};
use keyraft_protocol::{Answer, CertificateReport, ClientRequest, Expiry, ExpiryKind, KmipAuthorityRequest};

pub fn requests() -> [ClientRequest; 2] {
    [
        ClientRequest::Certificates,
        ClientRequest::KmipAuthority(KmipAuthorityRequest::Activate(Fingerprint([7; 32]))),
    ]
}

pub fn answers() -> [Answer; 2] {
    let expiries =
        vec![Expiry { kind: ExpiryKind::KmipOwn(MemberId(2)), name: "CN=kms".into(), at: UnixMillis(9) }];
    let report = CertificateReport {
        now: UnixMillis(5),
        expiries,
        problems: vec![(MemberId(2), "no file".into())],
        ports: vec!["kms:5696".into()],
        newer_than_backup: vec!["db".parse().expect("is a name")],
    };
    [Answer::Certificates(report), Answer::KmipAuthorities(vec![vec![7; 40]])]
}
