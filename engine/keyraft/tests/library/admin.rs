//! Partitions, clients, PINs and backups from code.

use super::ciphers::assert_refused;
use super::key_rings::operator;
use super::{one_member, options, three_members};
use keyraft::operations::client_folder::certificate_files;
use keyraft::operations::files::NewFile;
use keyraft::operations::request;
use keyraft::{
    ClientRole, ConnectOptions, Error, Group, KeySpec, Member, NewClient, QuotaScope, Resource, blocking,
};
use keyraft_client::limits::PIN_TRIES_MAX;
use keyraft_client::operator_folder::{KEY, MEMBERS, format_members};
use keyraft_client::protocol::{BackupStatus, typed};
use keyraft_client::run_blocking;
use keyraft_client::text::to_pem;
use keyraft_engine::transport::pki;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const PIN: &str = "the user PIN";

fn connect(client: &NewClient, partition: &str, pin: &str) -> Group {
    let options = client.connect_options().partition(partition).pin(pin);
    Group::connect_with(options).expect("has members")
}

async fn sign(group: &Group, label: &str) -> Result<Vec<u8>, Error> {
    group.find(label).await?.sign("message").await
}

/// The partition "billing" with a PIN and the key "invoices", and its user "web".
async fn billing(member: &Member) -> NewClient {
    let admin = member.group().admin();
    admin.create_partition("billing").await.expect("creates");
    admin.set_user_pin("billing", PIN).await.expect("sets the PIN");
    let keys = member.partition("billing").expect("is a name");
    keys.generate(KeySpec::ec_p256().label("invoices")).await.expect("generates");
    admin.add_client("web", "billing", ClientRole::User).await.expect("adds")
}

/// A member that is not trusted or does not accept the certificate cannot be told from one that is down.
async fn assert_locked_out(client: &NewClient) {
    let options = client.connect_options().pin(PIN).timeout(Duration::from_secs(2));
    let result = sign(&Group::connect_with(options).expect("has members"), "invoices").await;
    assert!(matches!(result, Err(Error::Refused(_) | Error::Unavailable(_))), "{result:?}");
}

#[tokio::test]
async fn client_works_only_where_and_while_it_has_a_role() {
    let (_dir, member) = one_member().await;
    let (admin, web) = (member.group().admin(), billing(&member).await);
    admin.set_user_pin("default", PIN).await.expect("sets the PIN");
    member.group().generate(KeySpec::ec_p256().label("other")).await.expect("generates");

    let without_pin = Group::connect_with(web.connect_options()).expect("has members").keys().await;
    assert!(
        matches!(&without_pin, Err(Error::Refused(why)) if why.contains("ConnectOptions::pin")),
        "{without_pin:?}"
    );
    let as_web = connect(&web, "billing", PIN);
    let key = as_web.find("invoices").await.expect("is in its partition");
    let signature = key.sign("message").await.expect("signs");
    key.verify("message", signature).await.expect("is valid");
    assert!(matches!(as_web.find("other").await, Err(Error::NotFound(_))));
    assert_refused(sign(&connect(&web, "default", PIN), "other").await, "no partition 'default'");
    assert_refused(as_web.generate(KeySpec::aes(256)).await, "");
    admin.grant("web", "billing", ClientRole::Officer).await.expect("grants");
    as_web.generate(KeySpec::aes(256)).await.expect("an officer creates keys");

    admin.grant("web", "default", ClientRole::User).await.expect("grants");
    sign(&connect(&web, "default", PIN), "other").await.expect("signs there too");
    admin.revoke("web", "billing").await.expect("revokes");
    assert!(matches!(key.sign("message").await, Err(Error::Refused(_) | Error::NotFound(_))));
    let listed = admin.clients().await.expect("lists");
    assert_eq!(listed[0].grants, [("default".to_string(), ClientRole::User)].into());
    admin.grant("web", "billing", ClientRole::User).await.expect("grants");

    assert_refused(admin.add_client("web", "billing", ClientRole::User).await, "web");
    let replaced = admin.replace_client_key("web").await.expect("replaces");
    assert_locked_out(&web).await;
    sign(&connect(&replaced, "billing", PIN), "invoices").await.expect("keeps its roles");
    admin.remove_client("web").await.expect("removes");
    assert_locked_out(&replaced).await;
    assert!(matches!(admin.remove_client("web").await, Err(Error::NotFound(_))));
    assert!(matches!(admin.add_client("db", "none", ClientRole::User).await, Err(Error::NotFound(_))));
    assert!(admin.clients().await.expect("lists").is_empty());
}

#[tokio::test]
async fn only_operators_manage_and_a_folder_connects() {
    let (dir, member) = one_member().await;
    let (web, folder) = (billing(&member).await, dir.path().join("web"));
    web.write_folder(&folder).expect("writes");
    let mode = |path: &Path| path.metadata().expect("exists").permissions().mode() & 0o777;
    assert_eq!((mode(&folder), mode(&folder.join("key.pem"))), (0o700, 0o600));
    assert!(matches!(web.write_folder(&folder), Err(Error::Io(why)) if why.contains("already exists")));
    assert!(!format!("{web:?}").contains("PRIVATE"));

    let of_file = ConnectOptions::from_file(folder.join("client.toml")).expect("is the module's file");
    let with_pin = Group::connect_with(of_file.clone().pin(PIN)).expect("has members");
    sign(&with_pin, "invoices").await.expect("signs");
    assert_refused(with_pin.admin().create_partition("own").await, "a user PIN does not permit");
    let without_pin = Group::connect_with(of_file.clone()).expect("has members").admin();
    assert_refused(without_pin.grant("web", "default", ClientRole::Officer).await, "");
    assert_refused(without_pin.set_user_pin("billing", "its own PIN").await, "");
    assert_refused(without_pin.backup(Vec::new()).await, "");

    // The partition of a handle does not have to exist.
    let socket = ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).partition("later");
    let admin = blocking::Group::connect_with(socket).expect("has members").admin();
    admin.create_partition("later").expect("creates");
    admin.set_certificate_login("web", true).expect("is set");
    sign(&Group::connect_with(of_file.pin("")).expect("has members"), "invoices")
        .await
        .expect("needs no PIN");
}

/// Does what `keyraft operator add` does, and connects with the folder.
pub fn remote_operator(dir: &Path, name: &str, is_read_only: bool) -> Group {
    let (local, folder, key) = (operator(dir), dir.join(name), pki::new_tls_key().expect("is a key"));
    let signing_request = pki::signing_request(&key).expect("is signed");
    let add = typed::add_operator(name.parse().expect("is a name"), signing_request, is_read_only);
    let [certificate, authority] = certificate_files(&run_blocking(request(&local, add)).expect("adds"), &[]);
    let members = NewFile::public(MEMBERS, format_members(&run_blocking(local.settings()).expect("reads")));
    std::fs::create_dir(&folder).expect("creates a directory");
    for file in [certificate, authority, members, NewFile::secret(KEY, to_pem("PRIVATE KEY", &key).into())] {
        file.write(&folder).expect("writes");
    }
    Group::connect_with(ConnectOptions::new().operator(folder).expect("is complete")).expect("has members")
}

#[tokio::test]
async fn remote_operator_manages_and_a_read_only_one_only_looks() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = three_members(dir.path()).await;
    let ann = remote_operator(dir.path(), "ann", false).admin();
    let viewer = remote_operator(dir.path(), "viewer", true).admin();
    ann.create_partition("billing").await.expect("creates");
    ann.set_user_pin("billing", PIN).await.expect("sets the PIN");
    let web = ann.add_client("web", "billing", ClientRole::Officer).await.expect("adds");
    connect(&web, "billing", PIN).generate(KeySpec::aes(256)).await.expect("generates");

    assert_eq!(viewer.members().await.expect("lists").len(), 3);
    assert_eq!(viewer.clients().await.expect("lists")[0].name, "web");
    assert_refused(viewer.remove_client("web").await, "read-only");
    assert_refused(viewer.invite(Default::default()).await, "read-only");
    assert_refused(viewer.force_remove_member("c").await, "read-only");

    members.remove(2).stop().await;
    assert!(matches!(ann.remove_member("c").await, Err(Error::NotFinal { .. })));
    ann.declare_off("c").await.expect("is recorded");
    let invitation = ann.invite(Default::default()).await.expect("invites");
    options(dir.path(), "d").join(&invitation).await.expect("joins");
}

#[tokio::test]
async fn partitions_keep_their_guards_and_quotas_limit() {
    let (_dir, member) = one_member().await;
    let (admin, day) = (member.group().admin(), Duration::from_secs(86_400));
    admin.set_keep_deleted("default", day).await.expect("is set");
    let web = billing(&member).await;
    let listed = admin.partitions().await.expect("lists").remove(1);
    assert_eq!((listed.keep_deleted, listed.quotas.used_objects), (day, 2));
    assert_eq!(listed.grants, [("web".to_string(), ClientRole::User)].into());
    assert_refused(admin.create_partition("billing").await, "billing");
    assert_refused(admin.create_partition("Billing").await, "not valid");
    assert_refused(admin.delete_partition("billing").await, "billing");
    assert_refused(admin.delete_partition("default").await, "cannot be deleted");

    admin.grant("web", "billing", ClientRole::Officer).await.expect("grants");
    let as_web = connect(&web, "billing", PIN);
    for (scope, used) in [(QuotaScope::Client("web".into()), 0), (QuotaScope::Partition("billing".into()), 3)]
    {
        admin.set_quota(scope.clone(), Resource::Objects, Some(used)).await.expect("is set");
        let quotas = admin.quotas(scope.clone()).await.expect("are read");
        assert_eq!((quotas.objects, quotas.used_objects), (Some(used), used));
        assert_refused(as_web.generate(KeySpec::aes(256)).await, "quota");
        admin.reset_quotas(scope.clone()).await.expect("resets");
        as_web.generate(KeySpec::aes(256)).await.expect("has room again");
        assert_refused(admin.set_quota(scope, Resource::Calls, Some(0)).await, "out of range");
    }
    for scope in [QuotaScope::Client("none".into()), QuotaScope::Partition("none".into())] {
        assert!(matches!(admin.quotas(scope.clone()).await, Err(Error::NotFound(_))));
        assert!(matches!(admin.set_quota(scope, Resource::Objects, None).await, Err(Error::NotFound(_))));
    }
}

#[tokio::test]
async fn pins_are_replaced_and_unlock_a_client() {
    let (_dir, member) = one_member().await;
    let (admin, web) = (member.group().admin(), billing(&member).await);
    let log_in = async |pin: &str| sign(&connect(&web, "billing", pin), "invoices").await;
    for _ in 0..PIN_TRIES_MAX {
        assert!(matches!(log_in("a wrong PIN").await, Err(Error::WrongPin(_))));
    }
    assert!(matches!(log_in(PIN).await, Err(Error::WrongPin(_))), "it is locked out");
    let hour = Duration::from_secs(3600);
    admin.rotate_user_pin("billing", PIN, hour).await.expect("unlocks");
    let running = connect(&web, "billing", PIN);
    sign(&running, "invoices").await.expect("is unlocked");

    admin.rotate_user_pin("billing", "the second PIN", hour).await.expect("rotates");
    sign(&running, "invoices").await.expect("keeps its login");
    log_in("the second PIN").await.expect("is valid too");
    assert_refused(admin.rotate_user_pin("billing", "the third PIN", hour).await, "cannot keep two");
    for partition in ["billing", "default"] {
        assert_refused(admin.set_user_pin(partition, "123").await, "PIN");
    }
    admin.set_user_pin("billing", "the third PIN").await.expect("sets");
    assert!(matches!(sign(&running, "invoices").await, Err(Error::WrongPin(_))));
    log_in("the third PIN").await.expect("is the only one");
}

#[tokio::test]
async fn changes_happen_once_while_the_primary_is_lost() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = three_members(dir.path()).await;
    let admin = Group::connect(super::sockets(dir.path())).expect("has members").admin();
    let mut calls = tokio::task::JoinSet::new();
    for number in 0..8 {
        let (admin, name) = (admin.clone(), format!("p{number}"));
        // A second execution would be refused, because the name is taken.
        calls.spawn(async move {
            admin.create_partition(&name).await?;
            admin.add_client(&name, &name, ClientRole::User).await
        });
    }
    calls.join_next().await.expect("has calls").expect("does not panic").expect("succeeds");
    drop(members.remove(0));
    for result in calls.join_all().await {
        result.expect("succeeds once");
    }
    assert_eq!(admin.clients().await.expect("lists").len(), 8);
    assert_eq!(admin.partitions().await.expect("lists").len(), 9);
}

/// Takes every byte, and then loses them.
#[derive(Debug)]
struct FullDisk;

impl Write for FullDisk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }
}

fn last_backup(dir: &Path) -> BackupStatus {
    run_blocking(request(&operator(dir), typed::backup_status())).expect("answers")
}

#[tokio::test]
async fn backup_counts_when_it_is_stored_and_restores_the_group() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let path = |name: &str| dir.path().join(name);
    let read = |name: &str| std::fs::read(path(name)).expect(name);
    let script = "openssl genrsa -out private 2048; openssl rsa -in private -pubout -out public
        openssl rsa -in private -outform DER -out der; openssl genrsa -out other 2048";
    let made = Command::new("sh").args(["-ec", script]).current_dir(dir.path()).output().expect("runs");
    assert!(made.status.success(), "{made:?}");
    let member = options(dir.path(), "a").recovery_key(read("public")).create_group("test").await;
    let member = member.expect("creates a group");
    let (admin, web) = (member.group().admin(), billing(&member).await);
    let signature = sign(&connect(&web, "billing", PIN), "invoices").await.expect("signs");

    assert!(matches!(admin.backup(FullDisk).await, Err(Error::Io(_))));
    assert!(
        matches!(admin.backup_to_file(path("private")).await, Err(Error::Io(why)) if why.contains("exists"))
    );
    let (mut in_memory, bytes) = admin.backup(Vec::new()).await.expect("is written");
    assert_eq!((last_backup(dir.path()).last, in_memory.is_recorded), (None, false));
    admin.record_backup(&mut in_memory).await.expect("is recorded");
    assert_eq!(last_backup(dir.path()).newer_keys, 0);
    member.group().generate(KeySpec::aes(256)).await.expect("generates");
    assert_eq!(last_backup(dir.path()).newer_keys, 1);
    let backup = admin.backup_to_file(path("backup")).await.expect("is written");
    assert!(backup.is_recorded && backup.has_quorum && backup.warnings.is_empty(), "{backup:?}");
    assert_eq!((last_backup(dir.path()).newer_keys, backup.summary.objects), (0, 3));
    member.stop().await;

    std::fs::write(path("whole"), &bytes).expect("writes");
    std::fs::write(path("cut"), &bytes[..bytes.len() - 1]).expect("writes");
    assert_eq!(blocking::verify_backup(path("whole"), &read("der")).expect("is intact"), in_memory.summary);
    let new = options(dir.path(), "new");
    for (file, key) in [("cut", "private"), ("backup", "other"), ("backup", "public")] {
        assert_refused(new.restore_group(path(file), read(key)).await.map(drop), "");
        assert!(!path("new").exists());
    }
    let (member, restored) = new.restore_group(path("backup"), read("private")).await.expect("restores");
    assert_eq!((restored.summary, restored.unsupported), (backup.summary, Vec::new()));
    let admin = member.group().admin();
    let as_web = connect(&admin.replace_client_key("web").await.expect("is still a client"), "billing", PIN);
    sign(&as_web, "invoices").await.expect("signs");
    as_web
        .find("invoices")
        .await
        .expect("is found")
        .verify("message", signature)
        .await
        .expect("is the same key");
    assert_refused(admin.record_backup(&mut in_memory).await, "before a restore");
}

#[tokio::test]
async fn group_without_a_recovery_key_leaves_no_backup_file() {
    let ((_dir, member), out) = (one_member().await, tempfile::tempdir().expect("creates a directory"));
    assert_refused(
        member.group().admin().backup_to_file(out.path().join("backup")).await,
        "nothing could decrypt a backup",
    );
    assert_eq!(out.path().read_dir().expect("lists").count(), 0);
}
