//! Long files are signed, encrypted and decrypted with little memory, and endless ones are refused.

use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::commands::shell;

/// `within KIB COMMAND` fails if the command needs that much more memory than a signature of a few bytes.
const WITHIN: &str = r#"
    peak() {
        python3 -c 'import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True)
open("peak", "w").write(str(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss))' "$@"
    }
    $K key create ec:p256 --label ec; echo short | peak $K key sign ec --out sig; base=$(cat peak)
    within() { limit=$((base + $1)); shift; peak "$@"; test $(cat peak) -lt $limit; }
    head -c 24M /dev/urandom >long"#;

#[tokio::test]
async fn signatures_stream_and_openssl_accepts_them() {
    let group = Group::form(&[Embedded]).await;
    let script = r#"
        $K key create rsa:2048 --label rsa
        check() {
            key=$1; mechanism=$2; shift 2
            $K key show $key --pem >public.pem
            within 8192 $K key sign $key --mechanism $mechanism --in long --out sig
            openssl dgst "$@" -verify public.pem -signature sig long
            cat long | within 8192 $K key verify $key --mechanism $mechanism --signature sig
            code=0; (cat long; echo) | $K key verify $key --mechanism $mechanism --signature sig || code=$?
            test $code = 10
        }
        check ec ecdsa-sha256 -sha256
        check rsa rsa-pkcs-sha384 -sha384
        check rsa rsa-pss-sha512 -sha512 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
        for bytes in 0 1048576 1048577 1048578; do
            head -c $bytes long >part; $K key sign rsa --out sig <part
            openssl dgst -sha256 -verify public.pem -signature sig part
        done"#;
    shell(&group, &format!("{WITHIN}{script}")).await;
}

#[tokio::test]
async fn ciphers_need_at_most_twice_the_file() {
    let group = Group::form(&[Embedded]).await;
    let script = r#"
        key=$(openssl rand -hex 32); echo $key | $K key import aes:256 - --encoding hex --label aes
        twice=$((48 * 1024))
        for mechanism in aes-gcm aes-cbc-pad; do
            within $twice $K key encrypt aes --mechanism $mechanism --in long --out sealed
            within $twice $K key decrypt aes --mechanism $mechanism --in sealed --out opened
            cmp long opened
        done
        within $twice $K --json key encrypt aes --in long >sealed.json
        python3 -c 'import json; print(json.load(open("sealed.json"))["ciphertext"])' | fold | $K key decrypt aes | cmp - long
        for bytes in 1048577 1310720 1310736; do
            head -c $bytes long >part
            cat part | $K key encrypt aes --encoding hex | $K key decrypt aes --encoding hex | cmp - part
            $K key encrypt aes --mechanism aes-cbc-pad --encoding raw <part >sealed
            iv=$(head -c 16 sealed | od -An -tx1 | tr -d ' ')
            tail -c +17 sealed | openssl enc -d -aes-256-cbc -K $key -iv $iv | cmp - part
            $K key decrypt aes --mechanism aes-cbc-pad --encoding raw --in sealed | cmp - part
        done
        head -c -3 sealed | $K key decrypt aes --mechanism aes-cbc-pad --encoding raw 2>&1 | grep 'not whole blocks'
        truncate -s 129M zeros
        test $($K key encrypt aes --mechanism aes-cbc-pad --encoding raw --in zeros | wc -c) = $((129 * 1048576 + 32))
        $K key encrypt aes --encoding raw --in part | head -c -1 >cut; echo kept >opened
        if $K key decrypt aes --encoding raw --in cut --out opened; then exit 1; fi
        grep -x kept opened"#;
    shell(&group, &format!("{WITHIN}{script}")).await;
}

#[tokio::test]
async fn encryption_of_a_file_or_a_pipe_outlasts_its_member() {
    for encrypt in ["$K --json key encrypt aes --in long", "cat long | $K --json key encrypt aes"] {
        let group = Group::form(&[Embedded, Shim, Embedded]).await;
        let prepare = r#"$K key create aes:256 --label aes; $K member standby a; $K member standby c
            head -c 3M /dev/urandom >long; $K --json key encrypt aes --in long --out sealed | grep '"m2"'"#;
        shell(&group, prepare).await;
        group.members[1].set_token_faults("C_EncryptUpdate abort from 7");
        let check = r#"grep -E '"by": "m[13]"' result; $K key decrypt aes --in sealed | cmp - long"#;
        shell(&group, &format!("{encrypt} --out sealed >result; {check}")).await;
    }
}

#[tokio::test]
async fn endless_files_are_refused_under_a_cap_on_memory_and_time() {
    let group = Group::form(&[Embedded]).await;
    let script = r#"
        refused() {
            code=0; yes | timeout 60 prlimit --as=2000000000 "$@" 2>error || code=$?
            cat error; test $code -gt 0 -a $code -lt 20; grep -q 'is longer than' error
        }
        $K key create ed25519 --label ed; $K key create aes:256 --label aes; $K key create rsa:2048 --label rsa
        $K operator add ann --out ann; truncate -s 1T sparse
        for file in /dev/zero /dev/stdin sparse; do
            refused $K key import $file
            refused $K key sign ed --in $file
            refused $K key verify rsa --in ann/key.pem --signature $file
            refused $K key encrypt rsa --in $file
            refused $K key decrypt rsa --in $file
            refused $K value put name --in $file
            refused $K value txn $file
            refused $K value import $file
            refused $K client add web --kmip --csr $file
            for name in members.txt certificate.pem authority.pem; do
                rm -rf copy; cp -a ann copy; ln -sf $(realpath -s $file) copy/$name
                refused env -u KEYRAFT_SOCKET $K --operator copy status
            done
        done
        refused $K key encrypt aes --in /dev/zero
        refused $K key encrypt aes --mechanism aes-cbc-pad
        refused $K key decrypt aes --in sparse
        refused $K audit find sparse
        refused $K pin set --role user --pin-file /dev/stdin
        rm sparse
        yes | prlimit --fsize=10000000 $K backup verify - 2>&1 | grep 'this is not a file that'"#;
    shell(&group, script).await;
}
