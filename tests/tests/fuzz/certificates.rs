//! Samples of the messages about expiries and the KMIP CA.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Fingerprint, MemberId, ObjectId};
use keyraft_protocol::{
    Answer, CertificateReport, ClientRequest, ExpiringObject, Expiry, ExpiryKind, KmipAuthorityRequest,
    OpenItems,
};

pub fn requests() -> [ClientRequest; 3] {
    [
        ClientRequest::OpenItems,
        ClientRequest::Certificates,
        ClientRequest::KmipAuthority(KmipAuthorityRequest::Activate(Fingerprint([7; 32]))),
    ]
}

pub fn answers() -> [Answer; 3] {
    let expiries =
        vec![Expiry { kind: ExpiryKind::KmipOwn(MemberId(2)), name: "CN=kms".into(), at: UnixMillis(9) }];
    let report = CertificateReport {
        now: UnixMillis(5),
        expiries,
        problems: vec![(MemberId(2), "no file".into())],
        ports: vec!["kms:5696".into()],
        newer_than_backup: vec!["db".parse().expect("is a name")],
    };
    let (partition, label, subject) = ("ca".parse().expect("is a name"), "root".into(), "CN=root".into());
    let stored = ExpiringObject { object: ObjectId(7), partition, label, subject, expires: UnixMillis(9) };
    let open = OpenItems {
        approval_count: 2,
        certificates: vec![stored],
        certificate_count: 1,
        expired_count: 1,
        overdue_rings: vec![("ca".parse().expect("is a name"), "tokens".parse().expect("is a name"))],
        overdue_ring_count: 1,
        approvals: Vec::new(),
    };
    [Answer::OpenItems(open), Answer::Certificates(report), Answer::KmipAuthorities(vec![vec![7; 40]])]
}
