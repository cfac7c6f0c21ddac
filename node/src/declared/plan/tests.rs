use super::*;
use crate::declared::file::Source;
use crate::output::{names, sample_group};
use keyraft_core::domain::{Principal, QuotaUsage, Resource};
use keyraft_protocol::{GroupSettings, QuotaRow};

/// Its member `a` lacks Ed25519.
fn group() -> Present {
    let (status, (options, members, host_configs, bindings)) = (sample_group(), Default::default());
    let settings = GroupSettings { group: status.group, options, members, host_configs, bindings };
    Present::new(status, settings, Vec::new())
}

fn changes(group: &Present, file: impl AsRef<[u8]>, prune: bool) -> Result<Vec<String>, String> {
    let (source, context) = (Source::new("f", file.as_ref()), Context { prune, ..Context::default() });
    let plan =
        source.parse().and_then(|file| plan(&file, group, &context).map_err(|fault| source.locate(fault)));
    Ok(names(plan.map_err(|error| error.to_string())?.steps.iter().map(|step| &step.change)))
}

#[test]
fn fault_is_reported_with_its_line() {
    for (text, line, why) in [
        ("\n[partition.a]", 2, "unknown field `partition`"),
        ("[partitions.a]\n[partitions.a]", 2, "duplicate"),
        ("[options]\nweak_keys = “allow”", 2, "U+201C"),
        ("[options]\naudit_uses = true\ncolour = 1", 3, "no option 'colour'"),
        ("[options]\naudit_keep_mib = 1", 2, "--prune"),
        ("[default_quotas]\nobjects = -1", 2, "a number from 0"),
        ("\n[partitions.A]", 2, "lowercase"),
        ("\n[partitions.demo]", 2, "token's label"),
        ("[partitions.a]\nquotas.connections = 1", 2, "objects, bytes, calls"),
        ("[partitions.a]\nunlocked_keys = 'refuse'", 2, "not locked"),
        ("[partitions.a]\n\n[partitions.a.keys.k]", 3, "needs a type"),
        ("[partitions.a]\nquotas.objects = 1\nkeys.k.type = 'ec:p256'", 3, "quota"),
        ("[partitions.a.keys]\nk = { type = 'ec:p256', only = ['wrap'] }", 2, "cannot have"),
        ("[partitions.a.keys]\nk = { type = 'ec:p256', only = [] }", 2, "uses"),
        (
            "[partitions.a.keys]\nj = { type = 'aes:128', id = '01' }\nk = { type = 'aes:128', id = '01' }",
            3,
            "this id",
        ),
        ("[partitions.a.keys]\n'key-ring/r/v1-0'.type = 'aes:256'", 2, "key_rings"),
        ("[partitions.a.keys]\n'Mu\u{308}ller'.type = 'aes:256'", 2, "U+0308"),
        ("[partitions.a.keys]\n'a\u{a0}b'.type = 'aes:256'", 2, "U+00A0"),
        ("[host_configs.h]\nservers = [\n'a:1',\n'nobody']", 4, "no member 'nobody'"),
        ("\n[host_configs.h]\ncall_deadline = '1s'", 2, "below the deadline"),
        ("[clients.c]\ngrants = [\n{ partition = 'b', role = 'user' }]", 3, "[partitions.b]"),
        ("[clients.c]\ncsr = 'c.csr'", 2, "PEM"),
        ("[partitions.a.keys]\nk = { type = 'aes:256', generate = false }", 2, "lacks this key"),
        ("[partitions.a.keys]\nk = { type = 'aes:256', fingerprint = 'ab' }", 2, "64 hexadecimal"),
        ("[partitions.a.key_rings]\nr.generate = false", 2, "lacks this key"),
        ("\n[clients.build-m1]", 2, "members' machines"),
        ("\n[clients.c]", 2, "needs a grant"),
        ("[clients.'uid:7']\ngrants = []", 2, "client revoke"),
    ] {
        let error = changes(&group(), text, false).expect_err(text);
        assert!(error.starts_with(&format!("f, line {line}: ")) && error.contains(why), "{text}: {error}");
    }
    assert!(
        !changes(&group(), "[partitions.a]\npin = 'pasted'", false)
            .expect_err("has no PINs")
            .contains("pasted")
    );
}

#[test]
fn keys_are_checked_with_the_options_of_the_same_file() {
    let mut group = group();
    group.status.feature_level = keyraft_core::domain::Release::BUILT.newest_level;
    for (kind, option) in [("rsa:1024", "weak_keys"), ("ed25519", "partial_keys")] {
        let key = format!("partitions.a.keys.k.type = '{kind}'");
        assert!(changes(&group, &key, false).is_err_and(|error| error.contains(kind)));
        let steps = changes(&group, format!("{key}\noptions.{option} = 'allow'"), false).expect(kind);
        assert_eq!(steps[0], format!("change option {option}: refuse -> allow"));
    }
}

#[test]
fn partition_of_a_locked_group_gets_only_keys_that_it_accepts() {
    let group = Present { is_locked: true, ..group() };
    let text = "[partitions.a]\nunlocked_keys = 'refuse'\nkeys.k.type = 'aes:256'\n";
    assert_eq!(
        changes(&group, text, false).expect("is locked")[1],
        "change partition a: unlocked-keys refuse"
    );
    let extractable = changes(&group, format!("{text}keys.k.extractable = true"), false);
    assert!(extractable.is_err_and(|error| error.contains("refuses unlocked keys")));
}

#[test]
fn files_of_editors_give_the_same_plan() {
    let text = "[partitions.a.keys.'Müller']\ntype = 'aes:256'\n";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [text.into(), windows.into(), utf16, text.replace('\n', "\r").into()] {
        assert_eq!(changes(&group(), bytes, false).expect("is valid")[1], "create key a/Müller: aes:256");
    }
    let latin1 = Vec::from_iter(text.chars().map(|c| c as u8));
    assert!(changes(&group(), latin1, false).is_err_and(|error| error.contains("save the file as UTF-8")));
}

#[test]
fn declared_quota_outlasts_a_new_default_and_a_reset() {
    let own = Some((Principal::of_user(7), QuotaUsage::default()));
    let quotas = [(None, 5), (own, 6)].map(|(client, calls)| QuotaRow {
        client,
        quotas: [(Resource::Objects, 9), (Resource::Calls, calls)].into(),
    });
    let group = Present { quotas: quotas.into(), ..group() };
    let file = |default| {
        format!("default_quotas = {{ objects = {default}, calls = 5 }}\nclients.'uid:7'.quotas.objects = 9")
    };
    let set_again = "change quotas uid:7: objects 9 -> 9";
    assert_eq!(changes(&group, file(9), false), Ok(Vec::new()));
    assert_eq!(
        changes(&group, file(1), false),
        Ok(names([set_again, "change quotas default: objects 9 -> 1"]))
    );
    assert_eq!(changes(&group, file(9), true), Ok(names(["remove quotas uid:7: calls 6 -> 5", set_again])));
}
