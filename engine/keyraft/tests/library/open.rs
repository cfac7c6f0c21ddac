//! The one call at every start: alone and with peers, after changes of its arguments, and after losses.

use doc_group::address;
use keyraft::blocking::wait;
use keyraft::{Error, Member, MemberOptions, MemberOrigin, Peers, RecoveryKeyPair};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

const SECRET: &str = "a long random secret that all peers share";
const NEW_SECRET: &str = "the secret that replaces the first one";

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Three addresses in alphabetical order, and the directories of their members.
struct Site {
    dir: tempfile::TempDir,
    addresses: [String; 3],
}

impl Site {
    fn new() -> Self {
        keyraft_token::use_test_keys();
        let mut addresses = [(); 3].map(|()| address());
        addresses.sort();
        Self { dir: tempfile::tempdir().expect("creates a directory"), addresses }
    }

    fn path(&self, name: impl ToString) -> std::path::PathBuf {
        self.dir.path().join(name.to_string())
    }

    fn with(&self, at: usize, peers: Peers) -> MemberOptions {
        MemberOptions::new(self.path(at), &self.addresses[at]).peers(peers)
    }

    fn alone(&self, at: usize, secret: &str) -> MemberOptions {
        self.with(at, Peers::new(Vec::<String>::new(), secret))
    }

    fn all(&self) -> [MemberOptions; 3] {
        [0, 1, 2].map(|at| self.with(at, Peers::new(&self.addresses, SECRET)))
    }

    /// Forms a group with the value "first", and stops it.
    async fn stopped_group(&self) -> Outcome<[MemberOptions; 3]> {
        let members = open_all(&self.all()).await?;
        put(&members[0], "first").await?;
        for member in &members {
            assert_eq!(get(member).await?, "first");
        }
        for member in members {
            member.stop().await;
        }
        Ok(self.all())
    }

    async fn lose(&self, at: usize, member: Member) {
        member.stop().await;
        std::fs::remove_dir_all(self.path(at)).expect("deletes");
    }
}

async fn open_all([a, b, c]: &[MemberOptions; 3]) -> Outcome<[Member; 3]> {
    let members: [Member; 3] = tokio::try_join!(a.open(), b.open(), c.open())?.into();
    for member in &members {
        member.ready().await?;
    }
    Ok(members)
}

async fn put(member: &Member, text: &str) -> Outcome {
    member.group().values().put("k", text).await?;
    Ok(())
}

async fn get(member: &Member) -> Outcome<String> {
    Ok(String::from_utf8(member.group().values().get("k").await?.ok_or("is absent")?.data().to_vec())?)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, text: &str) {
    assert!(matches!(&result, Err(Error::Refused(why)) if why.contains(text)), "{result:?}");
}

async fn assert_fails(member: Member, text: &str) {
    let why = tokio::time::timeout(Duration::from_secs(60), member.failed()).await.expect("fails");
    assert!(why.contains(text), "{why}");
    assert_refused(member.group().values().put("k", "too late").await, "stopped");
    member.stop().await;
}

/// True if the call has no result for a time in which it has asked its peers several times.
async fn keeps_waiting(call: impl Future) -> bool {
    tokio::time::timeout(Duration::from_secs(4), call).await.is_err()
}

#[test]
fn program_without_a_runtime_opens_backs_up_and_restores() -> Outcome {
    let site = Site::new();
    let options = site.alone(0, SECRET);
    let member = wait(options.open())?;
    assert!(matches!(member.origin(), MemberOrigin::Created));
    let group = member.group().blocking();
    group.values().put("k", "first")?;
    assert_eq!(group.admin().partitions()?[0].keep_deleted, Duration::from_secs(7 * 86_400));
    assert!(!wait(member.has_recovery_key())?);

    let key: RecoveryKeyPair = wait(keyraft::create_recovery_key())?;
    assert!(!format!("{key:?}").contains("private"));
    key.write_folder(site.path("vault"))?;
    assert!(matches!(key.write_folder(site.path("vault")), Err(Error::Io(_))), "it replaces no key");
    assert_eq!(std::fs::metadata(site.path("vault/recovery.key"))?.mode() & 0o777, 0o600);
    assert_refused(group.admin().add_recovery_key(&key.private), "add_recovery_key");
    for _ in 0..2 {
        group.admin().add_recovery_key(&std::fs::read(site.path("vault/recovery.pem"))?)?;
    }
    let backup = group.admin().backup_to_file(site.path("backup"))?;
    group.values().put("k", "second")?;
    wait(member.stop());

    let restoring = options.clone().restore_if_empty(site.path("backup"), key.private.clone());
    let member = wait(restoring.open())?;
    assert_eq!(wait(get(&member))?, "second", "a member that exists is not replaced");
    assert!(matches!(member.origin(), MemberOrigin::Existing));
    wait(site.lose(0, member));

    let missing = options.restore_if_empty(site.path("other"), key.private);
    assert!(matches!(wait(missing.open()), Err(Error::Io(_))) && !missing.exists(), "it creates no group");
    let member = wait(restoring.open())?;
    assert!(
        matches!(member.origin(), MemberOrigin::Restored(restored) if restored.summary == backup.summary)
    );
    assert_eq!(wait(get(&member))?, "first");
    Ok(())
}

#[tokio::test]
async fn mistakes_are_refused_before_anything_is_created() {
    let site = Site::new();
    let [own, other, _] = &site.addresses;
    assert_refused(MemberOptions::new(site.path(0), own).open().await, "MemberOptions::peers");
    assert_refused(site.alone(0, "too short").open().await, "32");
    assert_refused(site.with(0, Peers::new([other], SECRET)).open().await, "lacks");
    assert_refused(site.alone(0, SECRET).token_library("libvendor.so", "shop").open().await, "token_pin");
    assert_refused(site.alone(0, SECRET).without_recovery_key().create_group("shop").await, "open");
    assert!(site.alone(0, SECRET).start().await.is_err());
    assert!(site.alone(0, SECRET).examine_survivor().await.is_err());
    assert!(!site.path(0).exists());
}

#[tokio::test]
async fn directory_opens_only_with_its_secret_which_can_be_replaced() -> Outcome {
    let site = Site::new();
    let members = open_all(&site.all()).await?;
    put(&members[0], "first").await?;
    let peers = Peers::new(&site.addresses, NEW_SECRET);
    let mut renewed = Vec::new();
    for (at, member) in members.into_iter().enumerate() {
        member.stop().await;
        assert_refused(site.with(at, peers.clone()).open().await, "previous_secret");
        let member = site.with(at, peers.clone().previous_secret(SECRET)).open().await?;
        member.ready().await?;
        renewed.push(member);
    }
    renewed.pop().ok_or("has three")?.stop().await;
    assert_refused(site.all()[2].open().await, "another secret");
    let member = site.with(2, peers.clone()).open().await?;
    assert_eq!(get(&member).await?, "first");

    // A new member derives its domain from the new secret, and may have mistyped that at first.
    site.lose(2, member).await;
    assert!(keeps_waiting(site.all()[2].open()).await);
    assert_eq!(get(&site.with(2, peers).open().await?).await?, "first");
    Ok(())
}

#[tokio::test]
async fn failed_start_with_a_new_secret_leaves_the_old_one() -> Outcome {
    let site = Site::new();
    site.alone(0, SECRET).open().await?.stop().await;
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let peers = Peers::new([&site.addresses[0]], NEW_SECRET).previous_secret(SECRET);
    let failed = site.with(0, peers).listen(taken.local_addr()?).open().await;
    assert!(matches!(&failed, Err(Error::Member(why)) if why.contains("cannot listen")), "{failed:?}");
    put(&site.alone(0, SECRET).open().await?, "first").await
}

#[tokio::test]
async fn group_with_another_label_is_joined() -> Outcome {
    let site = Site::new();
    let alone = Peers::new([&site.addresses[0]], SECRET);
    let founder = site.alone(0, SECRET).without_recovery_key().form_group("shop", &alone).await?;
    put(&founder, "first").await?;
    let second = site.with(1, Peers::new(&site.addresses[..2], SECRET)).open().await?;
    assert!(matches!(second.origin(), MemberOrigin::Joined));
    assert_eq!(get(&second).await?, "first");
    Ok(())
}

#[tokio::test]
async fn member_that_has_run_alone_stops_for_the_group_of_its_peers() -> Outcome {
    let site = Site::new();
    let all = site.stopped_group().await?;
    std::fs::remove_dir_all(site.path(2))?;
    let c = site.alone(2, SECRET).open().await?;
    put(&c, "stray").await?;
    c.stop().await;

    let c = all[2].open().await?;
    let a = all[0].open().await?;
    assert_fails(c, "cannot be merged").await;
    assert_refused(all[2].open().await, "cannot be merged");
    assert_refused(all[2].start().await, "cannot be merged");
    let b = all[1].open().await?;
    b.ready().await?;
    assert_eq!([get(&a).await?, get(&b).await?], ["first"; 2]);
    Ok(())
}

#[tokio::test]
async fn old_members_stop_if_a_peer_proves_a_later_epoch() -> Outcome {
    let site = Site::new();
    let all = site.stopped_group().await?;
    let c = all[2].force_quorum(&all[2].examine_survivor().await?).await?;
    assert_refused(all[0].open().await, "later epoch");
    assert_refused(all[0].examine_survivor().await, "already continued");
    c.stop().await;

    // With another secret, it proves nothing.
    let with = |new, old| site.with(2, Peers::new(&site.addresses, new).previous_secret(old));
    let c = with(NEW_SECRET, SECRET).open().await?;
    let (a, b) = tokio::try_join!(all[0].open(), all[1].open())?;
    c.stop().await;
    b.stop().await;

    let c = with(SECRET, NEW_SECRET).open().await?;
    assert_refused(all[1].open().await, "later epoch");
    assert_fails(a, "later epoch").await;
    put(&c, "second").await
}

#[tokio::test]
async fn abandoned_history_with_a_higher_epoch_does_not_stop_the_group() -> Outcome {
    let (site, key) = (Site::new(), keyraft::create_recovery_key().await?);
    let mut member = site.alone(2, SECRET).recovery_key(key.public.clone()).open().await?;
    put(&member, "first").await?;
    for backup in ["epoch-1", "epoch-2"].map(|name| site.path(name)) {
        member.group().admin().backup_to_file(&backup).await?;
        site.lose(2, member).await;
        member = site.alone(2, SECRET).restore_group(backup, key.private.clone()).await?.0;
    }
    member.stop().await;
    site.alone(0, SECRET).restore_group(site.path("epoch-1"), key.private.clone()).await?.0.stop().await;

    let [restored, _, abandoned] = site.all();
    let _running = abandoned.open().await?;
    put(&restored.open().await?, "second").await
}

#[tokio::test]
async fn own_pin_is_not_replaced() -> Outcome {
    let site = Site::new();
    let with_pin = site.alone(0, SECRET).token_pin("1234-token");
    let member = with_pin.open().await?;
    put(&member, "first").await?;
    member.stop().await;
    assert_refused(site.alone(0, SECRET).open().await, "token_pin");
    assert_eq!(get(&with_pin.open().await?).await?, "first");
    Ok(())
}

#[tokio::test]
async fn member_that_has_run_alone_moves_and_gets_peers_but_no_second_group() -> Outcome {
    let site = Site::new();
    let at_other_address = MemberOptions::new(site.path(2), address());
    for (options, text) in [
        (at_other_address.peers(Peers::new(Vec::<String>::new(), SECRET)), "kept"),
        (site.alone(1, SECRET), "given up"),
    ] {
        let member = options.open().await?;
        put(&member, text).await?;
        member.stop().await;
    }
    let [a, b, c] = site.all();
    let first = c.open().await?;
    first.ready().await?;
    assert_refused(b.open().await, "cannot be merged");
    std::fs::remove_dir_all(site.path(1))?;
    for member in <[Member; 2]>::from(tokio::try_join!(a.open(), b.open())?) {
        assert_eq!(get(&member).await?, "kept");
        assert_eq!(member.group().admin().members().await?.len(), 3);
    }
    Ok(())
}

#[tokio::test]
async fn backup_is_restored_only_if_all_peers_are_empty() -> Outcome {
    let (site, key) = (Site::new(), keyraft::create_recovery_key().await?);
    let plain = site.all().map(|options| options.recovery_key(key.public.clone()));
    let restoring = plain.clone().map(|it| it.restore_if_empty(site.path("backup"), key.private.clone()));
    let [a, b, c] = open_all(&plain).await?;
    put(&a, "in the backup").await?;
    a.group().admin().backup_to_file(site.path("backup")).await?;
    put(&a, "later").await?;

    site.lose(0, a).await;
    for secret in [NEW_SECRET, SECRET] {
        let options = site.with(0, Peers::new(&site.addresses, secret));
        assert_refused(
            options.restore_group(site.path("backup"), key.private.clone()).await,
            "nothing was restored",
        );
    }
    let a = restoring[0].open().await?;
    assert!(matches!(a.origin(), MemberOrigin::Joined));
    assert_eq!(get(&a).await?, "later");

    site.lose(0, a).await;
    site.lose(1, b).await;
    c.stop().await;
    let two = async { tokio::try_join!(restoring[0].open(), restoring[1].open()) };
    assert!(keeps_waiting(two).await, "the silent peer may have the group");
    std::fs::remove_dir_all(site.path(2))?;
    let without_at_first = [plain[0].clone(), plain[1].clone(), restoring[2].clone()];
    assert!(keeps_waiting(open_all(&without_at_first)).await, "a backup prevents a new group");
    assert!(plain.iter().all(|options| !options.exists()));

    for member in &open_all(&restoring).await? {
        assert_eq!(get(member).await?, "in the backup");
    }
    Ok(())
}

#[tokio::test]
async fn survivor_continues_and_empty_peers_join_it() -> Outcome {
    let site = Site::new();
    let all = site.all();
    let [a, b, c] = open_all(&all).await?;
    put(&c, "first").await?;
    assert_eq!(get(&c).await?, "first");
    assert!(matches!(all[2].examine_survivor().await, Err(Error::Member(_))), "it runs");
    c.stop().await;
    assert_refused(all[2].examine_survivor().await, "has not lost its majority");

    site.lose(0, a).await;
    site.lose(1, b).await;
    let survivor = all[2].examine_survivor().await?;
    let mut removed = survivor.removed.clone();
    removed.sort();
    assert_eq!(removed, site.addresses[..2]);
    let c = all[2].force_quorum(&survivor).await?;
    assert_eq!(get(&c).await?, "first");
    put(&c, "second").await?;

    let (a, b) = tokio::try_join!(all[0].open(), all[1].open())?;
    assert_eq!([get(&a).await?, get(&b).await?], ["second"; 2]);
    for member in [a, b, c] {
        member.stop().await;
    }
    assert!(matches!(all[2].force_quorum(&survivor).await, Err(Error::Refused(_))), "it has been used");
    Ok(())
}

#[tokio::test]
async fn directory_may_have_a_path_that_is_too_long_for_a_socket() -> Outcome {
    let site = Site::new();
    let (long, own) = (site.path("d".repeat(150)), &site.addresses[0]);
    let options = MemberOptions::new(&long, own).peers(Peers::new([own], SECRET));
    assert_refused(options.clone().socket(long.join("chosen.sock")).open().await, "shorter");
    let member = options.open().await?;
    put(&member, "first").await?;
    member.stop().await;

    let _member = options.open().await?;
    std::os::unix::fs::symlink(&long, site.path("short"))?;
    let client = keyraft::Group::connect([site.path("short/keyraft.sock")])?;
    assert!(client.values().get("k").await?.is_some());
    Ok(())
}

#[tokio::test]
async fn wrong_option_of_the_group_is_refused_with_the_right_ones() -> Outcome {
    let (_dir, member) = super::one_member().await;
    let admin = member.group().admin();
    assert_refused(admin.option("isolated").await, "isolated_service");
    assert_refused(admin.set_option("isolated_service", "stop").await, "serve or fence");
    admin.set_option("isolated_service", "fence").await?;
    assert_eq!(admin.option("isolated_service").await?, "fence");
    Ok(())
}
