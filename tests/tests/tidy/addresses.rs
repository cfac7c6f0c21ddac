//! The project has no website, account or mail address. One that it named would be someone else's, who would then get
//! its users' reports, or give them code.

use super::source::{assert_none, files, root};

/// The beginnings of the URLs of other projects and of standards, without their schemes.
const CITED: &[&str] = &[
    "deb.debian.org/debian",
    "github.com/anishathalye/porcupine",
    "github.com/rust-lang/crates.io-index",
    "github.com/usnistgov/ACVP-Server",
    "pypi.org/project/python-pkcs11/",
    "rustup.rs",
    "www.apache.org/licenses/",
    "www.debian.org/doc/",
    "www.w3.org/2000/svg",
];
/// What nobody can register (RFC 2606), and the private domain `internal`.
const RESERVED: &[&str] =
    &["example", "example.com", "example.net", "example.org", "internal", "invalid", "localhost", "test"];
/// Hosts that are named without a scheme, as in the names of images and Go modules.
const HOSTING: &[&str] =
    &["github.com/", "gitlab.com/", "codeberg.org/", "ghcr.io/", "docker.io/", "quay.io/"];
/// These only look like mail addresses: the names of OpenSSH's algorithms, and of systemd's units.
const NO_MAIL: &[&str] = &["openssh.com", ".service", ".service.d"];

/// The host at the start of a text, if it is a domain that somebody can own.
fn public_host(text: &str) -> Option<&str> {
    let host =
        text.split(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c)).next()?.trim_end_matches('.');
    let (name, top_level) = host.rsplit_once('.')?;
    let is_domain =
        !name.is_empty() && top_level.len() > 1 && top_level.chars().all(|c| c.is_ascii_alphabetic());
    let is_reserved = RESERVED.iter().any(|domain| format!(".{host}").ends_with(&format!(".{domain}")));
    (is_domain && !is_reserved).then_some(host)
}

fn names_foreign_address(line: &str) -> bool {
    let hosted = HOSTING.iter().flat_map(|host| line.match_indices(host)).map(|(at, _)| &line[at..]);
    let mut urls = line.split("://").skip(1).chain(hosted);
    let mut mail_hosts = line
        .match_indices('@')
        .filter(|(at, _)| line[..*at].ends_with(|c: char| c.is_ascii_alphanumeric()))
        .filter_map(|(at, _)| public_host(&line[at + 1..]));
    urls.any(|url| public_host(url).is_some() && !CITED.iter().any(|cited| url.starts_with(cited)))
        || mail_hosts.any(|host| !NO_MAIL.iter().any(|ending| host.ends_with(ending)))
}

#[test]
fn no_file_names_an_address_of_others_unless_it_cites_them() {
    let mut problems = Vec::new();
    for path in files(&[""]).into_iter().filter(|path| path != file!() && path != ".git") {
        // Archives and images are no text.
        let Ok(text) = String::from_utf8(std::fs::read(root().join(&path)).expect(&path)) else { continue };
        let found = text.lines().enumerate().filter(|(_, line)| names_foreign_address(line));
        problems.extend(found.map(|(number, line)| format!("{path}:{}: {line}", number + 1)));
    }
    assert_none(
        &problems,
        "write URL or a name below example.com, or add another project's source to CITED:",
    );
}

#[test]
fn urls_and_mail_addresses_are_recognized() {
    for (line, is_foreign) in [
        ("cargo install --git https://github.com/keyraft/keyraft", true),
        ("podman pull ghcr.io/keyraft/keyraft", true),
        ("runbook_url: https://keyraft.io/alerts", true),
        ("maintainers <keyraft@users.noreply.github.com>", true),
        ("Write to security@myexample.com.", true),
        ("Install [Rust](https://rustup.rs).", false),
        ("http://127.0.0.1:9464 https://ca.example.net/ca.crl ann@example.com cryptoki@0.12", false),
    ] {
        assert_eq!(names_foreign_address(line), is_foreign, "{line}");
    }
}
