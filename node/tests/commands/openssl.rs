//! Public keys, signatures and certificate requests are exchanged with openssl without any conversion.

use super::Member;
use std::fs;
use std::process::Command;

/// Runs a program in the member's directory, and returns all of its output.
fn run(member: &Member, program: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(member.dir.path());
    command.env("KEYRAFT_MEMBER_CONFIG", "keyraft.toml").env_remove("KEYRAFT_SOCKET");
    let output = command.output().unwrap_or_else(|error| panic!("{program}: {error}"));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{program} {arguments:?}: {text}");
    text
}

fn openssl(member: &Member, line: &str) -> String {
    run(member, "openssl", &line.split_whitespace().collect::<Vec<_>>())
}

#[test]
fn openssl_and_keyraft_accept_each_others_files() {
    let member = Member::serving("");
    fs::write(member.path("data.txt"), "a document").expect("writes");
    // The key type for keyraft and for openssl, and the digest.
    for (kind, algorithm, digest) in [
        ("rsa:2048", "RSA -pkeyopt rsa_keygen_bits:2048", Some("sha256")),
        ("ec:p256", "EC -pkeyopt ec_paramgen_curve:P-256", Some("sha256")),
        ("ec:p384", "EC -pkeyopt ec_paramgen_curve:P-384", Some("sha384")),
        ("ec:p521", "EC -pkeyopt ec_paramgen_curve:P-521", Some("sha512")),
        ("ed25519", "ED25519", None),
    ] {
        member.run_ok(&format!("key create {kind} --label {kind}"), b"");
        let public = member.run_ok(&format!("key show {kind} --pem"), b"");
        fs::write(member.path("ours.pem"), &public).expect("writes");
        member.run_ok(&format!("key sign {kind} --in data.txt --out ours.sig"), b"");
        openssl(&member, &format!("genpkey -algorithm {algorithm} -out theirs.key"));
        openssl(&member, "pkey -in theirs.key -pubout -out theirs.pem");
        if let Some(digest) = digest {
            openssl(&member, &format!("dgst -{digest} -verify ours.pem -signature ours.sig data.txt"));
            openssl(&member, &format!("dgst -{digest} -sign theirs.key -out theirs.sig data.txt"));
        } else {
            openssl(&member, "pkeyutl -verify -pubin -inkey ours.pem -rawin -in data.txt -sigfile ours.sig");
            openssl(&member, "pkeyutl -sign -inkey theirs.key -rawin -in data.txt -out theirs.sig");
        }
        member.run_ok(&format!("key import {kind} --public --in theirs.pem --label theirs-{kind}"), b"");
        member.run_ok(&format!("key verify theirs-{kind} --in data.txt --signature theirs.sig"), b"");
        member.expect_error(
            &format!("key verify theirs-{kind} --in pin --signature theirs.sig"),
            10,
            "not valid",
        );
        check_request(&member, kind, &String::from_utf8(public).expect("is PEM"));
    }
    check_other_mechanisms(&member);
    check_json_and_terminal(&member);
}

fn check_request(member: &Member, key: &str, public: &str) {
    let subject =
        "/C=DE/ST=BE/L=Köln/O=A,B/OU=Ops/CN=www.example.com/serialNumber=7/emailAddress=a@example.com";
    let names = "--san www.example.com,DNS:*.example.org --san 2001:db8::1 --san IP:192.0.2.1 \
                 --san email:a@example.com --san URI:spiffe://example.com/web";
    member.run_ok(&format!("key csr {key} --subject {subject} {names} --out request.pem"), b"");
    let text = openssl(
        member,
        "req -in request.pem -verify -noout -text -pubkey -nameopt utf8,sep_semi_plus_space,sname",
    );
    for expected in [
        // openssl 3.0 exits with 0 for an invalid signature too.
        "verify OK",
        "Subject: C=DE; ST=BE; L=Köln; O=A,B; OU=Ops; CN=www.example.com; serialNumber=7; emailAddress=a@example.com",
        "DNS:www.example.com, DNS:*.example.org, IP Address:2001:DB8:0:0:0:0:0:1, IP Address:192.0.2.1, \
         email:a@example.com, URI:spiffe://example.com/web",
        public,
    ] {
        assert!(text.contains(expected), "{key}: '{expected}' is missing in\n{text}");
    }
}

fn check_other_mechanisms(member: &Member) {
    let request = member.run_ok("key csr rsa:2048 --subject CN=web --mechanism rsa-pkcs-sha512", b"");
    fs::write(member.path("request.pem"), request).expect("writes");
    let text = openssl(member, "req -in request.pem -verify -noout -text");
    assert!(text.contains("verify OK") && text.contains("sha512WithRSAEncryption"), "{text}");
    member.expect_error("key csr ec:p256 --subject CN=web --mechanism eddsa", 2, "omit --mechanism");
    member.run_ok("key create aes:256 --label vault", b"");
    member.expect_error("key csr vault --subject CN=web", 2, "no public key");

    fs::write(member.path("ours.pem"), member.run_ok("key show rsa:2048 --pem", b"")).expect("writes");
    member.run_ok("key sign rsa:2048 --mechanism rsa-pss-sha256 --in data.txt --out ours.sig", b"");
    let pss = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
    openssl(member, &format!("dgst -sha256 {pss} -verify ours.pem -signature ours.sig data.txt"));
}

fn check_json_and_terminal(member: &Member) {
    let text = |line: &str, field: &str| member.json(line)[field].as_str().expect(field).to_string();
    assert!(text("key show ed25519 --pem", "pem").starts_with("-----BEGIN PUBLIC KEY"));
    assert!(text("key csr ed25519 --subject CN=web", "csr").starts_with("-----BEGIN CERTIFICATE REQUEST"));
    fs::write(member.path("c"), text("key encrypt vault --in data.txt", "ciphertext")).expect("writes");
    assert_eq!(text("key decrypt vault --in c", "plaintext"), "YSBkb2N1bWVudA==");
    assert!(member.json("key decrypt vault --in c --out clear").get("plaintext").is_none());
    assert_eq!(fs::read(member.path("clear")).expect("was written"), b"a document");

    let sign = format!("'{}' key sign ed25519 --in data.txt", env!("CARGO_BIN_EXE_keyraft"));
    let on_terminal = run(member, "script", &["-qec", &sign, "/dev/null"]);
    for signature in [on_terminal, text("key sign ed25519 --in data.txt", "signature")] {
        fs::write(member.path("s"), signature).expect("writes");
        member.expect_error("key verify ed25519 --in data.txt --signature s", 2, "--encoding base64");
        member.run_ok("key verify ed25519 --in data.txt --signature s --encoding base64", b"");
    }
}
