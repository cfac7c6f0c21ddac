//! Apache httpd, which uses the key by its PKCS#11 URI, and replaces its worker processes after a number of
//! requests.

use super::harness::{Program, Site};
use super::tls::{ENGINE, handshake, make_certificate};
use rustix::process::Signal;

pub const PROGRAM: Program = Program {
    name: "Apache",
    needs: &[("/usr/sbin/apache2", "apache2-bin"), ENGINE],
    start,
    job: handshake,
    clients: 3,
    reload: Some(Signal::USR1),
};

fn start(site: &Site<'_>) -> Result<(), String> {
    let key = make_certificate(site, "apache")?;
    let pin = site.file("pin", &site.target.pin);
    let modules = [("mpm_event", "mpm_event"), ("authz_core", "authz_core"), ("ssl", "ssl")]
        .map(|(name, file)| format!("LoadModule {name}_module /usr/lib/apache2/modules/mod_{file}.so\n"));
    site.file(
        "httpd.conf",
        format!(
            "ServerRoot {dir}\nServerName localhost\nDefaultRuntimeDir {dir}\nPidFile pid\nErrorLog log\n\
             {modules}User www-data\nGroup www-data\nListen 127.0.0.1:{port}\nMaxConnectionsPerChild 50\n\
             SSLEngine on\nSSLCertificateFile server.pem\nSSLSessionCache none\n\
             SSLCertificateKeyFile \"{key}?pin-source=file:{pin}\"\n",
            dir = site.path(""),
            modules = modules.concat(),
            port = site.port,
        ),
    );
    let mut apache = site.server("/usr/sbin/apache2");
    apache.env("OPENSSL_CONF", site.path("engine.cnf")).args(site.arguments("-DFOREGROUND -f @httpd.conf"));
    site.serve(apache);
    Ok(())
}
