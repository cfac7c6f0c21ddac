#!/usr/bin/env bash
# Writes key files with other programs into the current directory. The argument selects a set.
# A name is CONTENTS.FORM, where CONTENTS lists the objects: rsa is the private key of rsa.pem, rsa_pub its public
# key, rsa_crt its certificate, and `note` something that is not imported. Forms with `enc` need the password.
set -euo pipefail
out=(-passout env:PASSWORD)

key() {
    local name=$1
    shift
    openssl genpkey -quiet -out "$name.pem" -algorithm "$@"
    openssl pkey -in "$name.pem" -pubout -outform DER -out "${name}_pub.der"
}

certificate() {
    openssl req -x509 -key "$1.pem" -subj "/CN=$1" -out "$1_crt.pem"
    openssl x509 -in "$1_crt.pem" -outform DER -out "$1_crt.der"
}

pfx() { openssl pkcs12 -export -inkey ec.pem -in ec_crt.pem -name Müller "${out[@]}" -out "$@"; }

plain() {
    key ed ED25519
    for k in rsa ec ed; do
        openssl pkcs8 -topk8 -nocrypt -in $k.pem -outform DER -out $k.pkcs8.der
        openssl pkey -in $k.pem -outform DER -out $k.traditional.der
        openssl pkey -in $k.pem -text -out $k.described.pem
        openssl pkey -in $k.pem -pubout -out ${k}_pub.pem
    done
    # Version 2 of PKCS#8 as in RFC 5958, and as the library ring wrote it.
    (printf '\x30\x51\2\1\1' && tail -c +6 ed.pkcs8.der && printf '\x81' && tail -c 34 ed_pub.der) >ed.v2.der
    (printf '\x30\x53\2\1\1' && tail -c +6 ed.pkcs8.der && printf '\xA1\x23' && tail -c 35 ed_pub.der) >ed.ring.der
    openssl rsa -in rsa.pem -traditional -out rsa.pkcs1.pem
    openssl rsa -in rsa.pem -RSAPublicKey_out -out rsa_pub.pkcs1.pem
    openssl rsa -in rsa.pem -RSAPublicKey_out -outform DER -out rsa_pub.pkcs1.der
    (openssl ecparam -name prime256v1 && openssl ec -in ec.pem) >ec.parameters.pem
    openssl ec -in ec.pem -no_public -out ec.no-public.pem
    openssl ec -in ec.pem -param_enc explicit -conv_form compressed -out ec.explicit.pem
    openssl pkey -in ec.explicit.pem -out ec.explicit-pkcs8.pem
    openssl ec -in ec.explicit.pem -pubout -out ec_pub.explicit.pem
    openssl x509 -in ec_crt.pem -addtrust serverAuth -out ec_crt+note.trusted.pem
    openssl crl2pkcs7 -nocrl -certfile rsa_crt.pem -certfile ec_crt.pem -out rsa_crt+ec_crt.p7b.pem
    openssl pkcs7 -in rsa_crt+ec_crt.p7b.pem -outform DER -out rsa_crt+ec_crt.p7b
    (openssl req -new -key ec.pem -subj /CN=a && cat ec.pem) >ec+note.request.pem
    cat ec_crt.pem ec.pem rsa.pem >ec_crt+ec+rsa.pem
    cat ec_crt.der rsa.pkcs8.der ed.pem >ec_crt+rsa+ed.mixed
    tr '\n' ' ' <ec.pem >ec.one-line.pem
    pfx ec_crt+ec.clear.p12 -keypbe NONE -certpbe NONE -nomac
    ssh-keygen -y -f ec.pem >ec_pub.ssh.txt
    ssh-keygen -e -f rsa.pem >rsa_pub.rfc4716.txt
    sed '2s/ /\\\n /2' rsa_pub.rfc4716.txt >rsa_pub.continued.rfc4716
    cp ec.pem ec.ssh.pem && ssh-keygen -p -N '' -f ec.ssh.pem
}

types() {
    for curve in P-384 P-521 secp256k1 brainpoolP256r1 brainpoolP384r1 brainpoolP512r1; do
        key $curve EC -pkeyopt group:$curve
        openssl ec -in $curve.pem -param_enc explicit -outform DER -out $curve.explicit.der
    done
    for type in ED448 X25519 X448; do key $type $type; done
    key odd RSA -pkeyopt bits:2050 -pkeyopt e:3
    openssl genpkey -quiet -algorithm RSA-PSS -pkeyopt rsa_pss_keygen_md:sha256 -out pss+note.pem
    openssl rsa -in pss+note.pem -traditional -out pss.traditional.pem
    sed s/RSA-PSS/RSA/ pss.traditional.pem >pss.pem
    openssl pkey -in pss.pem -pubout -outform DER -out pss_pub.der
}

pasted() {
    (cat ec_crt.pem && echo "tls.key: $(base64 -w0 ec.pem)") >ec_crt+note.yaml.txt
    (cat ec_crt.pem && sed s/-----/----/g ec.pem | tr '\n' ' ') >ec_crt+note.dashes.txt
    (ssh-keygen -y -f ec.pem && ssh-keygen -y -f rsa.pem | tr ' ' '\n') >ec_pub+note.wrapped.txt
    (ssh-keygen -y -f rsa.pem && echo "\"$(ssh-keygen -y -f ec.pem)\"") >rsa_pub+note.quoted.txt
}

encrypted() {
    local legacy=(-provider legacy -provider default)
    pkcs8() { openssl pkcs8 -topk8 -in ec.pem -outform DER "${legacy[@]}" "${out[@]}" -out "$@"; }
    for cipher in aes128 aes256 des3 des rc2; do
        pkcs8 ec.enc.$cipher.der -v2 $cipher -v2prf hmacWithSHA1
        openssl ec -in ec.pem "${legacy[@]}" -$cipher "${out[@]}" -out ec.enc.$cipher.pem
    done
    for scheme in MD5-DES SHA1-RC2-64 SHA1-3DES SHA1-2DES SHA1-RC2-128 SHA1-RC4-128 SHA1-RC4-40; do
        pkcs8 ec.enc.$scheme.der -v1 PBE-$scheme
    done
    pkcs8 ec.enc.scrypt.der -scrypt -scrypt_N 16
    openssl pkey -in rsa.pem -aes256 "${out[@]}" -out rsa.enc.pem
    openssl rsa -in rsa.pem -traditional -aes192 "${out[@]}" | cat - ec.enc.des.pem >rsa+ec.enc.pem
    pfx ec_crt+rsa_crt+ec.enc.p12 -certfile rsa_crt.pem
    pfx ec_crt+ec.enc.legacy.p12 -legacy
    pfx ec_crt+ec.enc.no-mac.p12 -nomac
    pfx ec_crt+ec.enc.only-mac.p12 -keypbe NONE -certpbe NONE -macalg sha512 -nomaciter
    pfx ec.enc.p12 -nocerts
    pfx ec_crt.enc.p12 -nokeys
    PASSWORD='' pfx ec_crt+ec.empty.p12
    PASSWORD='' pfx ec_crt+ec.empty-legacy.p12 -legacy
    openssl pkcs12 -in ec_crt+ec.empty.p12 -passin pass: -noenc -out ec_crt+ec.bags.pem
    cp rsa.pem rsa.enc.ssh && ssh-keygen -p -a 1 -N "$PASSWORD" -f rsa.enc.ssh
    cp ec.pem ec.enc.ssh && ssh-keygen -p -a 1 -Z aes256-gcm@openssh.com -N "$PASSWORD" -f ec.enc.ssh
}

stores() {
    pfx java.p12
    mkdir nss
    certutil -N -d nss --empty-password
    pk12util -i java.p12 -d nss -W "$PASSWORD"
    pk12util -o nss.p12 -n Müller -d nss -W "$PASSWORD" -C AES-128-CBC
    keytool -genseckey -alias aes -keyalg AES -keysize 192 -keystore java.p12 -storepass:env PASSWORD
    keytool -genkeypair -alias ed -keyalg Ed25519 -dname CN=ed -keystore java.p12 -storepass:env PASSWORD
    ssh-keygen -t ed25519 -N '' -C 'a comment' -f ssh
}

# Here, a name is a part of the message.
refused() {
    openssl genpkey -quiet -algorithm RSA -pkeyopt primes:3 -out 'more than two primes'
    openssl genrsa -out 'RSA key of 512 bits' 512
    openssl dsaparam -genkey -out 'type DSA' 1024
    openssl ecparam -genkey -name secp224r1 -out 'curve secp224r1'
    openssl ecparam -genkey -name brainpoolP256t1 -param_enc explicit -out 'unknown curve'
    openssl req -new -key ec.pem -subj /CN=a -out 'certificate request'
    openssl pkey -in ec.pem -aria128 "${out[@]}" -out 'with ARIA-128-CBC'
    (cat ec.pem && head -3 ec_crt.pem) >'CERTIFICATE is cut off'
    (cat ec.pem && tail -n +2 ec_crt.pem) >'BEGIN line'
    (cat ec_crt.der && echo more) >'5 bytes'
    cat ec.pem ec_crt.der >'binary object within text'
    (iconv -t UTF-16 ec.pem && cat rsa.pem) >'two encodings'
    (ssh-keygen -y -f ec.pem && ssh-keygen -y -f rsa.pem | iconv -t UTF-16LE) >'or in two encodings'
    (ssh-keygen -y -f rsa.pem | iconv -t UTF-16 && ssh-keygen -y -f ec.pem) >'in two encodings'
    iconv -t UTF-16LE ec.pem >'without a byte order mark'
    printf '{"private_key": "%s"}' "$(sed -z 's/\n/\\n/g' ec.pem)" >'a string in JSON'
    sed '2s/./*/' ec.pem >'not valid base64'
    sed 's/PRIVATE KEY/CERTIFICATE/' ec.pem >'contains a private key'
    head -c 100 ec_crt.der >'damaged or cut off'
    key other EC -pkeyopt group:P-256
    (openssl ec -in ec.pem -outform DER | head -c -64 && tail -c 64 other_pub.der) >'does not belong'
}

key rsa RSA
key ec EC -pkeyopt group:P-256
certificate rsa
certificate ec
"$1"
