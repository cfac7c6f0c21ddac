//! Knot DNS, which creates the keys of a zone in the group, and signs the whole zone again on request.

use super::harness::{Program, Site};

pub const PROGRAM: Program = Program {
    name: "Knot DNS",
    needs: &[("/usr/sbin/knotd", "knot"), ("/usr/bin/kzonecheck", "knot-dnssecutils")],
    start,
    job: sign_zone,
    clients: 1,
    reload: None,
};

fn start(site: &Site<'_>) -> Result<(), String> {
    site.file(
        "example.zone",
        "example. 3600 SOA ns.example. admin.example. 1 3600 900 604800 300\n\
         example. 3600 NS ns.example.\nns.example. 3600 A 127.0.0.1\nwww.example. 3600 A 127.0.0.2\n",
    );
    let uri = format!("pkcs11:token={};pin-value={}", site.target.label, site.target.pin);
    site.file(
        "knot.conf",
        format!(
            "server:\n  rundir: {dir}\n  listen: 127.0.0.1@{port}\ndatabase:\n  storage: {dir}\n\
             log:\n  - target: stderr\n    any: info\n\
             keystore:\n  - id: group\n    backend: pkcs11\n    config: \"{uri} {module}\"\n\
             policy:\n  - id: token\n    algorithm: ecdsap256sha256\n    keystore: group\n\
             zone:\n  - domain: example.\n    storage: {dir}\n    file: example.zone\n    zonefile-sync: -1\n    \
             zonefile-load: difference\n    journal-content: all\n    dnssec-signing: on\n    dnssec-policy: token\n",
            dir = site.path(""),
            port = site.port,
            module = site.target.module.display(),
        ),
    );
    std::fs::create_dir(site.path("signed")).map_err(|error| error.to_string())?;
    let mut knot = site.server("/usr/sbin/knotd");
    knot.args(site.arguments("-c @knot.conf"));
    site.serve(knot);
    Ok(())
}

/// Creates all signatures again, and verifies the zone.
fn sign_zone(site: &Site<'_>) -> Result<(), String> {
    let zone = || site.read("signed/example.zone").unwrap_or_default();
    let before = zone();
    site.run_line("/usr/sbin/knotc", "-s @knot.sock -b -t 50 zone-sign example.")?;
    site.run_line("/usr/sbin/knotc", "-s @knot.sock -b -t 50 zone-flush example. +outdir @signed")?;
    if zone() == before {
        return Err("the zone has the same signatures as before".into());
    }
    site.run_line("kzonecheck", "-d on -o example. @signed/example.zone").map(drop)
}
