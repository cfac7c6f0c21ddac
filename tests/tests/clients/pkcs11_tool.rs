//! OpenSC's pkcs11-tool. Its signatures and ciphertexts are verified with OpenSSL if possible.

use keyraft_tests::clients::{StepRunner, check_equal, check_output, compare, finish};
use keyraft_tests::group::CommandOutput;

#[tokio::test(flavor = "multi_thread")]
async fn pkcs11_tool() {
    compare("pkcs11-tool", run_steps).await;
}

fn run_steps(t: &mut StepRunner<'_>) {
    t.file("data", "what is signed");
    t.file("block", [7_u8; 32]);
    information_steps(t);
    key_pairs(t);
    secret_keys(t);
    rsa(t);
    curves(t);
    ciphers(t);
    macs(t);
    wrapping(t);
    objects(t);
    pins(t);
    built_in_tests(t);
}

/// Without a login. `@name` in the arguments is a file in the directory.
fn open(t: &StepRunner<'_>, arguments: &str) -> Result<CommandOutput, String> {
    t.run("pkcs11-tool", tool_arguments(t, "", arguments))
}

/// With a login as the user.
fn user(t: &StepRunner<'_>, arguments: &str) -> Result<CommandOutput, String> {
    t.run("pkcs11-tool", tool_arguments(t, &format!("--login --pin {}", t.target.pin), arguments))
}

fn tool_arguments(t: &StepRunner<'_>, login: &str, arguments: &str) -> Vec<String> {
    t.arguments(&format!(
        "--module {} --token-label {} {login} {arguments}",
        t.target.module.display(),
        t.target.label
    ))
}

fn openssl(t: &StepRunner<'_>, arguments: &str) -> Result<CommandOutput, String> {
    t.run_line("openssl", arguments)
}

fn information_steps(t: &mut StepRunner<'_>) {
    t.step("-I", |t| check_output(&open(t, "-I")?, "Cryptoki version"));
    t.step("-L", |t| check_output(&open(t, "-L")?, &t.target.label));
    t.step("-T", |t| check_output(&open(t, "-T")?, "PIN initialized"));
    t.step("-M", |t| {
        let output = open(t, "-M")?;
        for name in ["SHA256-RSA-PKCS", "ECDSA", "AES-GCM", "AES-CBC-PAD", "RSA-PKCS-OAEP", "ECDH1-DERIVE"] {
            check_output(&output, name)?;
        }
        Ok(())
    });
    t.step("-O", |t| open(t, "-O").map(drop));
    t.step("random", |t| {
        user(t, "--generate-random 64 -o @random")?;
        check_equal(&t.read("random")?.len(), &64, "random bytes")
    });
    t.step("hash", |t| {
        user(t, "--hash -m SHA256 -i @data -o @hash")?;
        openssl(t, "dgst -sha256 -binary -out @hash.openssl @data")?;
        check_equal(&t.read("hash")?, &t.read("hash.openssl")?, "SHA-256")
    });
    t.step("wrong PIN", |t| {
        match t.run("pkcs11-tool", tool_arguments(t, "--login --pin wrong-pin-9999", "-O")) {
            Ok(_) => Err("a wrong PIN is accepted".into()),
            Err(error) if error.contains("CKR_PIN_INCORRECT") => Ok(()),
            Err(error) => Err(error),
        }
    });
}

/// Without RSA-4096: on a busy machine, the search for its primes can exceed a group's time limit.
const PAIRS: &[(&str, &str, &str)] = &[
    ("rsa:2048", "10", "r2048"),
    ("rsa:3072", "11", "r3072"),
    ("EC:secp256r1", "20", "p256"),
    ("EC:secp384r1", "21", "p384"),
    ("EC:secp521r1", "22", "p521"),
    ("EC:edwards25519", "30", "ed"),
];

fn key_pairs(t: &mut StepRunner<'_>) {
    for (kind, id, label) in PAIRS {
        t.step(&format!("create {kind}"), |t| {
            let usage = if kind.starts_with("rsa") { "--usage-sign --usage-decrypt" } else { "--usage-sign" };
            user(t, &format!("--keypairgen --key-type {kind} --id {id} --label {label} {usage}"))?;
            let output = user(t, &format!("-O --type privkey --id {id}"))?;
            check_output(&output, label)?;
            check_output(&output, "always sensitive, never extractable, local")
        });
        t.step(&format!("read the public key of {kind}"), |t| {
            match kind.strip_prefix("EC:").filter(|curve| curve.starts_with("secp")) {
                Some(curve) => read_ec_public_key(t, id, curve, label)?,
                None => drop(open(t, &format!("--read-object --type pubkey --id {id} -o @{label}.der"))?),
            }
            openssl(t, &format!("pkey -pubin -inform DER -in @{label}.der -out @{label}.pem")).map(drop)
        });
    }
}

fn secret_keys(t: &mut StepRunner<'_>) {
    let kinds = [("AES:16", "40", "aes128"), ("AES:24", "41", "aes192"), ("AES:32", "42", "aes256")];
    for (kind, id, label) in
        kinds.into_iter().chain([("GENERIC:32", "43", "generic"), ("GENERIC:64", "44", "generic64")])
    {
        t.step(&format!("create {kind}"), |t| {
            user(t, &format!("--keygen --key-type {kind} --id {id} --label {label} --sensitive"))?;
            let output = user(t, &format!("-O --type secrkey --id {id}"))?;
            check_output(&output, label)?;
            check_output(&output, "always sensitive, never extractable, local")
        });
    }
    t.step("an extractable key can be read", |t| {
        user(t, "--keygen --key-type AES:32 --id 45 --label open --extractable")?;
        user(t, "--read-object --type secrkey --id 45 -o @open")?;
        check_equal(&t.read("open")?.len(), &32, "bytes of a key")
    });
    t.step("a sensitive key cannot be read", |t| {
        match user(t, "--read-object --type secrkey --id 42 -o @closed") {
            Ok(_) if t.read("closed").is_ok_and(|bytes| !bytes.is_empty()) => Err("the key was read".into()),
            _ => Ok(()),
        }
    });
}

/// Signs a file, and verifies the signature with the module and with OpenSSL.
fn sign(t: &StepRunner<'_>, id: &str, mechanism: &str, extra: &str, input: &str) -> Result<(), String> {
    user(t, &format!("--sign --id {id} -m {mechanism} {extra} -i @{input} -o @signature"))?;
    let output = user(
        t,
        &format!("--verify --id {id} -m {mechanism} {extra} -i @{input} --signature-file @signature"),
    )?;
    check_output(&output, "Signature is valid")?;
    let mut bytes = t.read("signature")?;
    *bytes.last_mut().ok_or("the signature is empty")? ^= 1;
    t.file("forged", bytes);
    match user(t, &format!("--verify --id {id} -m {mechanism} {extra} -i @{input} --signature-file @forged"))
    {
        Ok(output) => check_output(&output, "Invalid signature")
            .map_err(|e| format!("a forged signature is accepted: {e}")),
        Err(error) => {
            check_output(&CommandOutput { code: 1, stdout: error, stderr: String::new() }, "nvalid")
        }
    }
}

fn rsa(t: &mut StepRunner<'_>) {
    for (id, label) in [("10", "r2048"), ("11", "r3072")] {
        t.step(&format!("{label}: SHA256-RSA-PKCS"), |t| {
            sign(t, id, "SHA256-RSA-PKCS", "", "data")?;
            openssl(t, &format!("dgst -sha256 -verify @{label}.pem -signature @signature @data")).map(drop)
        });
    }
    for hash in ["SHA1", "SHA384", "SHA512"] {
        t.step(&format!("r2048: {hash}-RSA-PKCS"), |t| {
            sign(t, "10", &format!("{hash}-RSA-PKCS"), "", "data")?;
            openssl(
                t,
                &format!("dgst -{} -verify @r2048.pem -signature @signature @data", hash.to_lowercase()),
            )
            .map(drop)
        });
    }
    t.step("r2048: RSA-PKCS", |t| {
        sign(t, "10", "RSA-PKCS", "", "data")?;
        openssl(t, "pkeyutl -verify -pubin -inkey @r2048.pem -sigfile @signature -in @data").map(drop)
    });
    t.step("r2048: RSA-PKCS-PSS", |t| {
        openssl(t, "dgst -sha256 -binary -out @hash @data")?;
        sign(t, "10", "RSA-PKCS-PSS", "--hash-algorithm SHA256 --mgf MGF1-SHA256", "hash")
    });
    for hash in ["SHA256", "SHA384", "SHA512"] {
        t.step(&format!("r2048: {hash}-RSA-PKCS-PSS"), |t| {
            sign(t, "10", &format!("{hash}-RSA-PKCS-PSS"), "", "data")?;
            let options = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:-1";
            let hash = hash.to_lowercase();
            openssl(t, &format!("dgst -{hash} {options} -verify @r2048.pem -signature @signature @data"))
                .map(drop)
        });
    }
    t.step("r2048: decrypt RSA-PKCS", |t| {
        openssl(t, "pkeyutl -encrypt -pubin -inkey @r2048.pem -in @data -out @sealed")?;
        user(t, "--decrypt --id 10 -m RSA-PKCS -i @sealed -o @opened")?;
        check_equal(&t.read("opened")?, &t.read("data")?, "decrypted")
    });
    for hash in ["SHA-1", "SHA256", "SHA384"] {
        t.step(&format!("r2048: decrypt RSA-PKCS-OAEP {hash}"), |t| {
            let digest = hash.replace('-', "").to_lowercase();
            let padding = format!("-pkeyopt rsa_padding_mode:oaep -pkeyopt rsa_oaep_md:{digest}");
            openssl(
                t,
                &format!("pkeyutl -encrypt -pubin -inkey @r2048.pem {padding} -in @data -out @sealed"),
            )?;
            let mgf = format!("--mgf MGF1-{}", hash.replace('-', ""));
            user(
                t,
                &format!(
                    "--decrypt --id 10 -m RSA-PKCS-OAEP --hash-algorithm {hash} {mgf} -i @sealed -o @opened"
                ),
            )?;
            check_equal(&t.read("opened")?, &t.read("data")?, "decrypted")
        });
    }
}

fn curves(t: &mut StepRunner<'_>) {
    for (id, label) in [("20", "p256"), ("21", "p384"), ("22", "p521")] {
        t.step(&format!("{label}: ECDSA"), |t| {
            openssl(t, "dgst -sha256 -binary -out @hash @data")?;
            sign(t, id, "ECDSA", "--signature-format openssl", "hash")?;
            openssl(t, &format!("pkeyutl -verify -pubin -inkey @{label}.pem -sigfile @signature -in @hash"))
                .map(drop)
        });
        for hash in ["SHA256", "SHA384"] {
            t.step(&format!("{label}: ECDSA-{hash}"), |t| {
                sign(t, id, &format!("ECDSA-{hash}"), "--signature-format openssl", "data")?;
                let hash = hash.to_lowercase();
                openssl(t, &format!("dgst -{hash} -verify @{label}.pem -signature @signature @data"))
                    .map(drop)
            });
        }
    }
    t.step("ed: EDDSA", |t| sign(t, "30", "EDDSA", "", "data"));
    for (curve, id) in [("secp256r1", "23"), ("secp384r1", "24"), ("secp521r1", "25")] {
        t.step(&format!("ECDH on {curve}"), |t| {
            user(t, &format!("--keypairgen --key-type EC:{curve} --id {id} --label dh --usage-derive"))?;
            read_ec_public_key(t, id, curve, "token")?;
            openssl(t, "pkey -pubin -inform DER -in @token.der -out @token.pem")?;
            openssl(t, &format!("ecparam -name {} -genkey -noout -out @peer.pem", openssl_name(curve)))?;
            openssl(t, "pkey -in @peer.pem -pubout -outform DER -out @peer.der")?;
            openssl(t, "pkeyutl -derive -inkey @peer.pem -peerkey @token.pem -out @expected")?;
            user(
                t,
                &format!("--derive -m ECDH1-DERIVE --id {id} --input-file @peer.der --output-file @derived"),
            )?;
            check_equal(&t.read("derived")?, &t.read("expected")?, "the derived secret")
        });
    }
}

/// Writes `NAME.der` from the listing. For an EC key, `--read-object` of OpenSC 0.23 uses memory that it has freed, so with
/// any module its result depends on the heap.
fn read_ec_public_key(t: &StepRunner<'_>, id: &str, curve: &str, name: &str) -> Result<(), String> {
    fn field<'a>(object: &'a str, name: &str) -> Option<&'a str> {
        object.lines().find_map(|line| line.trim().strip_prefix(name)).map(str::trim)
    }
    let listing = open(t, "-O --type pubkey")?.stdout;
    let object = listing.split("Public Key Object").find(|object| field(object, "ID:") == Some(id));
    let encoded = object.and_then(|object| field(object, "EC_POINT:")).ok_or("its point is not listed")?;
    // The header of an OCTET STRING.
    let point = encoded.strip_prefix("0481").or(encoded.strip_prefix("04")).and_then(|rest| rest.get(2..));
    let (point, curve) = (point.ok_or("its point is not in DER")?, openssl_name(curve));
    t.file(
        "public.conf",
        format!(
            "asn1=SEQUENCE:key\n[key]\nalgorithm=SEQUENCE:algorithm\npoint=FORMAT:HEX,BITSTRING:{point}\n\
             [algorithm]\ntype=OID:id-ecPublicKey\ncurve=OID:{curve}\n"
        ),
    );
    openssl(t, &format!("asn1parse -genconf @public.conf -noout -out @{name}.der")).map(drop)
}

fn openssl_name(curve: &str) -> &str {
    if curve == "secp256r1" { "prime256v1" } else { curve }
}

fn ciphers(t: &mut StepRunner<'_>) {
    let iv = "--iv 000102030405060708090a0b0c0d0e0f";
    let modes = [("AES-ECB", "", "block"), ("AES-CBC", iv, "block"), ("AES-CBC-PAD", iv, "data")];
    for (mode, extra, input) in modes {
        for id in ["40", "41", "42"] {
            t.step(&format!("{mode} with key {id}"), |t| {
                user(t, &format!("--encrypt --id {id} -m {mode} {extra} -i @{input} -o @sealed"))?;
                if t.read("sealed")?.starts_with(&t.read(input)?) {
                    return Err("nothing is encrypted".into());
                }
                user(t, &format!("--decrypt --id {id} -m {mode} {extra} -i @sealed -o @opened"))?;
                check_equal(&t.read("opened")?, &t.read(input)?, "decrypted")
            });
        }
    }
    t.step("AES-CBC-PAD of a key that was read, compared with OpenSSL", |t| {
        let key = hex(&t.read("open")?);
        user(t, &format!("--encrypt --id 45 -m AES-CBC-PAD {iv} -i @data -o @sealed"))?;
        openssl(
            t,
            &format!("enc -aes-256-cbc -K {key} {} -in @data -out @expected", iv.replace("--iv", "-iv")),
        )?;
        check_equal(&t.read("sealed")?, &t.read("expected")?, "encrypted")
    });
    t.step("a long file, encrypted and decrypted", |t| {
        t.file("long", vec![0x5a; 1_000_001]);
        user(t, &format!("--encrypt --id 42 -m AES-CBC-PAD {iv} -i @long -o @sealed"))?;
        user(t, &format!("--decrypt --id 42 -m AES-CBC-PAD {iv} -i @sealed -o @opened"))?;
        if t.read("opened")? == t.read("long")? { Ok(()) } else { Err("the decrypted file differs".into()) }
    });
}

fn macs(t: &mut StepRunner<'_>) {
    for (hash, id) in [("SHA-1", "43"), ("SHA256", "43"), ("SHA384", "44"), ("SHA512", "44")] {
        t.step(&format!("{hash}-HMAC"), |t| mac(t, id, &format!("{hash}-HMAC")));
    }
    t.step("SHA256-HMAC of a key that was read, compared with OpenSSL", |t| {
        user(t, "--keygen --key-type GENERIC:32 --id 46 --label open-mac --extractable")?;
        user(t, "--read-object --type secrkey --id 46 -o @mac.key")?;
        user(t, "--sign --id 46 -m SHA256-HMAC -i @data -o @mac")?;
        let key = hex(&t.read("mac.key")?);
        openssl(
            t,
            &format!("mac -digest SHA256 -macopt hexkey:{key} -binary -in @data -out @expected HMAC"),
        )?;
        check_equal(&t.read("mac")?, &t.read("expected")?, "the HMAC")
    });
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn mac(t: &StepRunner<'_>, id: &str, mechanism: &str) -> Result<(), String> {
    user(t, &format!("--sign --id {id} -m {mechanism} -i @data -o @mac"))?;
    let output = user(t, &format!("--verify --id {id} -m {mechanism} -i @data --signature-file @mac"))?;
    check_output(&output, "Signature is valid")
}

fn wrapping(t: &mut StepRunner<'_>) {
    t.step("wrap and unwrap a secret key", |t| {
        user(t, "--keygen --key-type AES:32 --id 50 --label wraps --usage-wrap --usage-decrypt")?;
        user(t, "--wrap -m AES-KEY-WRAP --id 50 --application-id 45 -o @wrapped")?;
        user(t, "--unwrap -m AES-KEY-WRAP --id 50 -i @wrapped --key-type AES: --application-id 51 --application-label back --extractable")?;
        user(t, "--read-object --type secrkey --id 51 -o @back")?;
        check_equal(&t.read("back")?, &t.read("open")?, "the unwrapped key")
    });
    t.step("unwrap with RSA-PKCS", |t| {
        t.file("plain", [0x42; 32]);
        user(t, "--keypairgen --key-type rsa:2048 --id 52 --label rsa-wraps --usage-wrap --usage-decrypt")?;
        open(t, "--read-object --type pubkey --id 52 -o @wraps.der")?;
        openssl(t, "pkey -pubin -inform DER -in @wraps.der -out @wraps.pem")?;
        openssl(t, "pkeyutl -encrypt -pubin -inkey @wraps.pem -in @plain -out @wrapped")?;
        user(t, "--unwrap -m RSA-PKCS --id 52 -i @wrapped --key-type AES: --application-id 53 --application-label in --extractable")?;
        user(t, "--read-object --type secrkey --id 53 -o @back")?;
        check_equal(&t.read("back")?, &t.read("plain")?, "the unwrapped key")
    });
}

fn objects(t: &mut StepRunner<'_>) {
    t.step("write a data object", |t| {
        user(t, "--write-object @data --type data --label note --application-label tests --private")?;
        user(t, "--read-object --type data --label note -o @note")?;
        check_equal(&t.read("note")?, &t.read("data")?, "the data object")
    });
    t.step("a private object is hidden before a login", |t| {
        match check_output(&open(t, "-O --type data")?, "note") {
            Ok(()) => Err("the object is listed".into()),
            Err(_) => Ok(()),
        }
    });
    t.step("write a certificate", |t| {
        openssl(
            t,
            "req -x509 -newkey rsa:2048 -nodes -keyout @soft.pem -subj /CN=soft -days 30 -out @cert.pem",
        )?;
        openssl(t, "x509 -in @cert.pem -outform DER -out @cert.der")?;
        user(t, "--write-object @cert.der --type cert --id 60 --label cert")?;
        check_output(&open(t, "-O --type cert")?, "CN=soft")?;
        open(t, "--read-object --type cert --id 60 -o @cert.back")?;
        check_equal(&t.read("cert.back")?, &t.read("cert.der")?, "the certificate")
    });
    t.step("write a private key and use it", |t| {
        openssl(t, "pkey -in @soft.pem -outform DER -out @soft.der")?;
        openssl(t, "pkey -in @soft.pem -pubout -out @soft.pub.pem")?;
        user(t, "--write-object @soft.der --type privkey --id 60 --label soft --usage-sign")?;
        user(t, "--sign --id 60 -m SHA256-RSA-PKCS -i @data -o @signature")?;
        openssl(t, "dgst -sha256 -verify @soft.pub.pem -signature @signature @data").map(drop)
    });
    t.step("write a public key and verify with it", |t| {
        openssl(t, "pkey -in @soft.pem -pubout -outform DER -out @soft.pub.der")?;
        user(t, "--write-object @soft.pub.der --type pubkey --id 60 --label soft --usage-sign")?;
        check_output(
            &user(t, "--verify --id 60 -m SHA256-RSA-PKCS -i @data --signature-file @signature")?,
            "Signature is valid",
        )
    });
    t.step("write an EC key and use it", |t| {
        openssl(t, "ecparam -name prime256v1 -genkey -noout -outform DER -out @softec.der")?;
        openssl(t, "pkey -inform DER -in @softec.der -pubout -out @softec.pem")?;
        user(t, "--write-object @softec.der --type privkey --id 61 --label softec --usage-sign")?;
        openssl(t, "dgst -sha256 -binary -out @hash @data")?;
        user(t, "--sign --id 61 -m ECDSA --signature-format openssl -i @hash -o @signature")?;
        openssl(t, "pkeyutl -verify -pubin -inkey @softec.pem -sigfile @signature -in @hash").map(drop)
    });
    t.step("write a secret key and use it", |t| {
        t.file("aes.key", [0x43; 16]);
        user(t, "--write-object @aes.key --type secrkey --key-type AES:16 --id 62 --label softaes --usage-decrypt")?;
        user(t, "--encrypt --id 62 -m AES-ECB -i @block -o @sealed")?;
        openssl(t, &format!("enc -aes-128-ecb -nopad -K {} -in @block -out @expected", "43".repeat(16)))?;
        check_equal(&t.read("sealed")?, &t.read("expected")?, "encrypted")
    });
    t.step("another id", |t| {
        user(t, "--set-id 63 --type secrkey --id 62")?;
        check_output(&user(t, "-O --type secrkey --id 63")?, "softaes")
    });
    let objects_to_delete = [
        ("data", "--label note", "note"),
        ("cert", "--id 60", "cert"),
        ("privkey", "--id 60", "soft"),
        ("pubkey", "--id 60", "soft"),
        ("secrkey", "--id 63", "softaes"),
    ];
    for (kind, which, label) in objects_to_delete {
        t.step(&format!("delete a {kind}"), |t| {
            user(t, &format!("--delete-object --type {kind} {which}"))?;
            let output = user(t, &format!("-O --type {kind}"))?;
            if output.stdout.lines().any(|line| line.ends_with(&format!("  {label}"))) {
                return Err(format!("still exists: {}", output.stdout));
            }
            Ok(())
        });
    }
}

fn pins(t: &mut StepRunner<'_>) {
    let pin = t.target.pin.clone();
    let so_pin = t.target.so_pin.clone();
    let other = "another-pin-77";
    t.step("--change-pin, there and back", |t| {
        user(t, &format!("--change-pin --new-pin {other}"))?;
        let changed = t.run("pkcs11-tool", tool_arguments(t, &format!("--login --pin {other}"), "-O"));
        t.run(
            "pkcs11-tool",
            tool_arguments(t, &format!("--login --pin {other}"), &format!("--change-pin --new-pin {pin}")),
        )?;
        user(t, "-O")?;
        changed.map(drop)
    });
    t.step("--init-pin, there and back", |t| {
        let login = format!("--login --login-type so --so-pin {so_pin}");
        t.run("pkcs11-tool", tool_arguments(t, &login, &format!("--init-pin --new-pin {other}")))?;
        let changed = t.run("pkcs11-tool", tool_arguments(t, &format!("--login --pin {other}"), "-O"));
        t.run("pkcs11-tool", tool_arguments(t, &login, &format!("--init-pin --new-pin {pin}")))?;
        user(t, "-O")?;
        changed.map(drop)
    });
    t.step("--change-pin of the security officer, there and back", |t| {
        let login = format!("--login --login-type so --so-pin {so_pin}");
        t.run("pkcs11-tool", tool_arguments(t, &login, &format!("--change-pin --new-pin {other}")))?;
        let login = format!("--login --login-type so --so-pin {other}");
        t.run("pkcs11-tool", tool_arguments(t, &login, &format!("--change-pin --new-pin {so_pin}"))).map(drop)
    });
}

fn built_in_tests(t: &mut StepRunner<'_>) {
    // The exit code is always 0, so the last line of the output is checked.
    t.step("--test", |t| {
        let mut command = t.command("pkcs11-tool");
        command.args(tool_arguments(t, &format!("--login --pin {}", t.target.pin), "--test --allow-sw"));
        let output = finish(command)?;
        let last = output.stdout.lines().last().unwrap_or_default().to_string();
        if last == "No errors" {
            Ok(())
        } else {
            Err(format!("its last line is '{last}': {}", output.stderr))
        }
    });
    t.step("--test-fork", |t| {
        check_output(&user(t, "--test-fork")?, "*** Calling C_Initialize in forked child process")
    });
    t.step("--test-threads, eight of them", |t| {
        let arguments = ["--test-threads P1GISLT0"; 8].join(" ");
        // The main thread sleeps for 30 s if it ends before the others, so it is kept waiting for input.
        let shell = ["-c", "sleep 2 | pkcs11-tool \"$@\"", "sh"].map(String::from);
        let arguments =
            tool_arguments(t, "", &format!("--use-locking {arguments} --hash -m SHA256 -o @hash"));
        let output = t.run("sh", shell.into_iter().chain(arguments))?;
        check_output(&output, "test_threads all threads have ended with CKR_OK")
    });
}
