//! OpenSSH's private keys, its lines with public keys, and RFC 4716.

use super::contents::{Content, KeyFile};
use super::keys;
use super::password::Passwords;
use super::problem::{Problem, Result};
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::key_encoding::PublicKey;
use keyraft_core::text;
use ssh_key::{EcdsaCurve, Kdf, Mpint, private::KeypairData, public::KeyData};
use zeroize::Zeroizing;

pub(super) const PUBLIC_LABEL: &str = "SSH2 PUBLIC KEY";
/// The start of a private key.
pub(super) const MAGIC: &[u8] = b"openssh-key-v1\0";
/// A round of bcrypt takes about as long as this many iterations of PBKDF2.
const ITERATIONS_PER_ROUND: u64 = 10_000;

/// The blocks of RFC 4716 differ from PEM in their first and last line, and may continue a header after a backslash.
pub(super) fn with_pem_boundaries(text: &str) -> Zeroizing<String> {
    let joined = if text.contains(PUBLIC_LABEL) { text.replace("\\\n", "") } else { text.to_string() };
    ["BEGIN", "END"].iter().fold(joined.into(), |text: Zeroizing<String>, word| {
        text.replace(&format!("---- {word} {PUBLIC_LABEL} ----"), &format!("-----{word} {PUBLIC_LABEL}-----"))
            .into()
    })
}

pub(super) fn read_private(bytes: &[u8], passwords: &mut Passwords<'_>, file: &mut KeyFile) -> Result<()> {
    let mut key = ssh_key::PrivateKey::from_bytes(bytes)?;
    let public = public(key.public_key().key_data())?;
    if let Kdf::Bcrypt { rounds, .. } = key.kdf() {
        let iterations = u64::from(*rounds) * ITERATIONS_PER_ROUND;
        key = passwords.unlock(iterations, |password| Ok(key.decrypt(&password.bytes).ok()))?;
    }
    let private = match key.key_data() {
        KeypairData::Rsa(pair) => {
            let (public, private) = (pair.public(), pair.private());
            let [n, e, d, p, q, coefficient] =
                [public.n(), public.e(), private.d(), private.p(), private.q(), private.iqmp()]
                    .map(Mpint::as_bytes);
            keys::rsa_private([n, e, d, p, q, &[], &[], coefficient])
        }
        KeypairData::Ecdsa(pair) => keys::curve_private(public.algorithm(), pair.private_key_bytes()),
        KeypairData::Ed25519(pair) => keys::curve_private(public.algorithm(), pair.private.as_ref()),
        _ => Err(Problem::Damaged("the OpenSSH key")),
    };
    file.add(key.comment().as_str_lossy(), keys::matching(private?, Some(public))?)
}

/// True if a word begins like the base64 of a public key: RSA, Ed25519 or ECDSA.
pub(super) fn encodes_a_public_key(word: &str) -> bool {
    ["AAAAB3NzaC1", "AAAAC3NzaC1", "AAAAE2VjZHNh"].iter().any(|start| word.starts_with(start))
}

/// Reads a line of a .pub file, of authorized_keys or of known_hosts. Ignores other text.
pub(super) fn read_line(line: &str, file: &mut KeyFile) -> Result<()> {
    let mut is_quoted = false;
    let words = line.split(|c: char| {
        is_quoted ^= c == '"';
        c.is_whitespace() && !is_quoted
    });
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let is_type = |word: &str| ["ssh-", "ecdsa-", "sk-"].iter().any(|start| word.starts_with(start));
    let Some(at) = words.windows(2).position(|pair| is_type(pair[0]) && pair[1].starts_with("AAAA")) else {
        return Ok(());
    };
    if words[at].contains("-cert-") {
        return file.skip("an OpenSSH certificate");
    }
    if words[0] == "@revoked" {
        return file.skip("a revoked OpenSSH key");
    }
    if at > 0 {
        file.skip("the options or host names before an OpenSSH key")?;
    }
    let bytes = text::base64(words[at + 1]).ok_or(Problem::Damaged("the OpenSSH public key"))?;
    let comment = &words[at + 2..];
    // That happens when a file without a line break at its end is joined with another.
    if comment
        .iter()
        .filter_map(|word| text::base64(word))
        .any(|it| ssh_key::PublicKey::from_bytes(&it).is_ok())
    {
        return Err(Problem::Format("two OpenSSH keys in one line", "give each key a line of its own"));
    }
    read_public(&bytes, &comment.join(" "), file)
}

pub(super) fn read_public(bytes: &[u8], comment: &str, file: &mut KeyFile) -> Result<()> {
    file.add(comment, Content::PublicKey(public(ssh_key::PublicKey::from_bytes(bytes)?.key_data())?))
}

fn public(key: &KeyData) -> Result<PublicKey> {
    match key {
        KeyData::Rsa(key) => keys::rsa_public(key.n().as_bytes(), key.e().as_bytes()),
        KeyData::Ecdsa(key) => {
            let curve = match key.curve() {
                EcdsaCurve::NistP256 => Curve::P256,
                EcdsaCurve::NistP384 => Curve::P384,
                EcdsaCurve::NistP521 => Curve::P521,
            };
            keys::public(KeyAlgorithm::Ec(curve), key.as_sec1_bytes())
        }
        KeyData::Ed25519(key) => keys::public(KeyAlgorithm::Ed25519, &key.0),
        KeyData::Dsa(_) => Err(keys::unsupported("DSA")),
        KeyData::SkEcdsaSha2NistP256(_) | KeyData::SkEd25519(_) => Err(Problem::Format(
            "the key of a FIDO security key",
            "use another key: this one never leaves its device",
        )),
        other => Err(keys::unsupported(other.algorithm().as_str())),
    }
}
