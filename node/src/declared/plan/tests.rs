use super::*;
use crate::declared::file::Source;
use crate::declared::present::by_client;
use crate::output::{names, sample_group};
use keyraft_core::domain::{
    ApprovalRule, ClientRecord, ClientRole, Feature, Fingerprint, LoginMethod, OperatorRole, OperatorScope,
    Principal, QuotaUsage, Resource, RuleScope,
};
use keyraft_protocol::{ClientRow, GroupSettings, QuotaRow};

/// Its member `a` lacks Ed25519.
fn group() -> Present {
    let (status, (options, members, host_configs, bindings)) = (sample_group(), Default::default());
    let settings = GroupSettings { group: status.group, options, members, host_configs, bindings };
    Present::new(status, settings, Vec::new())
}

fn changes(group: &Present, file: impl AsRef<[u8]>, prune: bool) -> Result<Vec<String>, String> {
    let source = Source::read("f", file.as_ref()).map_err(|error| error.to_string())?;
    let file = source.parse().map_err(|error| error.to_string())?;
    let context = Context { prune, may_shorten_audit_log: prune, ..Context::default() };
    let mut plan = plan(&file, group, &context).map_err(|fault| source.locator()(fault).to_string())?;
    match plan.faults.pop() {
        Some(fault) => Err(source.locator()(fault).to_string()),
        None => Ok(names(plan.steps.iter().map(|step| &step.change))),
    }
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
        ("[partitions.a.keys]\n'web '.type = 'aes:256'", 2, "ends with a space"),
        ("\n[partitions.a.keys.www.example.com]\ntype = 'aes:256'", 2, "in quotes"),
        ("[partitions.a.keys]\nwww.example.com.type = 'aes:256'", 2, "in quotes"),
        ("[clients.c]\noverlap = '7'", 2, "with a unit"),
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
    for bytes in [text.into(), windows.into(), utf16] {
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
    let group = Present { quotas: by_client(quotas.into()), ..group() };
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

/// An earlier release has added these users of `shop`, for which there may be a limited operator.
fn group_with_old_clients(clients: &[&str], has_team: bool) -> Present {
    let (mut group, name) = (group(), |text: &str| text.parse::<Name>().expect("is a name"));
    group.status.feature_level = Feature::ClientOrigins.level();
    for client in clients {
        let (tls, login) = (Fingerprint::of(client.as_bytes()), LoginMethod::Pin);
        group.clients.insert(name(client), ClientRow { name: name(client), tls, host_config: None, login });
        group.records.insert(name(client), ClientRecord::default());
        group.grants.insert(Principal::of_application(&name(client)), vec![(name("shop"), ClientRole::User)]);
    }
    let role = OperatorRole::Full(OperatorScope::Partitions([name("shop")].into()));
    group.operators.extend(has_team.then(|| (name("team"), role)));
    group
}

#[test]
fn client_of_an_earlier_release_is_doubted_only_where_a_limited_operator_can_have_added_it() {
    let file = "[partitions.pay]\n[clients.c]\ngrants = [{ partition = 'pay', role = 'user' }]\n";
    let granted = |group, file: &str| changes(&group, file, true).map(|steps| steps.join("; "));
    let steps =
        "remove grant c: user of shop; create partition pay: keep_deleted off; create grant c: user of pay";
    assert_eq!(granted(group_with_old_clients(&["c"], false), file).as_deref(), Ok(steps));
    assert!(
        granted(group_with_old_clients(&["c"], true), file).is_err_and(|why| why.contains("operator:team"))
    );
    let mut without_grants = group_with_old_clients(&["c"], true);
    without_grants.grants.clear();
    assert!(granted(without_grants, file).is_err_and(|why| why.contains("operator:team")));
    let named = format!("{file}tls_key = '{}'", crate::encoding::hex(&Fingerprint::of(b"c").0));
    assert_eq!(granted(group_with_old_clients(&["c"], true), &named).as_deref(), Ok(steps));
}

#[test]
fn client_of_an_earlier_release_with_a_machines_name_stays_with_a_warning() {
    let context = Context { prune: true, ..Context::default() };
    let plan =
        plan(&Declared::default(), &group_with_old_clients(&["a-m9", "web"], false), &context).expect("fits");
    assert_eq!(names(plan.steps.iter().map(|step| &step.change)), ["remove client web"]);
    assert!(plan.warnings[0].contains("client set a-m9 --machine"), "{:?}", plan.warnings);
}

#[test]
fn full_group_is_planned_and_a_removal_makes_room() {
    let clients = Vec::from_iter((0..10_000).map(|number| format!("c{number}")));
    let group = group_with_old_clients(&Vec::from_iter(clients.iter().map(String::as_str)), false);
    let table = |name| {
        format!("[clients.{name}]\nlogin = 'pin'\ngrants = [{{ partition = 'shop', role = 'user' }}]\n")
    };
    let file =
        format!("[partitions.shop]\n{}", String::from_iter((1..=10_000).map(|it| table(format!("c{it}")))));
    assert!(
        changes(&group, &file, false).is_err_and(|why| why.contains("10001 would exceed the limit of 10000"))
    );
    let steps = changes(&group, &file, true).expect("has room");
    assert!(
        steps.len() == 3 && steps[0] == "remove client c0" && steps[2].starts_with("create client c10000")
    );
}

/// The names of the steps: `+` joins those of a chain, a space the chains of a stage, and `;` the stages.
fn stages(group: &Present, file: &str) -> String {
    let file = Source::read("f", file.as_bytes()).and_then(|source| source.parse()).expect("is valid");
    let Ok(plan) = plan(&file, group, &Context { prune: true, ..Context::default() }) else {
        panic!("has no plan")
    };
    let chain = |chain: &Chain<'_>| names(chain.iter().map(|step| &step.change.name)).join("+");
    names(plan.stages().iter().map(|stage| names(stage.iter().map(chain)).join(" "))).join("; ")
}

#[test]
fn only_neighbouring_keys_or_clients_are_made_at_the_same_time() {
    let file = "[partitions.p.keys]
        a = { type = 'aes:256', audit_uses = true }
        b.type = 'ec:p256'
        c.type = 'rsa:2048'
        d.type = 'rsa:2048'
        e.type = 'aes:128'
        [partitions.q]
        [clients]
        x.grants = [{ partition = 'p', role = 'user' }, { partition = 'q', role = 'user' }]
        y.grants = [{ partition = 'q', role = 'user' }]";
    let mut group = group_with_old_clients(&["old", "older"], false);
    assert_eq!(stages(&group, file), "old; older; p; p/a+p/a p/b; p/c; p/d; p/e; q; x+x y");
    let rule = ApprovalRule { required: 2, operators: BTreeSet::new(), life_seconds: 60 };
    group.rules.active.insert(RuleScope::Group, rule);
    assert_eq!(stages(&group, file), "old; older; p; p/a+p/a; p/b; p/c; p/d; p/e; q; x+x; y");
}
