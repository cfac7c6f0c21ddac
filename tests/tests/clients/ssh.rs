//! OpenSSH: ssh-keygen and ssh-agent with keys in the token, including that of a CA.

use keyraft_tests::clients::{
    StepRunner, check_output, check_success, compare, finish, start, wait_for_socket,
};
use keyraft_tests::group::CommandOutput;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Child;

#[tokio::test(flavor = "multi_thread")]
async fn openssh() {
    compare("OpenSSH", run_steps).await;
}

/// The PIN is provided by a script, because there is no terminal.
fn ssh(t: &StepRunner<'_>, program: &str, arguments: &str) -> Result<CommandOutput, String> {
    let mut command = t.command(program);
    command.env("SSH_ASKPASS", t.path("ask")).env("SSH_ASKPASS_REQUIRE", "force");
    command.env("SSH_AUTH_SOCK", t.path("agent")).args(t.arguments(arguments));
    check_success(finish(command)?)
}

fn run_steps(t: &mut StepRunner<'_>) {
    t.file("data", "what is signed");
    let askpass = t.file("ask", format!("#!/bin/sh\necho {}\n", t.target.pin));
    std::fs::set_permissions(askpass, std::fs::Permissions::from_mode(0o700)).expect("is our file");
    let module = t.target.module.display().to_string();
    let kinds =
        [("rsa:2048", "01", "rsa"), ("EC:prime256v1", "02", "ec256"), ("EC:secp384r1", "03", "ec384")];
    for (kind, id, label) in kinds {
        t.step(&format!("a key created by pkcs11-tool: {label}"), |t| {
            let token = format!("--module {module} --token-label {}", t.target.label);
            let key = format!("--keypairgen --key-type {kind} --id {id} --label {label} --usage-sign");
            t.run_line("pkcs11-tool", &format!("{token} --login --pin {} {key}", t.target.pin)).map(drop)
        });
    }
    t.step("ssh-keygen -D", |t| {
        let output = ssh(t, "ssh-keygen", &format!("-D {module}"))?;
        for (_, _, label) in kinds {
            let Some(line) = output.stdout.lines().find(|line| line.ends_with(&format!(" {label}"))) else {
                return Err(format!("{label} is not listed: {}", output.text()));
            };
            t.file(&format!("{label}.pub"), format!("{line}\n"));
        }
        Ok(())
    });
    t.step("a certificate signed by the token", |t| {
        new_user(t)?;
        ssh(t, "ssh-keygen", &format!("-s @ec256.pub -D {module} -I id -n me @user.pub"))?;
        check_output(&ssh(t, "ssh-keygen", "-L -f @user-cert.pub")?, "using ecdsa-sha2-nistp256")
    });
    let mut agent = begin_agent(t);
    with_agent(t, &module, &kinds.map(|(_, _, label)| label));
    agent.kill().and_then(|()| agent.wait()).expect("the agent can be ended");
}

/// A key pair without a passphrase, which requires an empty argument.
fn new_user(t: &StepRunner<'_>) -> Result<CommandOutput, String> {
    t.run("ssh-keygen", ["-q", "-t", "ed25519", "-N", "", "-f", &t.path("user")])
}

fn begin_agent(t: &StepRunner<'_>) -> Child {
    let mut agent = t.command("ssh-agent");
    // Modules outside of /usr/lib have to be permitted.
    agent.args(t.arguments("-D -a @agent -P /*"));
    let child = start(agent, Path::new(&t.path("agent.out")), Path::new(&t.path("agent.err")));
    wait_for_socket(&t.path("agent"));
    child
}

fn with_agent(t: &mut StepRunner<'_>, module: &str, labels: &[&str]) {
    t.step("ssh-add -s", |t| ssh(t, "ssh-add", &format!("-s {module}")).map(drop));
    t.step("ssh-add -L", |t| {
        let output = ssh(t, "ssh-add", "-L")?;
        labels.iter().try_for_each(|label| check_output(&output, label))
    });
    for label in labels {
        t.step(&format!("ssh-add -T: {label}"), |t| ssh(t, "ssh-add", &format!("-T @{label}.pub")).map(drop));
        t.step(&format!("ssh-keygen -Y sign: {label}"), |t| {
            let public = t.read(&format!("{label}.pub"))?;
            t.file("allowed", format!("me {}", String::from_utf8_lossy(&public)));
            let _ = std::fs::remove_file(t.path("data.sig"));
            ssh(t, "ssh-keygen", &format!("-Y sign -n file -f @{label}.pub @data"))?;
            let mut check = t.command("ssh-keygen");
            check.args(t.arguments("-Y verify -n file -f @allowed -I me -s @data.sig"));
            check.stdin(std::fs::File::open(t.path("data")).map_err(|error| error.to_string())?);
            check_output(&check_success(finish(check)?)?, "Good \"file\" signature")
        });
    }
    t.step("a certificate signed through the agent", |t| {
        let _ = std::fs::remove_file(t.path("user-cert.pub"));
        ssh(t, "ssh-keygen", "-U -s @rsa.pub -I id -n me @user.pub")?;
        check_output(&ssh(t, "ssh-keygen", "-L -f @user-cert.pub")?, "Signing CA: RSA")
    });
    t.step("the token's keys are removed from the agent and added again", |t| {
        ssh(t, "ssh-add", &format!("-e {module}"))?;
        ssh(t, "ssh-add", &format!("-s {module}"))?;
        ssh(t, "ssh-add", &format!("-T @{}.pub", labels[0])).map(drop)
    });
}
