//! The rows that only commands have. Some of them give the group its size.

use super::call::{ISSUER, KeyKind, PORT_CLIENT, ROTATED, WRAPPED_KEY, WRAPPING_KEY};
use super::command::{CommandLine, puts};
use super::rows::{ADDING_CALLS_MAX, VALUES_EACH, WRAP_EXAMPLE, check, median_time, unique};
use super::{MEMBERS, Measured, to_cell};
use crate::Fallible;
use crate::members::PIN;
use crate::table::print_progress;
use keyraft_core::clock::Clock;
use keyraft_launcher::issuer::BINDING;
use keyraft_launcher::{MemberFiles, TokenLibrary, free_port};
use std::time::Duration;

/// The directory of a [group](crate::members::Group) has these files beside those of its members.
const RECOVERY_KEY: &str = "../offline/recovery.key";
const SO_PIN: &str = "../so-pin";
const DOMAIN_SECRET: &str = "../domain-secret";

/// A group has one client for this many key rings, and as many key pairs as it has rings.
const RINGS_EACH_CLIENT: usize = 5;

/// Creates the keys of the rows, and the client of the ports.
pub fn prepare(commands: &CommandLine) -> Fallible<()> {
    let keys = KeyKind::ALL.map(|kind| format!("key create {} --label {}", kind.key_type(), kind.label()));
    let others = [
        format!("key create aes:256 --label {ROTATED}"),
        "key create ec:p256 --label audited --protect".into(),
        format!("client add {PORT_CLIENT} --kmip --partition default --keys protected --out {PORT_CLIENT}"),
    ];
    for line in keys.iter().chain(&others) {
        commands.run(line, b"")?;
    }
    commands.run(&format!("client bind-jwt {PORT_CLIENT} {BINDING} --keys -"), ISSUER.jwks().as_bytes())?;
    for (label, value) in [WRAPPING_KEY, WRAPPED_KEY].into_iter().zip(WRAP_EXAMPLE) {
        let flag = if label == WRAPPED_KEY { " --extractable" } else { "" };
        commands
            .run(&format!("key import aes:256 --encoding hex --label {label}{flag}"), value.as_bytes())?;
    }
    Ok(std::fs::write(commands.home.join("audited"), commands.run("key sign audited", b"document")?)?)
}

/// Times a command whose output must have a text this many times.
fn time(
    commands: &CommandLine,
    line: &str,
    input: &[u8],
    (text, count): (&str, usize),
) -> Fallible<Duration> {
    let begin = Clock.now();
    let output = commands.run(line, input)?;
    let took = Clock.now() - begin;
    let output = String::from_utf8(output)?;
    let beginning = String::from_iter(output.chars().take(500));
    check(
        output.matches(text).count() == count,
        &format!("'{line}' lacks {count} of '{text}': {beginning}"),
    )?;
    Ok(took)
}

fn row(name: &str, size: String, time: Fallible<Duration>) -> Measured {
    print_progress(format!("wide: {name} {size}"));
    (name.into(), size, [None, None, None, None, to_cell(time)])
}

/// Adds this many key rings, with the keys, clients and values that belong to them. Each step is timed once.
pub fn fill(commands: &CommandLine, count: usize) -> Vec<Measured> {
    let grant = "login = 'certificate'\ngrants = [{ partition = 'default', role = 'user' }]";
    let (mut rows, mut all) = (Vec::new(), String::new());
    for (kind, table, content, count) in [
        ("key", "partitions.default.keys", "type = 'ec:p256'", count),
        ("key-ring", "partitions.default.key_rings", "", count),
        ("client", "clients", grant, count / RINGS_EACH_CLIENT),
    ] {
        let file =
            String::from_iter((0..count).map(|it| format!("[{table}.{kind}-{count}-{it}]\n{content}\n")));
        let took =
            time(commands, "apply - --out clients", file.as_bytes(), (&format!("create {kind} "), count));
        rows.push(row(&format!("apply, new {kind}s"), count.to_string(), took));
        all += &file;
    }
    let took = time(commands, "apply -", all.as_bytes(), ("there is nothing to change", 1));
    rows.push(row("apply all three again", format!("group of {count}"), took));
    let names = Vec::from_iter((0..count * VALUES_EACH).map(|it| format!("of-{count}/{it}")));
    let took = time(
        commands,
        "value import -",
        &puts(&names, &unique(100)),
        (&format!("{} values", names.len()), 1),
    );
    rows.push(row("import values", names.len().to_string(), took));
    rows
}

/// The commands whose time could depend on the size of the group.
pub fn measure(commands: &CommandLine, is_quick: bool, count: usize) -> Vec<Measured> {
    let (backup, key) = (format!("{count}.backup --recovery-key {RECOVERY_KEY}"), format!("key-{count}-0"));
    // If this fails, so do the rows that read the file, and the row of the backup says why.
    let _ = commands.run(&format!("backup create {count}.backup"), b"");
    let (clients, listed) = (count / RINGS_EACH_CLIENT, format!("of-{count}/"));
    let (of_clients, of_keys) =
        (format!("client-{clients}-"), format!("[partitions.default.keys.key-{count}-"));
    let (mut rows, size) = (Vec::new(), format!("group of {count}"));
    let mut add_row = |name: &str, once: &dyn Fn() -> Fallible<Duration>| {
        rows.push(row(name, size.clone(), median_time(is_quick, ADDING_CALLS_MAX, once)));
    };
    // A `*` stands for a new name.
    for (name, line, expected) in [
        (
            "request a certificate",
            String::from("key csr P-256 --subject /CN=*"),
            ("BEGIN CERTIFICATE REQUEST", 1),
        ),
        ("add a client", "client add * --out clients/*".into(), ("was added", 1)),
        ("issue an access token", format!("--json client token {PORT_CLIENT}"), ("\"accessor\"", 1)),
        ("create a partition", "partition create *".into(), ("was created", 1)),
        ("print a JWKS", "key-ring jwks P-256".into(), ("\"kid\"", 1)),
        ("list clients", "client list".into(), (&*of_clients, clients)),
        ("list key rings", "key-ring list".into(), (&*format!("key-ring-{count}-"), count)),
        ("export values", format!("value export {listed}"), (&*listed, count * VALUES_EACH)),
        ("export the group", "export".into(), (&*of_keys, count)),
        ("coverage", "--json coverage".into(), (&*format!("\"key-{count}-"), 2 * count)),
        ("check", "--json check".into(), ("\"findings\": []", 1)),
        ("deep check", "--json check --deep".into(), ("\"findings\": []", 1)),
        ("export the audit log", "audit export --all".into(), ("\"action\":\"member start\"", MEMBERS)),
        ("verify the audit log", "--json audit verify --all".into(), ("\"members\"", 1)),
        ("find a signature in it", "--json audit find audited --key audited".into(), ("\"made\"", 1)),
        ("verify a backup", format!("--json backup verify {backup}"), ("\"group\"", 1)),
        ("rotate the SMK", "--json smk rotate --wait --timeout 3m".into(), ("\"rotating\": false", 1)),
    ] {
        add_row(name, &|| time(commands, &line.replace('*', &unique(0)), b"", expected));
    }
    add_row("restore a deleted key", &|| undelete_key(commands, &key));
    add_row("restore a key from a backup", &|| restore_key(commands, &backup, &key));
    add_row("restore the group", &|| restore_group(commands, count));
    rows
}

fn undelete_key(commands: &CommandLine, label: &str) -> Fallible<Duration> {
    commands.run(&format!("key delete {label}"), b"")?;
    time(commands, &format!("key restore {label}"), b"", (label, 2))
}

fn restore_key(commands: &CommandLine, backup: &str, label: &str) -> Fallible<Duration> {
    commands.run(&format!("key delete {label}"), b"")?;
    commands.run(&format!("key purge {label}"), b"")?;
    time(commands, &format!("backup restore {backup} --key {label}"), b"", ("restored as object ", 2))
}

/// Creates the first member of another group, which is never started.
fn restore_group(commands: &CommandLine, count: usize) -> Fallible<Duration> {
    let (name, listen) = (&unique(0), &format!("127.0.0.1:{}", free_port()));
    let (home, domain_secret) = (commands.home.with_file_name(name), &commands.home.join(DOMAIN_SECRET));
    let library = TokenLibrary::Embedded;
    MemberFiles { name, listen, library, pin: PIN, domain: "bench", domain_secret, sections: "" }
        .write(&home)?;
    std::fs::copy(commands.home.join(format!("{count}.backup")), home.join("backup"))?;
    let line = format!(
        "backup restore backup --recovery-key {RECOVERY_KEY} --create-token --token-so-pin-file {SO_PIN}"
    );
    let took = time(&CommandLine::new(&home), &line, b"", ("the only one of epoch", 1))?;
    std::fs::remove_dir_all(home)?;
    Ok(took)
}
