//! `keyraft key import` with the files of OpenSSL, OpenSSH and Java, and the programs that use the result.

use keyraft_node::exit::Exit;
use keyraft_tests::clients::{StepRunner, Target, finish, group};
use keyraft_tests::group::CommandOutput;
use keyraft_tests::{Group, TokenKind};
use serde_json::{Value, json};

const PASSWORD: &str = "correct-horse";

/// A directory with files, and a group.
struct Shell<'a> {
    t: StepRunner<'a>,
    group: &'a Group,
}

impl Shell<'_> {
    /// Runs a script, in which `key` is `keyraft key` at a member, with JSON output.
    fn run_at(&self, member: usize, script: &str) -> CommandOutput {
        let mut command = self.t.command("bash");
        let key = r#"key() { "$KEYRAFT" --config "$CONFIG" --json key "$@"; }"#;
        command.args(["-ec", &format!("{key}\n{script}")]);
        command.env("KEYRAFT", keyraft_tests::group::program()).env("MODULE", &self.t.target.module);
        command.env("CONFIG", self.group.members[member].dir.join("keyraft.toml"));
        command.envs([("PW", PASSWORD), ("PIN", &self.t.target.pin), ("TOKEN", &self.t.target.label)]);
        finish(command).expect(script)
    }

    fn run(&self, script: &str) -> String {
        let output = self.run_at(0, script);
        assert_eq!(output.code, 0, "{script}: {}", output.text());
        output.stdout
    }

    fn json(&self, script: &str) -> Value {
        serde_json::from_str(&self.run(script)).expect(script)
    }

    fn refused(&self, script: &str, exit: Exit, text: &str) {
        let (before, output) = (self.run("key list"), self.run_at(0, script));
        assert!(
            output.code == i32::from(exit.code()) && output.text().contains(text),
            "{script}: {output:?}"
        );
        assert_eq!(self.run("key list"), before, "{script}");
    }

    /// Lets openssl verify a signature with the public key of `KEY.key`.
    fn assert_signs(&self, label: &str, key: &str) {
        let digest = if key.starts_with("ed") { "" } else { "-digest sha256" };
        self.run(&format!(
            "key sign {label} --in pw --out sig
             openssl pkeyutl -verify -rawin {digest} -inkey {key}.key -in pw -sigfile sig"
        ));
    }
}

/// A field of all objects in an output.
fn column<'a>(output: &'a Value, field: &str) -> Vec<&'a str> {
    output["objects"].as_array().expect("has objects").iter().filter_map(|row| row[field].as_str()).collect()
}

fn with_files(group: &Group, steps: &[fn(&Shell<'_>)]) {
    let target = Target::group("a group", group);
    let shell = Shell { t: StepRunner::new(&target), group };
    shell.run(
        "echo $PW > pw; chmod 600 pw
         openssl genrsa -out rsa.key 2048; openssl genpkey -algorithm ed25519 -out ed.key
         for name in root ca ec other; do openssl ecparam -name prime256v1 -genkey -out $name.key; done
         openssl req -x509 -key root.key -subj /CN=Root -out root.crt
         issue() { openssl req -x509 -key $1.key -subj /CN=$1.example -CA $2.crt -CAkey $2.key -out $3.crt; }
         issue ca root ca; issue rsa ca rsa; issue ec ca ec; issue ec ca renewed; issue other ca other",
    );
    steps.iter().for_each(|step| step(&shell));
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_each_form_are_imported_and_sign() {
    with_files(&Group::form(&[TokenKind::Embedded]).await, &[forms, other_makers]);
}

/// The primary's token lacks some of the curves, so it delegates these imports.
#[tokio::test(flavor = "multi_thread")]
async fn further_key_types_are_imported_and_sign() {
    let group = Group::form(&[TokenKind::Embedded, TokenKind::SoftHsm]).await;
    group.json(0, &["option", "set", "partial_keys", "allow"]).await;
    group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    with_files(&group, &[further_types]);
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_arrive_together_and_once() {
    with_files(
        &group(TokenKind::Embedded).await,
        &[chains, later_parts, names_in_use, races, all_or_nothing],
    );
}

fn forms(s: &Shell<'_>) {
    let forms = [
        ("ec", "cat $K"),
        ("ed", "openssl pkey -in $K -outform DER"),
        ("ec", "openssl ec -in $K -outform DER"),
        ("ec", "openssl ec -in $K -param_enc explicit"),
        ("ec", "openssl ec -in $K -des3 -passout env:PW"),
        ("rsa", "openssl rsa -in $K -traditional -outform DER"),
        ("rsa", "openssl rsa -in $K -traditional -aes256 -passout env:PW | sed 's/$/ \\r/'"),
        ("ed", "openssl pkcs8 -topk8 -in $K -passout env:PW | iconv -t UTF-16"),
        ("rsa", "openssl pkcs8 -topk8 -in $K -v1 PBE-SHA1-3DES -outform DER -passout env:PW"),
        ("rsa", "printf '\\xef\\xbb\\xbf'; openssl x509 -text -in rsa.crt; cat $K; echo regards"),
        ("ec", "openssl pkcs12 -export -inkey $K -in ec.crt -certfile ca.crt -passout env:PW"),
        ("rsa", "openssl pkcs12 -export -legacy -inkey $K -in rsa.crt -passout env:PW"),
        ("rsa", "cp -p $K ssh; ssh-keygen -p -N '' -f ssh >&2; cat ssh"),
        ("ec", "openssl pkey -in $K -out ssh; ssh-keygen -p -a 1 -N $PW -f ssh >&2; sed 's/$/\\r/' ssh"),
        (
            "ed",
            r#"raw() { openssl pkey -in $K -outform DER "$@" | tail -c 32 | basenc --base64url | tr -d =; }
               printf '{"kty":"OKP","crv":"Ed25519","d":"%s","x":"%s"}' $(raw) $(raw -pubout)"#,
        ),
    ];
    for (number, (key, make)) in forms.into_iter().enumerate() {
        s.run(&format!(
            "K={key}.key; ({make}) > form{number}.in; key import form{number}.in --password-file pw"
        ));
        s.assert_signs(&format!("form{number}"), key);
    }
    s.refused("KEYRAFT_KEY_PASSWORD=wrong key import form10.in", Exit::Usage, "password");
    s.refused("key import rsa:4096 rsa.key", Exit::Usage, "has a private key rsa:2048");
    s.refused("key import rsa.crt --type rsa:2048", Exit::Usage, "has a certificate");
    s.refused("key import /dev/zero", Exit::Usage, "longer than 1048576 bytes");
    s.refused("yes | key import -", Exit::Usage, "longer than 1048576 bytes");
    let certificate = s
        .json("(openssl pkey -in other.key -aes256 -passout env:PW; cat other.crt) | key import certificate");
    assert_eq!(column(&certificate, "class"), ["certificate"]);
    assert!(certificate["warnings"].to_string().contains("NOT imported"), "{certificate}");
    let chain = s.json("cat other.crt root.crt | key import certificate --if-absent --protect");
    assert_eq!(chain["objects"][0], certificate["objects"][0]);
    assert!(chain["warnings"].to_string().contains("NOT protected"), "{chain}");
}

fn other_makers(s: &Shell<'_>) {
    let store = s.json(
        "for alias in one two; do
           keytool -genkeypair -keystore java.p12 -storepass $PW -alias $alias -keyalg EC -groupname secp256r1 -dname CN=j >&2
           [ -e java.key ] || openssl pkcs12 -in java.p12 -passin env:PW -noenc -nocerts -out java.key
         done
         KEYRAFT_KEY_PASSWORD=$PW key import java.p12",
    );
    assert_eq!(column(&store, "label"), ["one", "one", "two", "two", "one", "two"]);
    s.assert_signs("one", "java");
    let pss = s.json(
        "openssl req -x509 -newkey rsa-pss -noenc -keyout pss.key -subj /CN=pss -out pss.crt
         key import pss.key >&2; key import pss.crt >&2
         key sign pss --mechanism rsa-pss-sha256 --in pw --out sig >&2
         openssl dgst -sha256 -prverify pss.key -signature sig pw >&2; key list --label pss",
    );
    assert_eq!(column(&pss, "id"), [column(&pss, "id")[0]; 3]);
    s.run("ssh-keygen -t ed25519 -N '' -C me -f id; key import id.pub; key import id");
    for again in ["key import id.pub", "openssl pkey -in pss.key -pubout | key import - --label pss"] {
        assert_eq!(s.json(again)["created"], serde_json::json!([]), "{again}");
    }

    assert_eq!(column(&s.json("key list --label me"), "class"), ["public", "private"]);
    s.run("key sign me --in pw --out sig; key verify me --in pw --signature sig");
}

fn further_types(s: &Shell<'_>) {
    s.run(
        "openssl genpkey -algorithm x448 -out x.key; key import x448 x.key; openssl rand -hex 48 > mac.hex
         for hash in sha384 sha3-384; do
           key import hmac-$hash mac.hex --encoding hex --label $hash; key sign $hash --in pw --out sig
           openssl mac -digest $hash -macopt hexkey:$(cat mac.hex) -binary -in pw HMAC | cmp - sig
         done",
    );
    assert_eq!(s.json("key show x --pem")["pem"], s.run("openssl pkey -in x.key -pubout"));
    for (name, options) in [
        ("k1", "EC -pkeyopt group:secp256k1"),
        ("brainpool", "EC -pkeyopt group:brainpoolP256r1"),
        ("ed448", "ed448"),
        ("odd", "RSA -pkeyopt bits:2056 -pkeyopt e:3"),
    ] {
        s.run(&format!("openssl genpkey -algorithm {options} -out {name}.key; key import {name}.key"));
        s.assert_signs(name, name);
        s.run(&format!(
            "key verify {name} --in pw --signature sig; key csr {name} --subject /CN=x --out csr
             openssl req -in csr -verify -noout 2>&1 | grep 'verify OK'"
        ));
    }
}

fn chains(s: &Shell<'_>) {
    let web = s.json("cat root.crt rsa.crt rsa.key ca.crt > web.pem; key import web.pem");
    assert_eq!(column(&web, "label"), ["web", "web", "web", "Root", "ca.example"]);
    assert_eq!(column(&web, "id")[..3], [column(&web, "id")[0]; 3]);
    let mail = s.json(
        "key import ec.key --label mail --id 0a >&2
         openssl crl2pkcs7 -nocrl -certfile ca.crt -certfile ec.crt -outform DER | key import -",
    );
    assert_eq!((column(&mail, "label"), column(&mail, "id")[0]), (vec!["mail", "ca.example"], "0a"));
    assert_eq!((&mail["created"], &mail["warnings"]), (&json!([mail["objects"][0]["object"]]), &Value::Null));
    assert!(mail["notes"].to_string().contains("already exists"), "{mail}");

    let java = s.run(
        r#"printf 'name = t\nlibrary = %s\nslotListIndex = 0\n' "$MODULE" > java.cfg
           keytool -list -v -keystore NONE -storetype PKCS11 -storepass $PIN -addprovider SunPKCS11 -providerArg java.cfg"#,
    );
    assert_eq!(java.matches("Certificate chain length: 3").count(), 2, "{java}");
    assert!(java.contains("Alias name: web\n") && java.contains("Alias name: mail\n"), "{java}");
    let nss = s.run(
        r#"mkdir db; echo $PIN > pin; certutil -N -d sql:db --empty-password
           modutil -dbdir sql:db -add token -libfile "$MODULE" -force; certutil -L -d sql:db -h $TOKEN -f pin"#,
    );
    assert!(
        nss.matches("u,u,u").count() == 2 && nss.contains(":Root") && nss.contains(":ca.example"),
        "{nss}"
    );
    let gnutls = s.run(
        r#"p11tool --provider "$MODULE" --login --set-pin $PIN --list-all "pkcs11:token=$TOKEN;id=%0a""#,
    );
    assert!(
        ["private", "public", "cert"]
            .iter()
            .all(|class| gnutls.contains(&format!("object=mail;type={class}"))),
        "{gnutls}"
    );
    let ssh = s.run_at(0, r#"ssh-keygen -D "$MODULE""#);
    assert!(
        ssh.stdout.contains(s.run("ssh-keygen -y -f rsa.key").trim()) && ssh.stderr.is_empty(),
        "{ssh:?}"
    );
}

fn later_parts(s: &Shell<'_>) {
    let renewed = s.json("key import renewed.crt --unique");
    assert_eq!((column(&renewed, "label"), column(&renewed, "id")), (vec!["mail"], vec!["0a"]));
    assert!(renewed["notes"].to_string().contains("earlier certificate"), "{renewed}");
    s.assert_signs("mail", "ec");
    assert_eq!(column(&s.json("key delete web --dry-run"), "label"), ["web"; 3]);
    s.refused("key delete mail", Exit::Usage, "--with-certificates");
    assert_eq!(column(&s.json("key delete mail --with-certificates"), "label"), ["mail"; 4]);
    let key = s.json(
        r#"openssl x509 -in other.crt -outform DER -out other.der
           pkcs11-tool --module "$MODULE" --pin $PIN --write-object other.der --type cert --id 0b --label early >&2
           key import other.key --unique"#,
    );
    assert_eq!((column(&key, "label"), column(&key, "id")), (vec!["early"; 2], vec!["0b"; 2]));
}

fn names_in_use(s: &Shell<'_>) {
    s.run("openssl rand 32 > a.bin; openssl rand 32 > b.bin");
    for kind in ["aes:256", "secret:32", "data"] {
        let import = |file| format!("key import {kind} {file} --label {kind} --if-absent");
        assert_eq!(s.json(&import("a.bin"))["objects"], s.json(&import("a.bin"))["objects"]);
        s.refused(&import("b.bin"), Exit::Refused, "another value");
    }
    s.json("key import secret:32 a.bin --label long --only derive");
    s.refused("key import secret:32 b.bin --label long --if-absent", Exit::Refused, "another value");
    // It is too short for a fingerprint.
    s.run("head -c 8 a.bin > short.bin");
    let [first, again] =
        ["key import secret:8 short.bin --encoding raw --label kdf --only derive --if-absent"; 2]
            .map(|line| s.json(line));
    assert_eq!(first["objects"], again["objects"]);
    assert!(again["warnings"].to_string().contains("cannot be compared"), "{again}");
    assert_eq!(s.json("key import web.pem --if-absent")["created"], json!([]));
    assert_eq!(s.json("key import certificate --in rsa.crt")["created"], json!([]));
    for line in
        ["create ec:p384 --label early", "create ec:p256 --id 0b --label new", "import ec.key --label early"]
    {
        for flag in ["--unique", "--if-absent"] {
            s.refused(&format!("key {line} {flag}"), Exit::Refused, "in use");
        }
        if line.ends_with("early") {
            s.refused(&format!("key {line}"), Exit::Refused, "--allow-duplicate");
        }
        let output = s.run_at(1, &format!("key {line} --allow-duplicate"));
        assert!(
            output.code == 0 && output.stderr.starts_with("warning: ") && output.stdout.contains("in use"),
            "{output:?}"
        );
    }
    s.refused("key create ec:p256 --only verify", Exit::Usage, "allow CKA_SIGN");
    for (only, granted) in [("sign,verify", 0), ("encrypt,decrypt", 1), ("wrap,unwrap", 2)] {
        let pair = s.json(&format!("key import rsa.key --label {only} --only {only}"));
        for (half, usages) in
            [["SIGN", "DECRYPT", "UNWRAP"], ["VERIFY", "ENCRYPT", "WRAP"]].into_iter().enumerate()
        {
            let shown = s.json(&format!("key show {}", pair["created"][half]));
            let flags = usages.map(|usage| shown["attributes"][format!("CKA_{usage}")] == true);
            assert_eq!(flags, [0, 1, 2].map(|usage| usage == granted), "{only}");
        }
    }
}

fn races(s: &Shell<'_>) {
    for line in ["key create ec:p256 --label race --if-absent", "key import ed.key --if-absent"] {
        let outputs: [Value; 6] = std::thread::scope(|scope| {
            [0, 1, 2, 0, 1, 2].map(|member| scope.spawn(move || s.run_at(member, line))).map(|thread| {
                let output = thread.join().expect("ends");
                output.assert_success();
                serde_json::from_str(&output.stdout).expect("is JSON")
            })
        });
        assert!(outputs.iter().all(|output| output["objects"] == outputs[0]["objects"]), "{outputs:?}");
        assert_eq!(outputs.iter().filter(|output| output["created"] != json!([])).count(), 1);
    }
}

fn all_or_nothing(s: &Shell<'_>) {
    s.refused("(cat ca.key; openssl genrsa 1024) | key import -", Exit::Refused, "weak");
    s.run("openssl req -x509 -key ed.key -subj /CN=same -outform DER -out ed.der");
    let mut der = s.t.read("ed.der").expect("was written");
    // Nothing checks the signatures, so another key needs only other bytes after its algorithm.
    let key = der.windows(5).position(|bytes| bytes == b"\x65\x70\x03\x21\0").expect("has a key") + 5;
    der[key + 1] ^= 1;
    let certificates = (0..=255).map(|byte| {
        der[key] = byte;
        keyraft_node::encoding::to_pem("CERTIFICATE", &der)
    });
    s.t.file("bundle.pem", certificates.collect::<String>());
    s.refused("cat ca.key bundle.pem | key import -", Exit::Usage, "256");
    let bundle = s.json("key import bundle.pem");
    assert_eq!(std::collections::BTreeSet::from_iter(column(&bundle, "label")).len(), 256);
    // Names count only within their partition.
    let apart = s.json(
        r#""$KEYRAFT" --config "$CONFIG" partition create p >&2; key import web.pem --unique --partition p"#,
    );
    assert_eq!(apart["created"].as_array().map(Vec::len), Some(5));
}
