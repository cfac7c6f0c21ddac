//! nginx with three workers.

use super::harness::{Program, Site};
use super::tls::{ENGINE, handshake, make_certificate};
use rustix::process::Signal;

pub const PROGRAM: Program = Program {
    name: "nginx",
    needs: &[("/usr/sbin/nginx", "nginx"), ENGINE],
    start,
    job: handshake,
    clients: 3,
    reload: Some(Signal::HUP),
};

fn start(site: &Site<'_>) -> Result<(), String> {
    let key = make_certificate(site, "nginx")?;
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {};\n", site.path(kind)));
    // With `reuseport`, the connections are distributed over all workers. The environment variable is needed
    // for the test's clock.
    site.file(
        "nginx.conf",
        format!(
            "daemon off;\nuser www-data;\nworker_processes 3;\nenv FAKETIME_TIMESTAMP_FILE;\n\
             pid {pid};\nerror_log stderr;\nevents {{}}\nhttp {{\naccess_log off;\n{folders}\
             server {{\nlisten 127.0.0.1:{port} ssl reuseport;\nssl_certificate {certificate};\n\
             ssl_certificate_key \"engine:pkcs11:{key}\";\n}}\n}}\n",
            pid = site.path("pid"),
            folders = folders.concat(),
            port = site.port,
            certificate = site.path("server.pem"),
        ),
    );
    let mut nginx = site.server("/usr/sbin/nginx");
    nginx.env("OPENSSL_CONF", site.path("engine.cnf")).args(site.arguments("-e stderr -p @ -c @nginx.conf"));
    site.serve(nginx);
    Ok(())
}
