use super::schema::{Key, all_keys};
use super::*;
use keyraft_token::TokenSettings;
use std::time::Duration;

const MINIMAL: &str = r#"
[member]
name = "a"
data = "data"
listen = "127.0.0.1:7400"
[token]
module = "embedded"
pin_file = "pin"
[domain]
name = "d"
secret_file = "secret"
"#;

fn parse(text: &str) -> Result<Config> {
    Config::parse(Path::new("/etc/keyraft/keyraft.toml"), text)
}

/// A valid file in which one key is replaced by `value` (TOML) or removed.
fn with(section: &str, name: &str, value: Option<&str>) -> String {
    // The keys of this section are valid only together.
    let with_peers = MINIMAL.replace("[token]", "advertise = 'a.internal:7400'\n[token]")
        + "[formation]\npeers = ['a.internal:7400', 'b:1']\nsecret_env = 'S'";
    let base = if section == "formation" { &with_peers } else { MINIMAL };
    let mut table: toml::Table = base.parse().expect("is TOML");
    let inner = section.split('.').fold(&mut table, |outer, name| {
        let entry = outer.entry(name).or_insert_with(|| toml::Value::Table(toml::Table::new()));
        entry.as_table_mut().expect("is a section")
    });
    match value {
        None => drop(inner.remove(name)),
        Some(value) => {
            let one: toml::Table = format!("{name} = {value}").parse().expect("is TOML");
            inner.extend(one);
        }
    }
    toml::to_string(&table).expect("writes")
}

fn with_key(key: &Key, value: Option<&str>) -> String {
    with(&key.path[..key.path.len() - 1].join("."), key.name(), value)
}

#[test]
fn minimal_configuration_is_valid() {
    let config = parse(MINIMAL).expect("is good");
    assert_eq!(config.member.dir, Path::new("/etc/keyraft/data"));
    assert_eq!(config.member.socket, Path::new("/etc/keyraft/data/keyraft.sock"));
    assert_eq!(config.member.advertise, "127.0.0.1:7400");
    assert_eq!(config.member.module(), None);
    assert_eq!(config.token_pin, Some(SecretSource::File("/etc/keyraft/pin".into())));
    assert_eq!(config.member.timings.heartbeat, limits::RAFT_HEARTBEAT);
}

#[test]
fn pin_key_is_the_only_source_of_both_secrets() {
    let text = |source: &str| {
        let key = format!("pin_key = 'pkcs11:?module-path=/m.so&pin-source={source}'");
        MINIMAL.replace("pin_file = \"pin\"", &key).replace("secret_file", "# secret_file")
    };
    for (source, expected) in [
        ("file:p", SecretSource::File("/etc/keyraft/p".into())),
        ("file:///p", SecretSource::File("/p".into())),
        ("/p", SecretSource::File("/p".into())),
        ("env:P", SecretSource::Environment("P".into())),
        ("credential:p", SecretSource::Credential("p".into())),
    ] {
        let config = parse(&text(source)).expect(source);
        assert_eq!(config.token_pin.as_ref(), Some(&config.domain_secret));
        let SecretSource::Sealed { device_pin, .. } = config.domain_secret else { panic!("is not sealed") };
        assert_eq!(device_pin, Some(Box::new(expected)));
    }
    let sources = ["|/bin/ask", "file://host/p", "https://host/p", "env:", "credential:../p"];
    for (text, reason) in sources.map(|source| (text(source), "invalid pin-source")).into_iter().chain([
        (text("p").replace("# secret_file", "secret_file"), "another source"),
        (text("p").replace("[token]", "[token]\npin_env = 'P'"), "another source"),
        (text("p").replace("embedded", "/m.so"), "only for"),
    ]) {
        assert!(parse(&text).expect_err(&text).message.contains(reason), "{text}");
    }
}

#[test]
fn example_configuration_is_valid() {
    // It contains a placeholder that must not be used.
    let error = parse(&example()).expect_err("is not finished");
    assert!(error.message.contains("'member.advertise'") && error.message.contains("placeholder"), "{error}");
    let config = parse(&example().replace("a.example.net", "a.internal")).expect("the example is good");
    assert_eq!(config.member.name, "a");
    assert!(all_keys().len() > 50);
    for key in all_keys() {
        let name = key.name();
        assert!(example().contains(&format!("{name} = ")), "{name} is in the example");
        // All commented-out examples are valid as well.
        if !key.is_shown() && !name.starts_with("pin_") && !name.starts_with("secret_") {
            let text = with_key(&key, Some(&key.example())).replace("embedded", "/x.so");
            parse(&text).unwrap_or_else(|e| panic!("{:?}: {e}", key.path));
        }
    }
}

/// Every key with a value of the wrong type: the error contains the file, the key and the expected value.
#[test]
fn wrong_value_type_is_reported_for_every_key() {
    for key in all_keys() {
        let flag = if key.example().parse::<bool>().is_ok() { "\"true\"" } else { "true" };
        for invalid in ["1.5", flag, "[true]", "{ x = 1 }", "\"\""] {
            let problem = parse(&with_key(&key, Some(invalid))).expect_err(key.name());
            assert_eq!(problem.exit, Exit::Config);
            let full = format!("'{}'", key.path.join("."));
            assert!(problem.message.starts_with("/etc/keyraft/keyraft.toml: "), "{problem}");
            assert!(problem.message.contains(&full), "{invalid}: {problem}");
            assert!(problem.help.contains(&key.example()), "{problem}");
        }
    }
}

#[test]
fn error_names_the_line_but_not_a_misplaced_secret() {
    let lines = [
        "slot = 'hunter2'",
        "login = 'hunter2'",
        "pin = 'hunter2'",
        "use_timeout_ms = 'hunter2'",
        "dialect = 'hunter2'",
        "environment = { 'PIN=hunter2' = '' }",
    ];
    for line in lines {
        let problem =
            parse(&MINIMAL.replace("[token]", &format!("[token]\n{line}"))).expect_err(line).to_string();
        assert!(problem.contains("line 7: key 'token.") && !problem.contains("hunter2"), "{problem}");
    }
}

#[test]
fn missing_required_key_is_reported() {
    let required = Vec::from_iter(all_keys().into_iter().filter(|key| key.is_required));
    assert_eq!(required.len(), 5);
    for key in required {
        let problem = parse(&with_key(&key, None)).expect_err(key.name());
        assert!(problem.message.contains(&format!("'{}' is missing", key.path.join("."))), "{problem}");
        assert!(problem.help.contains(&key.example()), "{problem}");
    }
    assert!(parse("").expect_err("is refused").message.contains("member.name"));
}

#[test]
fn protected_login_needs_no_pin_source() {
    let library = MINIMAL.replace("\"embedded\"", "\"/x.so\"");
    let protected = library.replace("pin_file = \"pin\"", "login = \"protected\"");
    assert_eq!(parse(&protected).expect("is good").token_pin, None);
    let both = library.replace("pin_file", "login = \"protected\"\npin_file");
    assert!(parse(&both).expect_err("is refused").message.contains("'token.login'"));
    let embedded = MINIMAL.replace("pin_file = \"pin\"", "login = \"protected\"");
    assert!(parse(&embedded).expect_err("is refused").message.contains("embedded token"));
    let neither = library.replace("pin_file = \"pin\"", "login = \"pin\"");
    assert!(parse(&neither).expect_err("is refused").message.contains("'token.pin_file' has no source"));
}

#[test]
fn one_port_may_be_used_at_different_addresses() {
    parse(&with("member", "http", Some("\"127.0.0.2:7400\""))).expect("is valid");
}

/// Invalid values of the right type: (section, key, value, the key in the error, part of the solution).
#[test]
fn invalid_values_are_reported_with_their_key() {
    let long = format!("\"{}\"", "x".repeat(300));
    let deep = format!("\"/{}\"", "x".repeat(120));
    let cases = [
        ("member", "nmae", "\"a\"", "member.nmae", "name, data, listen"),
        ("membre", "name", "\"a\"", "membre", "member, token"),
        ("member", "name", long.as_str(), "member.name", "shorter"),
        ("member", "name", "\"a\\nb\"", "member.name", "control characters"),
        ("member", "listen", "\"localhost\"", "member.listen", "0.0.0.0:7400"),
        ("member", "listen", "\"0.0.0.0:7400\"", "member.advertise", "host:port"),
        ("member", "kmip", "\"5696\"", "member.kmip", "0.0.0.0:5696"),
        ("member", "kmip_names", "['kms:5696']", "member.kmip_names", "without ports"),
        ("member", "http", "\"8200\"", "member.http", "0.0.0.0:8200"),
        ("member", "http", "\"127.0.0.1:7400\"", "member.http", "a port of its own"),
        ("member", "kmip", "\"0.0.0.0:7400\"", "member.kmip", "a port of its own"),
        ("member", "metrics", "\"127.0.0.1:7400\"", "member.metrics", "a port of its own"),
        ("member", "http_names", "['keys:8200']", "member.http_names", "without ports"),
        ("member", "metrics", "\"9464\"", "member.metrics", "127.0.0.1:9464"),
        ("member", "advertise", "\"a\"", "member.advertise", "192.0.2.7:7400"),
        ("member", "advertise", "\"a:0\"", "member.advertise", "192.0.2.7:7400"),
        ("member", "advertise", "\"a b:1\"", "member.advertise", "192.0.2.7:7400"),
        ("member", "advertise", "\"0.0.0.0:7400\"", "member.advertise", "this machine"),
        ("member", "advertise", "\"[::]:7400\"", "member.advertise", "this machine"),
        ("member", "advertise", "\"B.Example.COM:7400\"", "member.advertise", "this machine"),
        ("member", "advertise", "\"host.invalid:7400\"", "member.advertise", "this machine"),
        ("member", "socket", deep.as_str(), "member.socket", "shorter"),
        ("token", "pin_env", "\"PIN\"", "token.pin_file", "exactly one"),
        ("domain", "secret_env", "\"S\"", "domain.secret_file", "exactly one"),
        ("domain", "name", long.as_str(), "domain.name", "shorter"),
        ("token", "residency", "\"disk\"", "token.residency", "\"token\", \"session\""),
        ("token", "label", "\"123456789012345678901234567890123\"", "token.label", "shorter"),
        ("token", "environment", "{ \"A=B\" = \"x\" }", "token.environment", "NAME"),
        ("token", "slot", "-1", "token.slot", "not negative"),
        ("token", "slot", "1", "token.slot", "remove it"),
        ("token", "initialize_args", "\"x\"", "token.initialize_args", "remove it"),
        ("token", "sessions", "4", "token.sessions", "5 to 64"),
        ("token", "use_timeout_ms", "2", "token.use_timeout_ms", "500 to 300000"),
        ("token", "dialect", "\"luna\"", "token.dialect", "[token.dialect]"),
        ("token", "dialect", "{ always = ['nss-db'], never = ['nss-db'] }", "token.dialect", "only one"),
        ("token.dialect", "never", "['omit:CKA_CLASS']", "token.dialect.never", "omit:CKA_COPYABLE"),
        ("token.dialect", "hash", "1", "token.dialect.hash", "oaep_hash"),
        ("log", "format", "\"xml\"", "log.format", "\"text\", \"json\""),
        ("log", "filter", "\"a=b=c\"", "log.filter", "module=level"),
        ("log", "filter", "\"loud\"", "log.filter", "module=level"),
        ("log", "filter", "\"info,keyraft\"", "log.filter", "module=level"),
        ("timings", "heartbeat_ms", "0", "timings.heartbeat_ms", "10 to 10000"),
        ("timings", "heartbeat_ms", "100", "timings.election_min_ms", "200 or more"),
        ("timings", "election_max_ms", "150", "timings.election_max_ms", "151 or more"),
    ];
    for (section, name, value, reported_key, remedy) in cases {
        let problem = parse(&with(section, name, Some(value))).expect_err(name);
        assert!(problem.message.contains(&format!("'{reported_key}'")), "{section}.{name}: {problem}");
        assert!(problem.help.contains(remedy), "{section}.{name}: {problem}");
    }
}

#[test]
fn unusual_but_valid_values_are_accepted() {
    for address in ["myexample.com:7400", "example.internal:7400", "[::1]:7400", "10.0.0.1:7400"] {
        let text = with("member", "advertise", Some(&format!("\"{address}\"")));
        assert_eq!(parse(&text).expect(address).member.advertise, address);
    }
    for filter in ["off", "WARN", "info,openraft=error", "keyraft_engine=debug, warn"] {
        let text = with("log", "filter", Some(&format!("\"{filter}\"")));
        assert_eq!(parse(&text).expect(filter).log.filter, filter);
    }
}

#[test]
fn secret_needs_a_valid_source() {
    let problem = parse(&with("token", "pin_file", None)).expect_err("is refused");
    assert!(problem.message.contains("'token.pin_file' has no source"), "{problem}");
    let text = with("token", "pin_file", None);
    for (line, key) in
        [("pin_env = \"A=B\"", "token.pin_env"), ("pin_credential = \"../x\"", "token.pin_credential")]
    {
        let problem = parse(&text.replace("[token]", &format!("[token]\n{line}"))).expect_err(key);
        assert!(problem.message.contains(key), "{problem}");
    }
    let both = format!("{MINIMAL}\n").replace("[token]", "[token]\nlabel = \"l\"\nserial = \"s\"");
    assert!(parse(&both).expect_err("is refused").message.contains("token.serial"));
}

#[test]
fn toml_errors_contain_the_line() {
    let problem = parse("[member]\nname = \n").expect_err("is refused");
    assert!(problem.message.contains("/etc/keyraft/keyraft.toml: line 2"), "{problem}");
    assert!(problem.help.contains("config example"), "{problem}");
}

#[test]
fn missing_configuration_file_is_reported_with_advice() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let problem = Config::load(&dir.path().join("keyraft.toml")).expect_err("is refused");
    assert_eq!(problem.exit, Exit::Config);
    assert!(problem.help.contains("KEYRAFT_MEMBER_CONFIG"), "{problem}");
}

#[test]
fn token_settings_are_read_and_initialize_args_are_never_shown() {
    let token = |lines: &str| parse(&MINIMAL.replace("\"embedded\"", &format!("'/x.so'\n{lines}")));
    assert_eq!(token("").expect("is good").member.token.settings, TokenSettings::default());
    let lines = "slot = 0x10\ninitialize_args = 'hunter2'\nsessions = 6\nsession_copies = false\n\
        use_timeout_ms = 1000\nwrite_timeout_ms = 2000\ngenerate_timeout_ms = 3000\nopen_timeout_ms = 4000\n\
        health_interval_ms = 5000\nconcurrent_writes = true\n\
        dialect = { wrap_mechanism = 0x80000171, oaep_hash = 'sha256', always = ['value-len'], never = ['nss-db'] }";
    let config = token(lines).expect("is good");
    let mut expected = TokenSettings::default();
    let TokenSettings { timeouts, dialect, health_interval, .. } = &mut expected;
    [timeouts.use_key, timeouts.write, timeouts.generate, timeouts.open, *health_interval] =
        [1, 2, 3, 4, 5].map(Duration::from_secs);
    (dialect.wrap_mechanism, dialect.oaep_hash) = (Some(0x8000_0171), Some(OaepHash::Sha256));
    dialect.always = [keyraft_token::Adaptation::ValueLen].into();
    dialect.never = [keyraft_token::Adaptation::NssDb].into();
    (expected.initialize_args, expected.sessions, expected.session_copies) =
        (Some("hunter2".into()), 6, false);
    expected.concurrent_writes = true;
    assert_eq!(
        (&config.member.token.slot, &config.member.token.settings),
        (&SlotChoice::Number(16), &expected)
    );
    assert!(!format!("{config:?}").contains("hunter2"));
    for args in ["hunter2\\u0000".to_string(), "hunter2".repeat(600)] {
        let problem = token(&format!("initialize_args = \"{args}\"")).expect_err("is refused").to_string();
        assert!(problem.contains("token.initialize_args") && !problem.contains("hunter2"), "{problem}");
    }
    assert!(token("slot = 1\nlabel = 'a'").expect_err("is refused").message.contains("'token.slot'"));
}
