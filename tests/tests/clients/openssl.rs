//! OpenSSL with the PKCS#11 engine of libp11: signatures, certificates, and TLS servers and clients whose
//! keys are in the token.

use keyraft_core::clock::Clock;
use keyraft_tests::clients::{StepRunner, check_equal, check_output, check_success, compare, finish, start};
use keyraft_tests::group::{CommandOutput, free_port};
use keyraft_tests::{POLL_INTERVAL, STEP_LIMIT};
use std::path::Path;

#[tokio::test(flavor = "multi_thread")]
async fn openssl_engine() {
    compare("OpenSSL engine", run_steps).await;
}

/// Runs openssl with the engine. `KEY` in the arguments is the URL of the private key, `PUB` that of the
/// public key.
fn engine(t: &StepRunner<'_>, label: &str, arguments: &str) -> Result<CommandOutput, String> {
    let mut command = t.command("openssl");
    command.env("OPENSSL_CONF", t.path("engine.cnf")).args(urls(t, label, arguments));
    check_success(finish(command)?)
}

fn urls(t: &StepRunner<'_>, label: &str, arguments: &str) -> Vec<String> {
    let url = |class: &str| format!("pkcs11:token={};object={label};type={class}", t.target.label);
    t.arguments(&arguments.replace("KEY", &url("private")).replace("PUB", &url("public")))
}

fn openssl(t: &StepRunner<'_>, arguments: &str) -> Result<CommandOutput, String> {
    t.run_line("openssl", arguments)
}

fn run_steps(t: &mut StepRunner<'_>) {
    t.file("data", "what is signed");
    t.engine_conf(0);
    let key = "-newkey rsa:2048 -nodes -keyout @server.key";
    openssl(t, &format!("req -x509 {key} -subj /CN=localhost -days 30 -out @server.pem")).expect("runs");
    for (kind, id, label) in [("rsa:2048", "01", "rsa"), ("EC:prime256v1", "02", "ec")] {
        t.step(&format!("a key created by pkcs11-tool: {label}"), |t| {
            let token = format!("--module {} --token-label {}", t.target.module.display(), t.target.label);
            let key = format!("--keypairgen --key-type {kind} --id {id} --label {label}");
            t.run_line("pkcs11-tool", &format!("{token} --login --pin {} {key}", t.target.pin)).map(drop)
        });
        signatures(t, label);
        certificates(t, label);
        for version in ["tls1_2", "tls1_3"] {
            t.step(&format!("{label}: s_server, {version}"), |t| serve(t, label, version));
        }
        t.step(&format!("{label}: s_client with the key in the token"), |t| {
            let key = "-engine pkcs11 -keyform engine -key KEY";
            handshake(t, label, "tls1_3", ("-key @server.key", "@server.pem"), Some(key))
        });
    }
    t.step("rsa: PSS", |t| {
        let pss = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
        engine(
            t,
            "rsa",
            &format!("dgst -engine pkcs11 -keyform engine -sha256 {pss} -sign KEY -out @signature @data"),
        )?;
        openssl(t, &format!("dgst -sha256 {pss} -verify @rsa.pub -signature @signature @data")).map(drop)
    });
    t.step("rsa: decrypt", |t| {
        openssl(t, "pkeyutl -encrypt -pubin -inkey @rsa.pub -in @data -out @sealed")?;
        engine(
            t,
            "rsa",
            "pkeyutl -engine pkcs11 -keyform engine -decrypt -inkey KEY -in @sealed -out @opened",
        )?;
        check_equal(&t.read("opened")?, &t.read("data")?, "decrypted")
    });
    t.step("rand", |t| engine(t, "rsa", "rand -engine pkcs11 -hex 16").map(drop));
}

fn signatures(t: &mut StepRunner<'_>, label: &str) {
    t.step(&format!("{label}: read the public key"), |t| {
        engine(
            t,
            label,
            &format!("pkey -engine pkcs11 -inform engine -pubin -in PUB -pubout -out @{label}.pub"),
        )?;
        openssl(t, &format!("pkey -pubin -noout -in @{label}.pub")).map(drop)
    });
    for hash in ["sha256", "sha384", "sha512"] {
        t.step(&format!("{label}: dgst -{hash} -sign"), |t| {
            let arguments =
                format!("dgst -engine pkcs11 -keyform engine -{hash} -sign KEY -out @signature @data");
            engine(t, label, &arguments)?;
            let check = format!("dgst -{hash} -verify @{label}.pub -signature @signature @data");
            check_output(&openssl(t, &check)?, "Verified OK")
        });
        t.step(&format!("{label}: dgst -{hash} -verify"), |t| {
            let arguments = format!(
                "dgst -engine pkcs11 -keyform engine -{hash} -verify PUB -signature @signature @data"
            );
            check_output(&engine(t, label, &arguments)?, "Verified OK")
        });
    }
}

fn certificates(t: &mut StepRunner<'_>, label: &str) {
    let key = "-engine pkcs11 -keyform engine -key KEY";
    t.step(&format!("{label}: req -x509"), |t| {
        let arguments =
            format!("req {key} -new -x509 -subj /CN=localhost -days 30 -sha256 -out @{label}.pem");
        engine(t, label, &arguments)?;
        check_output(&openssl(t, &format!("verify -CAfile @{label}.pem @{label}.pem"))?, "OK")
    });
    t.step(&format!("{label}: req and x509 -req"), |t| {
        engine(t, label, &format!("req {key} -new -subj /CN=asks -sha256 -out @{label}.req"))?;
        openssl(t, &format!("req -verify -noout -in @{label}.req"))?;
        let ca = format!("-CA @{label}.pem -CAkeyform engine -CAkey KEY -CAcreateserial");
        engine(
            t,
            label,
            &format!("x509 -engine pkcs11 -req -in @{label}.req {ca} -days 30 -out @{label}.leaf"),
        )?;
        check_output(&openssl(t, &format!("verify -CAfile @{label}.pem @{label}.leaf"))?, "OK")
    });
    t.step(&format!("{label}: cms -sign"), |t| {
        let signer = format!("-signer @{label}.pem -keyform engine -inkey KEY");
        engine(
            t,
            label,
            &format!("cms -sign -engine pkcs11 -in @data {signer} -binary -nodetach -outform DER -out @cms"),
        )?;
        openssl(
            t,
            &format!("cms -verify -inform DER -in @cms -CAfile @{label}.pem -purpose any -out @content"),
        )
        .map(drop)
    });
}

/// A server whose key is in the token, and a client without a certificate.
fn serve(t: &StepRunner<'_>, label: &str, version: &str) -> Result<(), String> {
    let key = "-engine pkcs11 -keyform engine -key KEY";
    handshake(t, label, version, (key, &format!("@{label}.pem")), None)
}

/// A handshake with certificate verification on both sides. The server has this key and certificate. The
/// client has the certificate of the label if it has a key.
fn handshake(
    t: &StepRunner<'_>,
    label: &str,
    version: &str,
    (key, certificate): (&str, &str),
    client_key: Option<&str>,
) -> Result<(), String> {
    let port = free_port();
    let mut server = t.command("openssl");
    let verify = if client_key.is_some() {
        format!("-Verify 1 -CAfile @{label}.pem -verify_return_error")
    } else {
        String::new()
    };
    let arguments =
        format!("s_server {key} -cert {certificate} -accept 127.0.0.1:{port} -naccept 1 -rev {verify}");
    server.env("OPENSSL_CONF", t.path("engine.cnf")).args(urls(t, label, &arguments));
    let (out, err) = (t.path("server.out"), t.path("server.err"));
    let mut server = start(server, Path::new(&out), Path::new(&err));
    let shown = client_key.map(|key| format!("{key} -cert @{label}.pem")).unwrap_or_default();
    let check = format!("-CAfile {certificate} -verify_return_error");
    let arguments = format!("s_client -{version} -connect 127.0.0.1:{port} {check} {shown}");
    // The server needs a moment to load its key before it listens.
    let listens = || std::fs::read_to_string(&out).is_ok_and(|text| text.contains("ACCEPT"));
    let end = Clock.now() + STEP_LIMIT;
    while !listens() && matches!(server.try_wait(), Ok(None)) && Clock.now() < end {
        std::thread::sleep(POLL_INTERVAL);
    }
    let outcome = engine(t, label, &arguments);
    // It ends after one connection, unless there was none.
    let _ = server.kill();
    server.wait().map_err(|error| format!("the server: {error}"))?;
    let output = outcome.map_err(|error| {
        format!("{error}; the server: {}", String::from_utf8_lossy(&t.read("server.err").unwrap_or_default()))
    })?;
    check_output(&output, "Verification: OK")
}
