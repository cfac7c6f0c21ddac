//! ssh-agent with the key of a CA. It receives the PIN once, when it loads the module.

use super::harness::{Program, Site};
use keyraft_tests::clients::{check_output, check_success, finish, wait_for_socket};
use keyraft_tests::group::CommandOutput;
use std::fs;
use std::os::unix::fs::PermissionsExt;

pub const PROGRAM: Program = Program {
    name: "ssh-agent",
    needs: &[("/usr/bin/ssh-agent", "openssh-client")],
    start,
    job: sign_certificate,
    clients: 1,
    reload: None,
};

fn start(site: &Site<'_>) -> Result<(), String> {
    site.make_key("ssh-ca")?;
    site.run("ssh-keygen", ["-q", "-t", "ed25519", "-N", "", "-f", &site.path("user")])?;
    let executable = |path: &str| {
        fs::set_permissions(path, fs::Permissions::from_mode(0o700))
            .map_err(|error| format!("{path}: {error}"))
    };
    executable(&site.file("ask", format!("#!/bin/sh\necho {}\n", site.target.pin)))?;
    // The installed program is setgid, and would ignore the library that changes its clock.
    let agent = site.file("ssh-agent", fs::read("/usr/bin/ssh-agent").map_err(|error| error.to_string())?);
    executable(&agent)?;
    let mut command = site.server(&agent);
    // Modules outside of /usr/lib have to be permitted.
    command.args(site.arguments("-D -a @agent -P /*"));
    site.serve(command);
    wait_for_socket(&site.path("agent"));
    let module = site.target.module.display();
    ssh(site, "ssh-add", &format!("-s {module}"))?;
    let keys = ssh(site, "ssh-add", "-L")?;
    let authority = keys.stdout.lines().find(|line| line.ends_with(" ssh-ca"));
    site.file("ca.pub", authority.ok_or("the agent does not show the authority's key")?);
    Ok(())
}

/// Runs an OpenSSH program, which receives the PIN from a script and signatures from the agent.
fn ssh(site: &Site<'_>, program: &str, words: &str) -> Result<CommandOutput, String> {
    let mut command = site.command(program);
    command.env("SSH_ASKPASS", site.path("ask")).env("SSH_ASKPASS_REQUIRE", "force");
    command.env("SSH_AUTH_SOCK", site.path("agent")).args(site.arguments(words));
    check_success(finish(command)?)
}

/// Lets the agent sign a user's certificate. ssh-keygen verifies the signature when it reads the certificate.
fn sign_certificate(site: &Site<'_>) -> Result<(), String> {
    // The previous certificate, if there is one.
    let _ = fs::remove_file(site.path("user-cert.pub"));
    ssh(site, "ssh-keygen", "-U -s @ca.pub -I id -n me @user.pub")?;
    check_output(&ssh(site, "ssh-keygen", "-L -f @user-cert.pub")?, "Signing CA: ECDSA")
}
