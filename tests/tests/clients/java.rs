//! Java: keytool, and a program that uses SunPKCS11.

use keyraft_tests::clients::{StepRunner, check_output, compare};
use keyraft_tests::group::CommandOutput;

#[tokio::test(flavor = "multi_thread")]
async fn java() {
    compare("Java", run_steps).await;
}

/// Writes the configuration of SunPKCS11 and the source of the program, and returns the arguments that run
/// it.
pub fn program(t: &StepRunner<'_>, mode: &str) -> Vec<String> {
    let module = t.target.module.display();
    // The guide of SunPKCS11 recommends these attributes for keys that derive other keys, and for keys that
    // are wrapped.
    let attributes = "attributes(*, CKO_PRIVATE_KEY, CKK_EC) = {\n CKA_DERIVE = true\n}\n\
                      attributes(*, CKO_SECRET_KEY, *) = {\n CKA_EXTRACTABLE = true\n}\n";
    t.file("java.cfg", format!("name = Tested\nlibrary = {module}\nslotListIndex = 0\n{attributes}"));
    t.file("Client.java", include_str!("Client.java"));
    // Options for a short program, which leaves no counters in /tmp.
    let options = "-Xmx256m -XX:TieredStopAtLevel=1 -XX:-UsePerfData";
    t.arguments(&format!("{options} @Client.java @java.cfg {} {mode}", t.target.pin))
}

fn keytool(t: &StepRunner<'_>, arguments: &str) -> Result<CommandOutput, String> {
    let provider = "-providerClass sun.security.pkcs11.SunPKCS11 -providerArg @java.cfg";
    let store = format!("-keystore NONE -storetype PKCS11 -storepass {}", t.target.pin);
    t.run_line(
        "keytool",
        &format!("-J-XX:TieredStopAtLevel=1 -J-XX:-UsePerfData {arguments} {provider} {store}"),
    )
}

/// Creates the key pair for the program.
pub fn prepare(t: &StepRunner<'_>) -> Result<(), String> {
    program(t, "steps");
    keytool(t, "-genkeypair -alias krsa -keyalg RSA -keysize 2048 -dname CN=krsa -validity 30").map(drop)
}

fn run_steps(t: &mut StepRunner<'_>) {
    let arguments = program(t, "steps");
    for (alias, kind) in [("krsa", "-keyalg RSA -keysize 2048"), ("kec", "-keyalg EC -groupname secp256r1")] {
        t.step(&format!("keytool -genkeypair: {alias}"), |t| {
            keytool(t, &format!("-genkeypair -alias {alias} {kind} -dname CN={alias} -validity 30")).map(drop)
        });
        t.step(&format!("keytool -exportcert: {alias}"), |t| {
            keytool(t, &format!("-exportcert -rfc -alias {alias} -file @{alias}.pem"))?;
            check_output(&t.run_line("openssl", &format!("verify -CAfile @{alias}.pem @{alias}.pem"))?, "OK")
        });
        t.step(&format!("keytool -certreq: {alias}"), |t| {
            keytool(t, &format!("-certreq -alias {alias} -file @{alias}.req"))?;
            t.run_line("openssl", &format!("req -verify -noout -in @{alias}.req")).map(drop)
        });
    }
    t.step("keytool -genseckey", |t| keytool(t, "-genseckey -alias kaes -keyalg AES -keysize 256").map(drop));
    t.step("keytool -list", |t| {
        let output = keytool(t, "-list")?;
        ["krsa, PrivateKeyEntry", "kec, PrivateKeyEntry"]
            .iter()
            .try_for_each(|line| check_output(&output, line))
    });
    t.step("keytool -delete", |t| {
        keytool(t, "-delete -alias kec")?;
        match check_output(&keytool(t, "-list")?, "kec,") {
            Ok(()) => Err("still exists".into()),
            Err(_) => Ok(()),
        }
    });
    let mut command = t.command("java");
    command.args(arguments);
    t.run_script(command);
    t.step("keytool shows what the program stored", |t| {
        check_output(&keytool(t, "-list")?, "stored, PrivateKeyEntry")
    });
}
