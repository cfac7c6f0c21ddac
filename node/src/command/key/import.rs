//! `key import`: reads the file, and checks it against the type that was named.

use super::creation::Creation;
use super::creation::entries::{self, Entry};
use super::creation::traits::KeyTraits;
use super::{ring_import, token_import};
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::{self, Encoding};
use crate::secret::key_file_password;
use clap::builder::{PathBufValueParser, TypedValueParser};
use keyraft_client::objects::NewObject;
use keyraft_core::bounded_read;
use keyraft_core::domain::KeyAlgorithm;
use keyraft_key_file::{self as key_file, Content, Item, KeyFile, transit};
use keyraft_protocol::SecretBytes;
use std::collections::BTreeSet;
use std::io::Read;
use zeroize::Zeroizing;

/// Import the keys and certificates of a file, completely or not at all, the objects of a SoftHSM token, or a
/// transit key of OpenBao or Vault as a key ring
#[derive(Debug, Args)]
pub struct KeyImport {
    /// The file, or - for standard input: PKCS#8, PKCS#1, SEC1, PKCS#12, OpenSSH, JWK, BIND, public keys, certificates or
    /// PKCS#7, at most 1 MiB. Or the backup or export of a transit key. Or the directory of a SoftHSM 2 token. Instead
    /// of using --type, you may write the type before the file
    #[arg(value_name = "FILE|TYPE", value_parser = PathBufValueParser::new().try_map(file_or_kind), required_unless_present_any = ["input", "kind"])]
    first: Option<FileOrKind>,
    /// The file, if the first argument is a type. Standard input by default
    file: Option<StreamPath>,
    /// What the file must contain: a key type as for 'keyraft key create', 'certificate' or 'data'. Required only for
    /// data, for the bare bytes of a secret key, and for some exports of transit keys
    #[arg(long = "type", value_name = "TYPE", value_parser = import_kind)]
    kind: Option<ImportKind>,
    /// File with the password of an encrypted key, or the user PIN of a SoftHSM token. By default
    /// $KEYRAFT_KEY_PASSWORD, or else the terminal is asked
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// The label or serial number of the SoftHSM token, if the directory has several
    #[arg(long, value_name = "LABEL")]
    pub token: Option<String>,
    /// The file must contain a public key, and no private key is imported
    #[arg(long)]
    pub public: bool,
    #[command(flatten)]
    pub traits: KeyTraits,
    /// The same as FILE
    #[arg(long = "in", value_name = "FILE", conflicts_with = "file")]
    input: Option<StreamPath>,
    /// Encoding of the file, unless it is PEM. By default raw. Without this option, a secret that looks like
    /// hexadecimal or base64 text is refused
    #[arg(long, value_enum)]
    pub encoding: Option<Encoding>,
}

impl KeyImport {
    /// The named type and the file, wherever they were given.
    pub fn kind_and_file(&self) -> Result<(Option<ImportKind>, Option<&Path>)> {
        match (&self.first, self.kind, self.file.as_deref().or(self.input.as_deref())) {
            (None, kind, file) => Ok((kind, file)),
            (Some(FileOrKind::Kind(kind)), None, file) => Ok((Some(*kind), file)),
            (Some(FileOrKind::File(file)), kind, None) => Ok((kind, Some(file))),
            _ => Err(CommandError::usage(
                "this names two files, or two types",
                "import one file after the other, or together with 'cat A B | keyraft key import -'",
            )),
        }
    }

    /// True if an option selects objects or sets their attributes.
    fn changes_objects(&self) -> bool {
        let KeyTraits {
            label,
            id,
            extractable,
            no_sensitive,
            no_modifiable,
            only,
            unique,
            protect: _,
            if_absent: _,
            allow_duplicate: _,
        } = &self.traits;
        let has_value = label.is_some() || id.is_some() || !only.is_empty() || self.encoding.is_some();
        has_value || self.public || *extractable || *no_sensitive || *no_modifiable || *unique
    }

    /// True for `key import TYPE [--in FILE]`, which scripts of earlier releases use. It chooses no label.
    pub fn has_first_form(&self) -> bool {
        matches!(self.first, Some(FileOrKind::Kind(_))) && self.file.is_none()
    }
}

#[derive(Clone, Debug)]
enum FileOrKind {
    File(PathBuf),
    Kind(ImportKind),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportKind {
    Key(KeyAlgorithm),
    Certificate,
    Data,
}

fn import_kind(text: &str) -> Result<ImportKind, String> {
    match text {
        "certificate" => Ok(ImportKind::Certificate),
        "data" => Ok(ImportKind::Data),
        key => key.parse().map(ImportKind::Key).map_err(|e| format!("{e}, or certificate, or data")),
    }
}

/// A word that is neither a type nor looks like a file is probably a misspelt type.
fn file_or_kind(path: PathBuf) -> Result<FileOrKind, String> {
    let text = path.to_string_lossy();
    match import_kind(&text) {
        Ok(kind) => Ok(FileOrKind::Kind(kind)),
        Err(_) if text == "-" || text.contains(['.', '/']) || path.exists() => Ok(FileOrKind::File(path)),
        Err(problem) => Err(format!("there is no such file, and {problem}")),
    }
}

impl Action for KeyImport {
    const TASK: Task = Task::Everyday(4);
    const EXAMPLES: &[&str] = &[
        "key import web.p12 --label web --password-file password",
        "key import orders.json --partition shop --protect",
        "key import /var/lib/softhsm/tokens --token OpenDNSSEC",
    ];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (kind, path) = self.kind_and_file()?;
        if let Some(directory) = streams::file(path).filter(|path| path.is_dir()) {
            if kind.is_some() || self.changes_objects() {
                return Err(CommandError::usage(
                    "a directory is read as a SoftHSM token, whose objects keep their names and attributes",
                    "name a file, or use only --token, --password-file, --partition, --protect and --allow-duplicate",
                ));
            }
            let (token, password_file) = (self.token.as_deref(), self.password_file.as_deref());
            return token_import::run(directory, token, password_file, &self.traits, client, global).await;
        }
        if self.token.is_some() {
            return Err(CommandError::usage("--token needs a directory of SoftHSM tokens", "check the path"));
        }
        let input = read_file(path)?;
        if kind != Some(ImportKind::Data) && transit::is_recognized(&input) {
            let KeyTraits { id, no_sensitive, no_modifiable, only, unique, allow_duplicate, .. } =
                &self.traits;
            let flags = [*no_sensitive, *no_modifiable, *unique, *allow_duplicate, self.public];
            if flags.contains(&true)
                || id.is_some()
                || !only.is_empty()
                || kind == Some(ImportKind::Certificate)
            {
                return Err(CommandError::usage(
                    "a transit key becomes a key ring, which chooses the attributes of its keys",
                    "use only --type, --label, --partition, --protect and --extractable",
                ));
            }
            let named = if let Some(ImportKind::Key(key)) = kind { Some(key) } else { None };
            let file = transit::read(&input, named)?;
            return ring_import::run(&file, &self.traits, &client.objects()?, global).await;
        }
        let (entries, warnings) = read(self, input)?;
        let key_tag = path.map_or(Ok(None), |path| key_tag(path, &entries))?;
        let creation = Creation::new(client.objects()?, &self.traits, warnings);
        let mut view = creation.run(&entries).await?;
        if let Some(key_tag) = key_tag {
            view.text += &format!("\nthe DNSSEC key tag is {key_tag}");
            view = view.with(DnssecKey { key_tag });
        }
        Ok(view)
    }
}

fields! {
    struct DnssecKey { key_tag: u16 }
}

/// Compares a key of BIND with the `.key` file beside it. Only that has the flags, on which the key tag depends.
fn key_tag(path: &Path, entries: &[Entry]) -> Result<Option<u16>> {
    let record = path.with_extension("key");
    let has_record = (record == path || path.with_extension("private") == path) && record.is_file();
    let (true, [Entry { public_key: Some(imported), .. }]) = (has_record, entries) else { return Ok(None) };
    let found = key_file::dnskeys(&streams::read_key_file(Some(&record), key_file::FILE_MAX_BYTES)?);
    let found = found.map_err(|error| CommandError::from(error).about(record.display()))?;
    match found.iter().find(|(published, _)| published.spki() == imported.as_slice()) {
        None if !found.is_empty() => Err(CommandError::usage(
            format!("{} has another key than the DNSKEY record in {}", path.display(), record.display()),
            "one of the files is damaged: restore both from a backup",
        )),
        found => Ok(found.map(|(_, tag)| *tag)),
    }
}

/// Only a transit key may be longer than other files, because it has many versions.
fn read_file(path: Option<&Path>) -> Result<Zeroizing<Vec<u8>>> {
    let (from, name) = streams::open(path)?;
    let start = streams::read_piece(&from, &name, key_file::FILE_MAX_BYTES + 1)?;
    if start.len() <= key_file::FILE_MAX_BYTES {
        return Ok(start);
    }
    let max = if transit::is_recognized(&start) { transit::FILE_MAX_BYTES } else { key_file::FILE_MAX_BYTES };
    bounded_read::all(start.as_slice().chain(from), max)
        .map_err(|error| streams::read_error(&error, &name, max, streams::KEY_FILE_HELP))
}

/// What is to be imported, and warnings about its file.
fn read(import: &KeyImport, input: Zeroizing<Vec<u8>>) -> Result<(Vec<Entry>, Vec<String>)> {
    let (kind, path) = import.kind_and_file()?;
    if import.public && kind.is_some_and(|kind| !matches!(kind, ImportKind::Key(key) if key.is_pair())) {
        let what = "--public requires a key type with a public key";
        return Err(CommandError::usage(what, "omit it, or use the type of a key pair, such as ec:p256"));
    }
    let is_bare = match kind {
        Some(ImportKind::Data) => true,
        Some(ImportKind::Key(key)) if !key.is_pair() => {
            import.encoding.is_some() || !key_file::is_recognized(&input)
        }
        _ => false,
    };
    let value = match import.encoding.filter(|_| is_bare || !key_file::is_recognized(&input)) {
        Some(encoding) => Zeroizing::new(encoding.decode(&input, "the value")?),
        None => input,
    };
    if value.is_empty() {
        let help =
            "name its file, or pass it on standard input. Write ./NAME for a file with the name of a type";
        return Err(CommandError::usage("the value to import is empty", help));
    }
    let (mut entries, mut warnings) = match kind.filter(|_| is_bare) {
        Some(kind) => read_bare(import, kind, value)?,
        None => read_formatted(import, kind, &value)?,
    };
    // A pipe has a name such as /dev/fd/63.
    let stem = streams::file(path)
        .filter(|path| path.is_file() && !path.starts_with("/dev"))
        .and_then(Path::file_stem);
    entries::name(&mut entries, &import.traits, stem.map(|stem| stem.to_string_lossy()).as_deref());
    if let Some(first) = entries.first_mut().filter(|_| import.has_first_form()) {
        first.default_label = None;
        first.has_first_form = true;
    }
    if import.traits.id.is_some() && entries.iter().filter(|entry| !entry.is_chain).count() > 1 {
        warnings.push("the file has several keys, and only the first one got the --id".into());
    }
    Ok((entries, warnings))
}

/// The bytes of a secret or a data object.
fn read_bare(
    import: &KeyImport,
    kind: ImportKind,
    value: Zeroizing<Vec<u8>>,
) -> Result<(Vec<Entry>, Vec<String>)> {
    let (warning, object) = if let ImportKind::Key(key) = kind {
        (check_secret(key, import.encoding, &value)?, NewObject::Key(key, SecretBytes(value)))
    } else {
        let warning = "the file seems to contain a private key, and this data object can be read without a login: \
                       delete it, and import the file without naming a type";
        (key_file::may_hold_key(&value).then(|| warning.into()), NewObject::Data(SecretBytes(value)))
    };
    Ok((vec![Entry::single(object, &import.traits)], Vec::from_iter(warning)))
}

fn read_formatted(
    import: &KeyImport,
    kind: Option<ImportKind>,
    value: &[u8],
) -> Result<(Vec<Entry>, Vec<String>)> {
    let certificates = without_pem_keys(value).filter(|_| kind == Some(ImportKind::Certificate));
    let value = certificates.as_ref().map_or(value, |text| text.as_bytes());
    let file = key_file::read(value, &mut || key_file_password(import.password_file.as_deref()));
    let KeyFile { mut items, notes: mut warnings, .. } = file.map_err(|mut problem| {
        problem.help += match kind {
            Some(ImportKind::Key(_)) if import.public => {
                ". Expected: a PUBLIC KEY, such as SubjectPublicKeyInfo"
            }
            Some(ImportKind::Key(key)) if key.is_pair() => ". Expected: a PRIVATE KEY, such as PKCS#8",
            Some(ImportKind::Key(_)) => ". If the file's bytes themselves are the key, add --encoding raw",
            None if !key_file::is_recognized(value) => {
                ". The bare bytes of a secret need a type, such as --type aes:256"
            }
            _ => "",
        };
        problem
    })?;
    check_kind(&mut items, kind, import)?;
    let is_left_out = |item: &mut Item| match kind {
        Some(ImportKind::Certificate) => !matches!(item.content, Content::Certificate(_)),
        _ => import.public && item.is_confidential(),
    };
    let option = if import.public { "--public" } else { "the type 'certificate'" };
    let left_out = items
        .extract_if(.., is_left_out)
        .map(|item| describe(&item))
        .chain(certificates.map(|_| "a private key".into()));
    warnings.extend(
        left_out.map(|what| format!("the file also has {what}, which was NOT imported because of {option}")),
    );
    Ok((entries::sort(items, &mut warnings)?, warnings))
}

/// A key that is not imported needs no password, and may have any type. None unless there are certificates and keys.
fn without_pem_keys(file: &[u8]) -> Option<Zeroizing<String>> {
    const BEGIN: &str = "-----BEGIN ";
    keyraft_core::text::check_encoding(file).ok()?;
    let text = keyraft_core::text::normalize(file);
    let is_key = |block: &&str| block.split('-').next().is_some_and(|label| label.ends_with("PRIVATE KEY"));
    let (keys, rest): (Vec<_>, Vec<_>) = text.split(BEGIN).partition(is_key);
    let has_both = !keys.is_empty() && rest.iter().any(|block| block.starts_with("CERTIFICATE-"));
    has_both.then(|| Zeroizing::new(rest.join(BEGIN)))
}

/// Refuses a file that lacks what was named, or has keys of another type. A secret without a type gets the named one.
fn check_kind(items: &mut [Item], kind: Option<ImportKind>, import: &KeyImport) -> Result<()> {
    let named = if let Some(ImportKind::Key(key)) = kind { Some(key) } else { None };
    let mut has_other_type = false;
    for item in items.iter_mut().filter(|_| named.is_some()) {
        has_other_type |= match &mut item.content {
            Content::PrivateKey { algorithm, .. } => Some(*algorithm) != named,
            Content::PublicKey(key) => Some(key.algorithm()) != named,
            Content::Secret { value, algorithm } => {
                let of_length =
                    named.and_then(|key| KeyAlgorithm::of_secret(key.key_type(), value.0.len() as u64));
                // A file does not tell the key types of HMAC apart.
                let is_aes = |key| matches!(key, Some(KeyAlgorithm::Aes { .. }));
                if algorithm.is_none() || is_aes(*algorithm) == is_aes(named) {
                    *algorithm = of_length;
                }
                *algorithm != named
            }
            Content::Certificate(_) => false,
        };
    }
    let (wanted, is_wanted): (_, fn(&Item) -> bool) = match kind {
        _ if import.public => ("a public key", |item| matches!(item.content, Content::PublicKey(_))),
        Some(ImportKind::Certificate) => {
            ("a certificate", |item| matches!(item.content, Content::Certificate(_)))
        }
        Some(ImportKind::Key(key)) if key.is_pair() && import.has_first_form() => {
            ("a private key", Item::is_confidential)
        }
        Some(_) => ("a key", |item| !matches!(item.content, Content::Certificate(_))),
        None => return Ok(()),
    };
    if !has_other_type && items.iter().any(is_wanted) {
        return Ok(());
    }
    let found = Vec::from_iter(items.iter().map(describe).collect::<BTreeSet<_>>()).join(" and ");
    let of_type = named.map(|key| format!(" of this type ({key})")).unwrap_or_default();
    let what = format!("the file has {found}, not {wanted}{of_type}. Nothing was imported");
    Err(CommandError::usage(what, "check the file. 'keyraft key import FILE' imports what it has"))
}

fn describe(item: &Item) -> String {
    match &item.content {
        Content::PrivateKey { algorithm, .. } => format!("a private key {algorithm}"),
        Content::PublicKey(key) => format!("a public key {}", key.algorithm()),
        Content::Secret { algorithm: Some(algorithm), .. } => format!("a secret key {algorithm}"),
        Content::Secret { value, .. } => format!("a secret key of {} bytes", value.0.len()),
        Content::Certificate(_) => "a certificate".into(),
    }
}

/// Refuses a secret that is probably still encoded, or has another length than its type. Returns a warning for
/// other text, which may be a passphrase.
fn check_secret(kind: KeyAlgorithm, encoding: Option<Encoding>, value: &[u8]) -> Result<Option<String>> {
    if encoding.is_none() && encoding::looks_encoded(value) {
        return Err(CommandError::usage(
            format!(
                "the value looks like hexadecimal or base64 text, which is not a key of this type ({kind})"
            ),
            "add --encoding hex or --encoding base64, or --encoding raw if the characters themselves are the key",
        ));
    }
    if KeyAlgorithm::of_secret(kind.key_type(), value.len() as u64) != Some(kind) {
        return Err(CommandError::usage(
            format!("the value has {} bytes, so it is not a key of this type ({kind})", value.len()),
            "check the type and --encoding. aes:N has N bits, and secret:N and hmac-HASH:N have N bytes",
        ));
    }
    let warning = "the value is text, and the key consists of its characters: --encoding raw confirms that";
    Ok((encoding.is_none() && encoding::is_text(value)).then(|| warning.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use crate::command::Command;
    use crate::command::key::{Key, KeyCommand};
    use clap::Parser;

    fn import(line: &str, value: &[u8]) -> Result<(NewObject, Vec<String>)> {
        let file = tempfile::NamedTempFile::new().expect("creates a file");
        std::fs::write(file.path(), value).expect("writes");
        let path = file.path().display().to_string();
        let arguments =
            ["keyraft", "key", "import"].into_iter().chain(line.split(' ')).chain(["--in", &path]);
        let cli = Cli::try_parse_from(arguments).expect("parses");
        let Command::Key(KeyCommand { action: Key::Import(import), .. }) = cli.command else {
            panic!("is an import")
        };
        let (mut entries, warnings) = read(&import, read_file(Some(file.path()))?)?;
        assert_eq!(entries.len(), 1);
        let Entry { key, mut certificates, .. } = entries.remove(0);
        Ok((key.unwrap_or_else(|| NewObject::Certificate(certificates.remove(0).0)), warnings))
    }

    /// The value of a key or certificate, and the number of warnings.
    fn value(line: &str, input: &[u8]) -> (Vec<u8>, usize) {
        match import(line, input) {
            Ok((NewObject::Key(_, value), warnings)) => (value.0.to_vec(), warnings.len()),
            Ok((NewObject::Certificate(value), warnings)) => (value, warnings.len()),
            other => panic!("{other:?}"),
        }
    }

    /// A text as it is, and as editors on Windows save it.
    fn saved_forms(text: &str) -> [Vec<u8>; 4] {
        let windows = format!("\u{FEFF}{}", text.replace('\n', " \r\n"));
        let utf16 = |order: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(order).collect();
        [text.into(), windows.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
    }

    #[test]
    fn named_type_is_checked() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let (private, public) = (key.serialize_der(), rcgen::PublicKeyData::subject_public_key_info(&key));
        let cases = [
            ("aes:256", &[7; 32][..], "secret"),
            ("ec:p256", &private, "private"),
            ("ec:p256 --public", &public, "public"),
        ];
        for (line, own, class) in cases {
            assert_eq!(import(line, own).expect(line).0.class().to_string(), class);
            assert!(cases.iter().all(|(_, file, _)| import(line, file).is_ok() == (*file == own)), "{line}");
        }
        assert!(
            import("rsa:2048", &private)
                .is_err_and(|problem| problem.message.contains("private key ec:p256"))
        );
        assert!(import("aes:128 --public", b"x").is_err());
        assert!(import("aes:128", b"").is_err());
    }

    #[test]
    fn only_the_certificate_of_a_file_becomes_a_certificate() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let der = rcgen::CertificateParams::default().self_signed(&key).expect("signs").der().to_vec();
        let key = key.serialize_der();
        let (pem, key_pem) = (encoding::to_pem("CERTIFICATE", &der), encoding::to_pem("PRIVATE KEY", &key));
        assert_eq!(value("certificate", &der), (der.clone(), 0));
        for (text, warnings) in [(pem.clone(), 0), (format!("subject=Müller\n{pem}{key_pem}"), 1)] {
            for file in saved_forms(&text) {
                assert_eq!(value("certificate", &file), (der.clone(), warnings));
            }
        }
        let (mislabelled, both) = (encoding::to_pem("CERTIFICATE", &key), [&der[..], &key].concat());
        for file in [both, (key_pem + &pem).into()] {
            assert_eq!(value("certificate", &file), (der.clone(), 1));
        }
        for file in [key, mislabelled.into(), pem[..100].into()] {
            assert!(import("certificate", &file).is_err());
        }
    }

    #[test]
    fn private_key_in_a_data_object_gets_a_warning() {
        for (label, warnings) in [("PRIVATE KEY", 1), ("OPENSSH PRIVATE KEY", 1), ("PUBLIC KEY", 0)] {
            for file in saved_forms(&encoding::to_pem(label, &[1, 2])) {
                assert_eq!(import("data", &file).expect("is imported").1.len(), warnings, "{label}");
            }
        }
    }

    #[test]
    fn refusal_of_an_encoded_file_names_the_option_that_reads_it() {
        let key = rcgen::KeyPair::generate().expect("a key").serialize_der();
        for (name, text) in [("hex", hex(&key)), ("base64", data_encoding::BASE64.encode(&key))] {
            let problem = import("ec:p256", text.as_bytes()).expect_err(name);
            assert!(problem.help.contains("--encoding"), "{problem}");
            assert!(import(&format!("ec:p256 --encoding {name}"), text.as_bytes()).is_ok(), "{name}");
        }
    }

    #[test]
    fn encoded_text_is_a_key_only_with_an_encoding() {
        for text in [
            "00ff10ab\n",
            "0x00FF10AB",
            "00:ff:10:ab",
            "00 ff\n10 ab",
            "AP8Q\nqw==\n",
            "AP8-q_",
            "00ff\0",
            "00ff\n\x1A",
        ] {
            for file in saved_forms(text) {
                let line = format!("secret:{}", file.len());
                assert!(
                    import(&line, &file).is_err_and(|problem| problem.help.contains("--encoding")),
                    "{text}"
                );
                assert_eq!(value(&format!("{line} --encoding raw"), &file), (file, 0));
            }
        }
        for (encoding, text) in [("hex", "00ff10ab\n"), ("base64", "AP8Qqw==\n")] {
            for file in saved_forms(text) {
                assert_eq!(value(&format!("secret:4 --encoding {encoding}"), &file).0, [0, 0xFF, 0x10, 0xAB]);
            }
        }
        assert_eq!(value("secret:12", b"my own words"), (b"my own words".to_vec(), 1));
        assert_eq!(value("secret:4", &[0xFF, 0xFE, 7, 0x9C]), (vec![0xFF, 0xFE, 7, 0x9C], 0));
    }
}
