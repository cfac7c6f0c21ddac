use super::*;

fn read_text(text: &str) -> Result<Config, String> {
    let dir = tempfile::tempdir().expect("creates a directory");
    parse(text, dir.path())
}

#[test]
fn reads_groups_with_their_defaults() {
    let config =
        read_text("[[group]]\nsockets = ['/run/a', '/run/b']\n[[group]]\nsockets = ['/run/c']\nslot = 7")
            .expect("good");
    assert_eq!(config.groups[1].slot, 7);
    assert_eq!(config.groups[0].timeout, Duration::from_secs(20));
    assert_eq!(config.groups[0].ranking, Ranking::LeastBusy);
    assert_eq!(config.groups[0].replay_bytes_max, limits::OPERATION_DATA_MAX_BYTES);
}

#[test]
fn reads_rankings_and_weights() {
    for (name, ranking) in Ranking::NAMES {
        let text = format!(
            "[[group]]\nsockets = ['/run/a', '/run/b']\nranking = '{name}'\nweights = {{ '/run/b' = 3 }}"
        );
        let config = read_text(&text).expect("good");
        assert_eq!((config.groups[0].ranking, config.groups[0].weights()), (ranking, vec![1, 3]));
    }
}

#[test]
fn reads_clusters_in_their_order() {
    let config = read_text(
        "[[group]]\nfailover_threshold = 60\n[[group.cluster]]\nsockets = ['/run/a']\n[[group.cluster]]\n\
         sockets = ['/run/b', '/run/c']",
    )
    .expect("good");
    let group = &config.groups[0];
    assert_eq!(group.sockets, ["/run/a", "/run/b", "/run/c"].map(PathBuf::from));
    assert_eq!(group.clusters, Clusters::new(vec![0, 1, 1], 60));
}

#[test]
fn slot_ids_do_not_depend_on_other_groups() {
    let group =
        |name: &str| format!("[[group]]\nsockets = ['/run/{name}/1', '/run/{name}/2']\nha_only = false\n");
    let slots = |text: &str| {
        let config = read_text(text).expect("good");
        let groups = config.groups.iter().map(|group| group.slot);
        groups.chain(config.members.iter().map(|member| member.group.slot)).collect::<Vec<_>>()
    };
    let twice = slots(&[group("a"), group("a")].concat());
    assert!(twice[0] != twice[1], "two groups name the same member first: {twice:?}");
    let alone = slots(&group("b"));
    assert_eq!(alone, [alone[0], alone[0] + 1, alone[0] + 2]);
    let combined = slots(&[group("a"), group("b"), group("c")].concat());
    assert_eq!([combined[1], combined[5], combined[6]], alone[..]);
    assert!(combined.iter().all(|slot| i32::try_from(*slot).is_ok()), "{combined:?}");
    let different: std::collections::BTreeSet<_> = combined.iter().collect();
    assert_eq!(different.len(), combined.len());
    // Adding members at the end, locally or on other machines, does not change the id.
    let extended = group("b").replace("/2'", "/2', '/run/b/3'");
    assert_eq!(slots(&extended)[..3], alone[..]);
}

#[test]
fn member_slots_follow_the_group_slots() {
    let config = read_text(
        "[[group]]\nsockets = ['/run/a', '/run/b']\nha_only = false\nslot = 0\n[[group]]\nsockets = ['/run/c']\n\
         slot = 2\n[[group]]\nsockets = ['/run/d']\nha_only = false\nslot = 1",
    )
    .expect("good");
    let slots: Vec<_> =
        config.members.iter().map(|member| (member.group.slot, member.address.as_str())).collect();
    assert_eq!(slots, [(3, "/run/a"), (4, "/run/b"), (5, "/run/d")]);
    assert_eq!(config.members[1].group.sockets, [PathBuf::from("/run/b")]);
    let hidden = read_text("[[group]]\nsockets = ['/run/a']").expect("good");
    assert!(hidden.members.is_empty());
    let full = format!("[[group]]\nsockets = ['/run/a']\nha_only = false\nslot = {}", i64::MAX);
    assert_eq!(read_text(&full).map(|config| config.members[0].group.slot), Ok(1 << 63));
}

#[test]
fn errors_name_the_invalid_key() {
    let group = |keys: &str| format!("[[group]]\nsockets = ['/run/a']\n{keys}\n");
    for (text, key) in [
        (String::new(), "group"),
        ("[[group]]\nsockets = []".into(), "group.sockets"),
        ("[[group]]\nsockets = ['a']".into(), "group.sockets"),
        (group("timeout_ms = 1"), "group.timeout_ms"),
        (group("colour = 1"), "colour"),
        (group("ranking = 'best'"), "group.ranking"),
        (group("replay_bytes_max = 268435457"), "group.replay_bytes_max"),
        (group("weights = { '/run/b' = 1 }"), "group.weights"),
        (group("weights = { '/run/a' = 1001 }"), "group.weights"),
        (group("weights = { '/run/a' = 0 }"), "group.weights"),
        ("[[group]]".into(), "group.members"),
        (group("members = ['nowhere']"), "group.members"),
        (group("members = ['a:99999']"), "group.members"),
        (group("key = 'key.pem'"), "group.members"),
        (group("members = ['a:1']"), "group.key"),
        (group("members = ['a:1']\nkey = 'key.pem'"), "/key.pem"),
        (group("host_config = 'web'"), "group.host_config"),
        (group("failover_threshold = 60"), "group.failover_threshold"),
        (group("[[group.cluster]]\nsockets = ['/run/b']"), "group.cluster"),
        ("[[group]]\n[[group.cluster]]".into(), "cluster 1"),
        (
            "[[group]]\n[[group.cluster]]\nsockets = ['/run/b']\n[[group.cluster]]\nmembers = ['a:1']".into(),
            "group.cluster",
        ),
        ("[[group]]\n[[group.cluster]]\nsockets = ['/run/a', '/run/a']".into(), "named twice"),
        (
            "[[group]]\nfailover_threshold = 101\n[[group.cluster]]\nsockets = ['/run/b']".into(),
            "group.failover_threshold",
        ),
        (format!("{}{}", group("slot = 3"), group("slot = 3")), "group.slot"),
    ] {
        let error = read_text(&text).expect_err(&text);
        assert!(error.contains(key), "{error}");
    }
}

#[test]
fn world_readable_private_key_is_refused() {
    let dir = std::env::temp_dir().join(format!("keyraft-config-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("creates a directory");
    let key = dir.join("key.pem");
    let set = |mode| {
        std::fs::write(&key, "no key").expect("writes");
        std::fs::set_permissions(&key, PermissionsExt::from_mode(mode)).expect("sets the mode");
    };
    set(0o640);
    assert_eq!(check_private(&key), Ok(()));
    set(0o604);
    let error = check_private(&key).expect_err("is refused");
    std::fs::remove_dir_all(&dir).expect("is removed");
    assert!(error.contains("604") && error.contains("chmod"), "{error}");
}

#[test]
fn token_labels_fit_a_token_and_differ() {
    let read =
        |labels: &str| read_text(&format!("[[group]]\nsockets = ['/run/a']\ntoken_labels = {{ {labels} }}"));
    assert_eq!(read("ca = 'My Token 1'").expect("good").groups[0].token_labels["ca"], "My Token 1");
    for labels in ["ca = ' '", "ca = 'A', dns = 'A '", &format!("ca = '{}'", "ä".repeat(17))] {
        assert!(read(labels).expect_err(labels).starts_with("line 3: group.token_labels"));
    }
}
