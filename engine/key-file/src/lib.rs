//! Reads the files in which people have their keys and certificates, for `key import`, the recovery key and the
//! certificate requests of clients.
//!
//! # What a caller can rely on
//!
//! Whoever imports a file often deletes it afterwards, so a key that was passed over is lost. Therefore everything in a
//! file becomes one of three things: an [`Item`], a note that says what was left out, or an error that refuses the whole
//! file. A file is never read in part without a word.
//!
//! A key has the same bytes whichever format it came in. That is how the group recognizes a key that it already has, and
//! gives a private key, its public key and its certificate the same names.
//!
//! # How a file is read
//!
//! A file says what it is. Its name does not count, because names such as `.key` and `.crt` stand for many formats.
//!
//! 1. Binary objects are taken from its start. `asn1` tells them apart by the tags of their first fields, and `binary`
//!    reads each one. They come first because a field of a certificate can contain text that looks like PEM.
//! 2. `binary` also names the binary formats that are not read, with the command that converts them.
//! 3. The rest is text, which [`keyraft_core::text`] decodes. Each PEM block holds a binary object of step 1, or a key of
//!    OpenSSH. The content decides which, because many programs confuse the labels. But a label that promises another kind
//!    of object is an error: a private key must not be stored as a certificate, which everybody may read.
//! 4. The text between the blocks goes to `dnssec`, `jwk` and `ssh`, each of which takes what has its marks. Other text is
//!    a comment, unless it begins like a key in base64. Then it becomes a note or an error.
//!
//! Encrypted parts ask `password` for candidates. It asks the caller once, and only when the first such part is found.
//! `pbe` then derives the key and decrypts, and the plaintext is read like any other object. At the end of every
//! way, `keys` checks that the parts of a key fit together, and gives it its one form.
//!
//! A token of SoftHSM is a directory and not a file, so [`softhsm`] has an interface of its own. So has [`transit`], whose
//! files hold the versions of one key.
//!
//! # What is not guessed
//!
//! The bare bytes of a secret have no marks, and any bytes may be one. So they are not a format: the caller names their
//! type, and [`is_recognized`] keeps a file of a known format from being taken for them. Likewise, the caller decodes a
//! file that is in hexadecimal or base64 as a whole. Only [`may_hold_key`] looks into such files, because all that follows
//! from its answer is a warning.
//!
//! # Hostile input
//!
//! This crate sees imported keys in clear, and its input may be hostile. It has no `unsafe`, opens no file and asks for
//! the password through its caller, so a key leaves it only in the result. The size of a file, the number and depth of
//! its objects, and the work for its password are bounded. No message quotes a part of a file that could be secret. Old
//! ciphers such as RC2, RC4 and DES are here only to decrypt what other tools have written.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod asn1; // what a binary object is
mod binary; // DER objects, PKCS#7, and formats that are refused by name
mod contents; // what has been found in a file
mod dnssec; // BIND's key files
mod jwk; // JSON Web Keys
mod keys; // checks keys, and gives them one form
mod password; // the password and its encodings
mod pbe; // password-based encryption, and its keys
mod pfx; // PKCS#12
mod problem; // why a file is refused
pub mod softhsm; // the files of a SoftHSM token
mod ssh; // OpenSSH
pub mod transit; // the backups and exports of OpenBao and Vault

pub use contents::{Content, Item, KeyFile, OBJECTS_MAX};
pub use dnssec::dnskeys;

use asn1::{Element, Kind};
use data_encoding::HEXLOWER_PERMISSIVE;
use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::text::{self, PemBlock};
use keyraft_custody::FileError;
use password::Passwords;
use problem::{Problem, Result};
use zeroize::Zeroizing;

pub const FILE_MAX_BYTES: usize = 1 << 20;

const EC_PARAMETERS: &str = "EC PARAMETERS";
/// A line of base64 with this length is more than a word, characters.
const BASE64_LINE_MIN: usize = 60;

/// Reads a file, which must have at least one item. `password` is called at most once, and only if it is needed.
pub fn read<E: From<FileError>>(
    bytes: &[u8],
    password: &mut dyn FnMut() -> Result<Zeroizing<Vec<u8>>, E>,
) -> Result<KeyFile, E> {
    let mut file = read_all(bytes, password)?;
    if file.items.is_empty() {
        return Err(file.notes.pop().map_or(Problem::Unrecognized, Problem::NothingToImport).explain());
    }
    // `openssl ecparam -genkey` repeats the curve of its key.
    let is_ec =
        |item: &Item| matches!(item.content, Content::PrivateKey { algorithm: KeyAlgorithm::Ec(_), .. });
    if file.items.iter().any(is_ec) {
        file.notes.retain(|note| !note.contains(EC_PARAMETERS));
    }
    Ok(file)
}

/// The same for a file that need not have anything to import.
pub fn read_all<E: From<FileError>>(
    bytes: &[u8],
    password: &mut dyn FnMut() -> Result<Zeroizing<Vec<u8>>, E>,
) -> Result<KeyFile, E> {
    if bytes.len() > FILE_MAX_BYTES {
        return Err(Problem::TooLarge(FILE_MAX_BYTES).explain());
    }
    if bytes.is_empty() {
        return Err(Problem::Empty.explain());
    }
    let (mut file, mut failure) = (KeyFile::default(), None);
    let mut ask = || password().map_err(|error| failure = Some(error)).ok();
    let read = read_any(bytes, &mut Passwords::new(&mut ask), &mut file);
    match (read, failure) {
        (Ok(()), _) => Ok(file),
        (Err(Problem::NoPassword), Some(error)) => Err(error),
        (Err(problem), _) => Err(problem.explain()),
    }
}

/// True if the bytes are in one of the formats, even damaged or unsupported, and so are not a raw secret.
pub fn is_recognized(bytes: &[u8]) -> bool {
    let mut file = KeyFile::default();
    let bytes = &bytes[..bytes.len().min(FILE_MAX_BYTES)];
    let read = read_any(bytes, &mut Passwords::none(), &mut file);
    // A file in base64 is in no format until the caller has decoded it.
    read.is_err_and(|problem| !matches!(problem, Problem::Base64)) || file.count() > 0
}

/// True if the bytes seem to have a private or secret key, even one that is encrypted, damaged or not supported.
pub fn may_hold_key(bytes: &[u8]) -> bool {
    const MARKS: [&str; 5] =
        ["PRIVATE KEY--", "PRIVATE KEY BLOCK--", dnssec::PRIVATE_MARK, "AGE-SECRET-KEY-1", "<InverseQ>"];
    let (mut file, bytes) = (KeyFile::default(), &bytes[..bytes.len().min(FILE_MAX_BYTES)]);
    // A damaged PEM block still has its label.
    let is_unreadable = read_any(bytes, &mut Passwords::none(), &mut file).is_err_and(|it| {
        !matches!(it, Problem::Mislabelled(..) | Problem::Pem(_) | Problem::Certificate(_) | Problem::Base64)
    });
    let text = text::normalize(bytes);
    // Cloud consoles encode whole files, and a Kubernetes secret has one as a word. The lines of a PEM block are only
    // parts of one. The recursion ends because decoding shortens them.
    let hex = HEXLOWER_PERMISSIVE.decode(text::without_blanks(&text).as_bytes()).ok().map(Zeroizing::new);
    let whole = hex.or_else(|| text::base64(&text)).filter(|decoded| !decoded.is_empty());
    let values =
        text.lines().filter_map(|line| line.split_once([':', '='])).flat_map(|(_, rest)| words(rest));
    let values = values.filter(|word| encodes_an_object(word)).filter_map(text::base64);
    is_unreadable
        || file.items.iter().any(Item::is_confidential)
        || MARKS.iter().any(|mark| text.contains(mark))
        || whole.into_iter().chain(values).any(|decoded| may_hold_key(&decoded))
}

/// The parts of a line that may be base64.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_ascii_alphanumeric() && !"+/".contains(c))
}

/// Adds nothing if the bytes are in no known format.
fn read_any(bytes: &[u8], passwords: &mut Passwords<'_>, file: &mut KeyFile) -> Result<()> {
    keyraft_token::key_math::init();
    // Binary objects come first, because a field of a certificate can contain PEM.
    let mut rest = bytes;
    while let Some((kind, object, after)) = Kind::first(rest) {
        binary::read(kind, object, passwords, file)?;
        rest = after.trim_ascii_start();
    }
    if asn1::begins_like_an_object(rest) {
        return Err(Problem::Damaged("the DER object"));
    }
    binary::refuse_other_formats(rest)?;
    text::check_encoding(rest)?;
    let before = file.count();
    let mut text = text::normalize(rest);
    // Only a missing line end shows that the last line may be cut off.
    if !text::decode(rest).trim_end_matches([' ', '\t']).ends_with(['\n', '\r']) {
        text.pop();
    }
    read_text(&text, passwords, file)?;
    let is_padding = rest.iter().all(|byte| matches!(byte, 0 | 0x1A) || byte.is_ascii_whitespace());
    if file.count() == before && rest.len() < bytes.len() && !is_padding {
        return Err(Problem::TrailingBytes(rest.len()));
    }
    if file.count() > before && (0..rest.len()).any(|at| asn1::begins_like_an_object(&rest[at..])) {
        return Err(Problem::Format("a binary object within text", "import it from a file of its own"));
    }
    Ok(())
}

fn read_text(text: &str, passwords: &mut Passwords<'_>, file: &mut KeyFile) -> Result<()> {
    let foreign = [
        (
            "-----BEGIN PGP P",
            "an OpenPGP key",
            "export it as PKCS#12 with gpgsm, or with 'gpg --export-ssh-key'",
        ),
        ("PuTTY-User-Key-File-", "a PuTTY key", "convert it: puttygen FILE -O private-openssh -o NEW"),
        ("---- BEGIN SSH2 ENCRYPTED", "a private key of ssh.com", "convert it: ssh-keygen -i -f FILE"),
    ];
    if let Some((_, what, advice)) = foreign.iter().find(|(mark, ..)| text.contains(mark)) {
        return Err(Problem::Format(what, advice));
    }
    if transit::is_in(text) {
        return Err(Problem::Format("a transit key", "import it as a key ring: 'keyraft key import FILE'"));
    }
    let text = ssh::with_pem_boundaries(text);
    let mut rest = text.as_str();
    while let Some(block) = PemBlock::take(&mut rest)? {
        read_outside_blocks(block.before, file)?;
        if block.before.rsplit('\n').next().is_some_and(|line| line.trim() == "#") {
            file.skip(format_args!("a PEM block {} in a comment", block.label))?;
        } else {
            read_block(&block, passwords, file)?;
        }
    }
    read_outside_blocks(rest, file)
}

fn read_outside_blocks(text: &str, file: &mut KeyFile) -> Result<()> {
    let before = file.count();
    dnssec::read(text, file)?;
    jwk::read(text, file)?;
    // A JWK has its certificates in base64.
    let has_jwk = file.count() > before;
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let before = file.count();
        ssh::read_line(line, file)?;
        if file.count() > before {
            continue;
        }
        if encodes_an_object(line) {
            return Err(Problem::Base64);
        }
        if words(line).any(|word| ssh::encodes_a_public_key(word) || (!has_jwk && encodes_an_object(word))) {
            file.skip("a key or certificate in base64 within other text. It needs a file of its own")?;
        }
    }
    Ok(())
}

/// True if a text begins like the base64 of a key or a certificate.
fn encodes_an_object(text: &str) -> bool {
    text.get(..BASE64_LINE_MIN).and_then(text::base64).is_some_and(|start| {
        asn1::begins_like_an_object(&start)
            || start.starts_with(ssh::MAGIC)
            || start.starts_with(b"-----BEGIN")
    })
}

fn read_block(block: &PemBlock<'_>, passwords: &mut Passwords<'_>, file: &mut KeyFile) -> Result<()> {
    let label = block.label;
    let mut content = block.content()?;
    if let Some(header) = block.header("DEK-Info") {
        content = pbe::decrypt_pem(header, &content, passwords)?;
    }
    match (label, Kind::first(&content)) {
        ("OPENSSH PRIVATE KEY", None) => ssh::read_private(&content, passwords, file),
        (ssh::PUBLIC_LABEL, None) => {
            ssh::read_public(&content, block.header("Comment").unwrap_or_default().trim_matches('"'), file)
        }
        // The parameters of Diffie-Hellman look like an RSA public key.
        ("DH PARAMETERS", _) => file.skip("a PEM block DH PARAMETERS"),
        (_, Some((kind, ..))) if !kind.fits(label) => Err(Problem::Mislabelled(label.into(), kind.name())),
        (_, Some((kind, object, rest))) => {
            if label == "TRUSTED CERTIFICATE" && Element::parse(rest).is_some() {
                file.skip("OpenSSL's trust settings for a certificate")?;
            } else if rest.iter().any(|byte| *byte != 0) {
                return Err(Problem::TrailingBytes(rest.len()));
            }
            binary::read(kind, object, passwords, file)
        }
        _ if Kind::is_expected_in(label) => {
            Err(Problem::Mislabelled(label.into(), "damaged or unknown data"))
        }
        _ => file.skip(format_args!("a PEM block {label}")),
    }
}
