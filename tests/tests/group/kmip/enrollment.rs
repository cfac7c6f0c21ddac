//! The certificates of KMIP clients: `client add` and `client renew` with the files of OpenSSL.

use super::script::KmipGroup;
use keyraft_client::tls::{provider, server_name};
use keyraft_core::domain::{GroupId, MemberId};
use keyraft_engine::transport::client_certificate::verifier;
use keyraft_engine::transport::pki;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::{new_key, restore};
use keyraft_tests::commands::remove_member;
use keyraft_tests::copy_folder;
use keyraft_tests::rotation::wait_for_generations;
use keyraft_tests::wall_clock::WallClock;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig,
    ServerConnection,
};
use std::sync::Arc;

const SCRIPT: &str = "kmip_enrollment.py";
const SETTINGS: &str = "kmip_tls12 = true";

#[tokio::test]
async fn clients_of_all_kinds_keep_their_keys_through_renewals_a_removal_and_a_restore() {
    let (mut kmip, mut restored) =
        (KmipGroup::prepare(&[Embedded; 2], SETTINGS), KmipGroup::prepare(&[Embedded], SETTINGS));
    let (public, private) = new_key(&restored.group, "recovery");
    kmip.group.create_group_with(&["--recovery-key", &public]).await;
    kmip.run(SCRIPT, &["add", "refuse", "repeat", "renew", "watch"]);

    let before = kmip.group.status(0).await.smk.current;
    remove_member(&kmip.group, "b").await;
    wait_for_generations(&kmip.group, 0, &[before.0 + 1]).await;
    kmip.run(SCRIPT, &["fetch"]);

    let file = restored.group.path("keys.backup").display().to_string();
    kmip.group.json(0, &["backup", "create", &file]).await;
    copy_folder(&kmip.group.path("clients"), &restored.group.path("clients"));
    drop(kmip);
    restored.group.json(0, &restore(&file, &private)).await;
    let mut clock = WallClock::new(&restored.group.path(""));
    restored.group.environment.extend(clock.environment());
    clock.advance(3 * 24);
    restored.group.start(0).await;
    restored.group.wait_in_sync().await;
    restored.run(SCRIPT, &["resume", "fetch", "after_three_days"]);

    restored.group.kill(0);
    restored.group.members[0].edit_config("kmip = ", "# kmip = ");
    restored.group.start(0).await;
    restored.group.wait_in_sync().await;
    let added = restored.group.json(0, &["client", "add", "early", "--kmip"]).await;
    assert!(added["warning"].to_string().contains("has a KMIP port"), "{added}");
}

#[test]
fn certificate_is_useless_without_its_key() {
    let [own, other] = [(); 2].map(|()| pki::new_tls_key().expect("is generated"));
    let (group, request) = (GroupId([1; 8]), pki::signing_request(&own).expect("is signed"));
    let (authority, authority_key) = pki::new_authority(group).expect("is created");
    let certificate = pki::sign(&authority, &authority_key, &request, MemberId(1), group).expect("is signed");
    let signed_by = |key: &[u8]| {
        let key = provider().key_provider.load_private_key(key.to_vec().try_into().expect("is PKCS#8"));
        Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            vec![certificate.clone().into()],
            key.expect("is a key"),
        )))
    };
    let mut roots = RootCertStore::empty();
    roots.add(authority.into()).expect("is a certificate");
    let handshake = |version, key: &[u8]| -> Result<bool, rustls::Error> {
        let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[version])?;
        let server = server.with_client_cert_verifier(verifier()).with_cert_resolver(signed_by(&own));
        let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version])?;
        let client = client.with_root_certificates(roots.clone()).with_client_cert_resolver(signed_by(key));
        let mut sides: [Connection; 2] = [
            ClientConnection::new(client.into(), server_name())?.into(),
            ServerConnection::new(server.into())?.into(),
        ];
        for from in [0, 1, 0, 1] {
            let mut flight = Vec::new();
            sides[from].write_tls(&mut flight).expect("writes");
            let mut rest = &flight[..];
            while !rest.is_empty() {
                sides[1 - from].read_tls(&mut rest).expect("reads");
                sides[1 - from].process_new_packets()?;
            }
        }
        Ok(!sides[1].is_handshaking() && sides[1].peer_certificates().is_some())
    };
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        assert_eq!(handshake(version, &own), Ok(true));
        assert_eq!(handshake(version, &other), Err(CertificateError::BadSignature.into()));
    }
}
