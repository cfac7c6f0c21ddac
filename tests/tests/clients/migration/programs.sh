#!/usr/bin/env bash
# Functions with which programs fill and use the token of $MODULE, in the current directory.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
umask 077
export SOFTHSM2_CONF=$PWD/softhsm2.conf PIN=1234
TOKEN='My Token 1'

tool() { pkcs11-tool --module "$MODULE" --token-label "$TOKEN" --login --pin env:PIN "$@"; }

java_tool() {
    printf 'name = token\nlibrary = %s\nslotListIndex = 0\n' "$MODULE" >java.cfg
    "$1" -J-XX:TieredStopAtLevel=1 -keystore NONE -storetype PKCS11 -storepass:env PIN \
        -addprovider SunPKCS11 -providerArg java.cfg "${@:2}"
}

ods() {
    echo "<Configuration><RepositoryList><Repository name='keys'><Module>$MODULE</Module>
        <TokenLabel>$TOKEN</TokenLabel><PIN>$PIN</PIN></Repository></RepositoryList></Configuration>" >ods.xml
    ods-hsmutil -c ods.xml "$@"
}

new_token() {
    mkdir -p tokens
    echo "directories.tokendir = $PWD/tokens" >"$SOFTHSM2_CONF"
    softhsm2-util --init-token --free --label "$TOKEN" --pin "$PIN" --so-pin 5678
    echo "$PIN" >token-pin
    printf 'thirty-two bytes of a short text' >text
}

fill() {
    java_tool keytool -genkeypair -alias java -keyalg EC -groupname secp256r1 -dname CN=java
    java_tool keytool -genseckey -alias java-aes -keyalg AES -keysize 256
    ods generate keys rsa 2048
    ods list keys | awk '$1 == "keys" && length($2) == 32 { print $2 }' >ods-id
    openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.pem -subj /CN=ca -outform DER -out ca.der
    softhsm2-util --import ca.pem --token "$TOKEN" --label ca --id 01 --pin "$PIN"
    openssl genpkey -algorithm ed25519 -out ssh.pem
    softhsm2-util --import ssh.pem --token "$TOKEN" --label ssh --id 02 --pin "$PIN"
    tool --write-object ca.der --type cert --label ca --id 01
    tool --keypairgen --key-type EC:prime256v1 --label web --id 03 --allowed-mechanisms ECDSA
    tool --keypairgen --key-type EC:edwards25519 --label ed --id 04
    tool --keygen --key-type aes:32 --label aes --id 05
    tool --keygen --key-type generic:32 --label hmac --id 06 --usage-sign --sensitive --private
    tool --keygen --key-type aes:16 --label readable --id 07 --extractable --private
    tool --write-object text --type data --label settings --application-label shop
    tool --write-object text --type data --label password --private
    tool --sign -m ECDSA --id 03 -i text -o old.signature
    tool --encrypt -m AES-ECB --id 05 -i text -o old.aes
    openssl pkeyutl -encrypt -inkey ca.pem -in text -out old.rsa
}

# Prints what depends only on the objects.
use() {
    result() { tool "$@" -o result >&2 && test -s result && sha256sum result && rm result; }
    java_tool keytool -list | sort
    java_tool keytool -certreq -alias java | openssl req -verify -noout -pubkey 2>&1
    cat >Decrypt.java <<'END'
class Decrypt {
    public static void main(String[] arguments) throws Exception {
        var provider = java.security.Security.getProvider("SunPKCS11").configure("java.cfg");
        var store = java.security.KeyStore.getInstance("PKCS11", provider);
        store.load(null, System.getenv("PIN").toCharArray());
        var cipher = javax.crypto.Cipher.getInstance("AES/ECB/NoPadding", provider);
        cipher.init(javax.crypto.Cipher.DECRYPT_MODE, store.getKey("java-aes", null));
        System.out.println(java.util.Arrays.toString(cipher.doFinal(new byte[16])));
    }
}
END
    java -XX:TieredStopAtLevel=1 Decrypt.java
    ods dnskey "$(cat ods-id)" zone.test 257 8
    # Generates a key, signs with it, and deletes it.
    ods-hsmspeed -c ods.xml -r keys -i 2 -s 2048 -t 1 2>&1 | grep -iE -o 'error|fail|2 signatures'
    result --sign -m SHA256-RSA-PKCS --id "$(cat ods-id)" -i text
    result --sign -m SHA256-RSA-PKCS --id 01 -i text
    result --sign -m EDDSA --id 02 -i text
    result --sign -m EDDSA --id 04 -i text
    result --sign -m SHA256-HMAC --id 06 -i text
    result --decrypt -m AES-ECB --id 05 -i old.aes
    result --decrypt -m RSA-PKCS --id 01 -i old.rsa
    result --read-object --type secrkey --id 07
    result --read-object --type cert --id 01
    result --read-object --type data --application-label shop
    result --read-object --type data --label password
    tool --sign -m ECDSA --id 03 -i text -o new.signature
    for signature in old new; do
        tool --verify -m ECDSA --id 03 -i text --signature-file $signature.signature | grep 'is valid'
    done
    tool --read-object --type secrkey --id 05 >&2 || echo 'the AES key cannot be read'
}

# sign_with_bind ALGORITHM: writes a KSK, a ZSK and a signed zone.
sign_with_bind() {
    dnssec-keygen -q -a "$1" -f KSK zone.test >ksk
    dnssec-keygen -q -a "$1" zone.test >zsk
    printf '@ 60 SOA ns admin 1 60 60 600 60\n@ 60 NS ns\nns 60 A 192.0.2.1\n' >zone
    dnssec-signzone -q -S -O full -o zone.test -f zone.test.zone zone
}

# Debian 12's BIND cannot load a PKCS#11 module, so Knot continues. The keys have the ids in ksk.id and zsk.id.
sign_with_knot() {
    cat >knot.conf <<END
database:
    storage: $PWD
keystore:
  - id: group
    backend: pkcs11
    config: "pkcs11:token=test;pin-value=$PIN $KEYRAFT_MODULE"
policy:
  - id: group
    keystore: group
    manual: on
    algorithm: $1
zone:
  - domain: zone.test
    storage: $PWD
    dnssec-signing: on
    dnssec-policy: group
END
    keymgr -c knot.conf zone.test import-pkcs11 "$(cat ksk.id)" algorithm="$1" ksk=yes
    keymgr -c knot.conf zone.test import-pkcs11 "$(cat zsk.id)" algorithm="$1" ksk=no
    mkdir signed
    kzonesign -c knot.conf -o signed zone.test
}
