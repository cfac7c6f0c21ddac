//! Each choice of `KeySpec`, `ConnectOptions`, `MemberOptions` and `InviteOptions` has its effect.

use super::{one_member, options};
use keyraft::blocking::Group;
use keyraft::{
    ClientRole, ConnectOptions, Credentials, Error, GroupEvent, HostSettings, InviteOptions, KeySpec,
    Mechanism,
};
use std::time::Duration;

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[tokio::test]
async fn each_description_gives_a_key_of_its_type() -> Outcome {
    let (_dir, member) = one_member().await;
    let group = member.group().blocking();
    for (spec, mechanism) in [
        (KeySpec::ec_p256(), Mechanism::EcdsaSha256),
        (KeySpec::ec_p384(), Mechanism::EcdsaSha384),
        (KeySpec::ec_p521(), Mechanism::EcdsaSha512),
        (KeySpec::ed25519(), Mechanism::Eddsa),
        (KeySpec::hmac(32), Mechanism::HmacSha256),
    ] {
        let key = group.generate(spec)?;
        key.verify_with(mechanism, b"message", &key.sign(b"message")?)?;
    }
    let signing = group.generate(KeySpec::rsa(2048).sign_only())?;
    assert_eq!(signing.sign_with(Mechanism::RsaPkcsSha256, b"message")?.len(), 256);
    assert!(signing.encrypt(b"order 1").and_then(|encrypted| signing.decrypt(&encrypted)).is_err());
    let encrypting = group.generate(KeySpec::rsa(2048).encrypt_only())?;
    assert!(encrypting.encrypt(b"order 1").is_ok() && encrypting.sign(b"message").is_err());

    group.find_or_generate("exchange", KeySpec::ec_p256().derives())?;
    assert!(group.find_or_generate("exchange", KeySpec::ec_p256().sign_only()).is_err());
    Ok(())
}

#[cfg(feature = "post-quantum")]
#[tokio::test]
async fn each_post_quantum_description_gives_a_key_of_its_size() -> Outcome {
    let (_dir, member) = one_member().await;
    let group = member.group().blocking();
    for (spec, bytes) in [
        (KeySpec::ml_dsa_44(), 2420),
        (KeySpec::ml_dsa_65(), 3309),
        (KeySpec::ml_dsa_87(), 4627),
        (KeySpec::slh_dsa(keyraft::SlhDsa::Sha2_128f), 17088),
    ] {
        assert_eq!(group.generate(spec)?.sign(b"message")?.len(), bytes);
    }
    for (spec, bytes) in
        [(KeySpec::ml_kem_512(), 768), (KeySpec::ml_kem_768(), 1088), (KeySpec::ml_kem_1024(), 1568)]
    {
        let key = group.generate(spec)?;
        let (ciphertext, secret) = key.encapsulate()?;
        assert!(ciphertext.len() == bytes && key.decapsulate(&ciphertext)? == secret);
    }
    Ok(())
}

#[test]
fn mechanisms_and_events_describe_themselves() {
    assert_eq!(Mechanism::RsaPssSha256.name(), "rsa-pss-sha256");
    assert!(Mechanism::Eddsa.signs() && !Mechanism::AesGcm.signs());
    assert_eq!(Mechanism::Eddsa.keys(), "Ed25519, Ed448");
    assert!(Mechanism::EcdsaSha256.is_ecdsa() && !Mechanism::Eddsa.is_ecdsa());
    assert_eq!(Mechanism::AesGcm.prefix_bytes(), 12);
    assert_eq!(Mechanism::EcdsaSha384.token_input(b"message".to_vec()).len(), 48);
    assert_eq!(GroupEvent::PrimaryChanged(None).code(), Some("KR1003"));
}

#[tokio::test]
async fn each_way_to_name_members_connects() -> Outcome {
    const PIN: &str = "a long random PIN";
    let (dir, member) = one_member().await;
    let (group, path) = (member.group().blocking(), |name: &str| dir.path().join(name));
    group.admin().set_user_pin("default", PIN)?;
    let web = group.admin().add_client("web", "default", ClientRole::User)?;
    web.write_folder(path("web"))?;
    let [certificate, key, authority] =
        ["certificate", "key", "authority"].map(|name| std::fs::read(path(&format!("web/{name}.pem"))));
    let read = Credentials::from_pem(&certificate?, &key?, &authority?)?;
    let members = group.create_host_config("members", HostSettings::default())?;
    members.add_member("a")?;
    let address = format!("127.0.0.1:{}", members.servers()?[0].ports().az);

    std::fs::write(
        path("two.toml"),
        format!("[[group]]\nsockets = [{:?}]\n", path("a/keyraft.sock")).repeat(2),
    )?;
    let mut all = ConnectOptions::all_from_file(path("two.toml"))?;
    assert_eq!(all.len(), 2);
    all.push(web.connect_options().fixed_members());
    all.extend([&read, web.credentials()].map(|it| ConnectOptions::new().remote_member(&address, it)));
    for options in all {
        assert!(Group::connect_with(options.pin(PIN))?.keys()?.is_empty());
    }
    let no_operator = ConnectOptions::new().operator(path("alice"));
    assert!(matches!(no_operator, Err(Error::Refused(why)) if why.contains("keyraft operator add")));
    Ok(())
}

#[tokio::test]
async fn invited_member_is_removed_by_force_and_declared_off() -> Outcome {
    let (dir, member) = one_member().await;
    let admin = member.group().admin();
    assert!(admin.invite(InviteOptions::new().accept_token("c")).await?.starts_with("kr1"));
    let invitation = admin.invite(InviteOptions::new().life(Duration::from_secs(600))).await?;
    let second = options(dir.path(), "b").join(&invitation).await?;
    second.ready().await?;
    admin.force_remove_member("b").await?;
    assert_eq!(admin.members().await?.len(), 1);
    admin.declare_off("b").await?;
    Ok(admin.confirm_final().await?)
}

#[tokio::test]
async fn missing_library_and_short_domain_secret_are_named() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (valid, library) = (options(dir.path(), "a"), dir.path().join("libvendor.so"));
    for (options, cause) in [
        (valid.clone().token_library(&library, "shop"), "libvendor.so"),
        (valid.clone().token_slot(&library, 3), "libvendor.so"),
        (valid.domain("shop", "too short"), "MemberOptions::domain"),
    ] {
        let refused = options.create_group("shop").await.expect_err("is refused").to_string();
        assert!(refused.contains(cause), "{refused}");
    }
}
