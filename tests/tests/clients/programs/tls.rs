//! The common part of web servers that use a key in the group through OpenSSL's PKCS#11 engine, and their
//! clients.

use super::harness::Site;
use keyraft_tests::clients::{check_output, check_success, finish};

/// The engine's file, and its package.
pub const ENGINE: (&str, &str) =
    ("/usr/lib/x86_64-linux-gnu/engines-3/pkcs11.so", "libengine-pkcs11-openssl");

/// Creates a key in the group, `server.pem` with its certificate, and `engine.cnf` for OPENSSL_CONF. Returns
/// the URI of the key.
pub fn make_certificate(site: &Site<'_>, label: &str) -> Result<String, String> {
    site.make_key(label)?;
    // nginx does not initialise the engine itself.
    let conf = site.engine_conf(1);
    let key = format!("pkcs11:token={};object={label};type=private", site.target.label);
    let mut openssl = site.command("openssl");
    openssl.env("OPENSSL_CONF", conf);
    let words =
        format!("req -new -x509 -days 3650 -subj /CN=localhost -engine pkcs11 -keyform engine -key {key}");
    openssl.args(site.arguments(&format!("{words} -out @server.pem")));
    check_success(finish(openssl)?)?;
    Ok(key)
}

/// Opens a new connection without a session to resume, so the server has to sign. The client verifies the
/// signature.
pub fn handshake(site: &Site<'_>) -> Result<(), String> {
    let words = format!("s_client -connect 127.0.0.1:{} -CAfile @server.pem -verify_return_error", site.port);
    check_output(&site.run_line("openssl", &words)?, "Verification: OK")
}
