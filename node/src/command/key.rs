//! Commands that create, import, list, show and delete keys.

use super::key_lookup::{KeyLookup, KeyRole, with_label};
use super::{key_copy, key_csr, key_encapsulation, key_operations, streams};
use crate::cli::{ImportKind, Key, KeyImport, KeyTraits, Usage};
use crate::encoding;
use crate::exit::{CommandError, Exit};
use crate::member_client::{MemberClient, Objects, delete_all, objects};
use crate::output::{self, CommandOutput};
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType, AttributeValue, Attributes, ObjectClass};
use keyraft_protocol::{ObjectRow, SecretBytes};
use serde_json::json;
use std::time::Duration;
use zeroize::Zeroizing;

pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    command: &Key,
    json: bool,
) -> Result<Option<CommandOutput>, CommandError> {
    let objects = objects(client, limit)?;
    let lookup = KeyLookup::new(&objects);
    let view = match command {
        Key::Create(create) => {
            create_object(&objects, &NewObject::Generated(create.algorithm), &create.traits).await?
        }
        Key::Import(import) => create_object(&objects, &read_import(import)?, &import.traits).await?,
        Key::Adopt { label } => super::key_adoption::run(client, limit, label.as_deref()).await?,
        Key::List { label, limit: max } => {
            let template = label.as_deref().map(with_label).unwrap_or_default();
            let (rows, more) = objects.list(&template, *max as usize).await?;
            output::objects(&rows, more)
        }
        Key::Show { key, pem } => {
            let row = show(&objects, key, *pem).await?;
            if *pem {
                let pem = pem_of(&row)?;
                return Ok(Some(CommandOutput::line(pem.trim_end(), json!({"pem": pem}))));
            }
            output::object(&row)
        }
        Key::Delete { key } => {
            let found = lookup.find_object_or_pair(key).await?;
            delete_all(&objects, &found).await?;
            let ids: Vec<String> = found.iter().map(ToString::to_string).collect();
            let deleted: Vec<u64> = found.iter().map(|object| object.0).collect();
            CommandOutput::line(format!("deleted {}", ids.join(" and ")), json!({"deleted": deleted}))
        }
        Key::Copy { key, to } => key_copy::run(&objects, key, to, limit).await?,
        Key::Release { key, to } => {
            let object = lookup.find(key, KeyRole::Private).await?.object;
            objects.release_key(object, to).await?;
            let text = format!("key {object} was released to the client {to}: no other client can fetch it");
            CommandOutput::line(text, json!({"released": object.0, "client": to.to_string()}))
        }
        Key::Csr(options) => key_csr::run(client, limit, options).await?,
        Key::Sign(sign) => return key_operations::sign(client, limit, sign, json).await,
        Key::Verify(verify) => return key_operations::verify(client, limit, verify).await,
        Key::Encrypt(cipher) => return key_operations::encrypt(client, limit, cipher, json).await,
        Key::Decrypt(cipher) => return key_operations::decrypt(client, limit, cipher, json).await,
        Key::Encapsulate(options) => {
            return key_encapsulation::encapsulate(client, limit, options, json).await;
        }
        Key::Decapsulate(options) => {
            return key_encapsulation::decapsulate(client, limit, options, json).await;
        }
    };
    Ok(Some(view))
}

async fn create_object(
    objects: &Objects<'_>,
    object: &NewObject,
    traits: &KeyTraits,
) -> Result<CommandOutput, CommandError> {
    let rows = objects.create(object, &attributes(traits, object.class())).await?;
    let warnings: Vec<String> = rows.iter().flat_map(|row| row.warnings.clone()).collect();
    Ok(output::objects(&rows, false).with_warnings(&warnings))
}

/// A label refers to the private key of a pair. With --pem it refers to the public key.
async fn show(objects: &Objects<'_>, name: &str, pem: bool) -> Result<ObjectRow, CommandError> {
    let lookup = KeyLookup::new(objects);
    let first = if pem { KeyRole::Public } else { KeyRole::Private };
    match lookup.find(name, first).await {
        Err(problem) if matches!(problem.exit, Exit::NotFound | Exit::Usage) => {
            lookup.find(name, KeyRole::Any).await.map_err(|_| problem)
        }
        found => found,
    }
}

fn pem_of(row: &ObjectRow) -> Result<String, CommandError> {
    let found = match row.class {
        ObjectClass::PublicKey | ObjectClass::PrivateKey => {
            row.bytes(AttributeType::PUBLIC_KEY_INFO).map(|der| encoding::to_pem("PUBLIC KEY", der))
        }
        ObjectClass::Certificate => {
            row.bytes(AttributeType::VALUE).map(|der| encoding::to_pem("CERTIFICATE", der))
        }
        _ => None,
    };
    found.ok_or_else(|| {
        CommandError::usage(format!("object {} has no public key or certificate", row.object), "omit --pem")
    })
}

const USAGES: [(Usage, AttributeType); 9] = [
    (Usage::Sign, AttributeType::SIGN),
    (Usage::Verify, AttributeType::VERIFY),
    (Usage::Encrypt, AttributeType::ENCRYPT),
    (Usage::Decrypt, AttributeType::DECRYPT),
    (Usage::Wrap, AttributeType::WRAP),
    (Usage::Unwrap, AttributeType::UNWRAP),
    (Usage::Derive, AttributeType::DERIVE),
    (Usage::Encapsulate, AttributeType::ENCAPSULATE),
    (Usage::Decapsulate, AttributeType::DECAPSULATE),
];

/// Only the specified attributes. The group adds the defaults.
fn attributes(traits: &KeyTraits, class: ObjectClass) -> Attributes {
    let mut out = Attributes::new();
    if let Some(label) = &traits.label {
        out.insert(AttributeType::LABEL, AttributeValue::Bytes(label.clone().into_bytes()));
    }
    if let Some(id) = &traits.id {
        out.insert(AttributeType::ID, AttributeValue::Bytes(id.0.clone()));
    }
    if traits.no_modifiable {
        out.insert(AttributeType::MODIFIABLE, AttributeValue::Bool(false));
    }
    if matches!(class, ObjectClass::Certificate | ObjectClass::Data) {
        return out;
    }
    if traits.extractable {
        out.insert(AttributeType::EXTRACTABLE, AttributeValue::Bool(true));
    }
    if traits.no_sensitive {
        out.insert(AttributeType::SENSITIVE, AttributeValue::Bool(false));
    }
    if !traits.only.is_empty() {
        for (usage, attribute) in USAGES {
            out.insert(attribute, AttributeValue::Bool(traits.only.contains(&usage)));
        }
    }
    out
}

fn read_import(import: &KeyImport) -> Result<NewObject, CommandError> {
    let class = match import.kind {
        ImportKind::Certificate => ObjectClass::Certificate,
        ImportKind::Data => ObjectClass::Data,
        ImportKind::Key(kind) if import.public && kind.is_pair() => ObjectClass::PublicKey,
        ImportKind::Key(kind) => kind.resident_class(),
    };
    if import.public && class != ObjectClass::PublicKey {
        return Err(CommandError::usage(
            "--public requires a key type with a public key",
            "omit it, or use the type of a key pair, such as ec:p256",
        ));
    }
    let value = decode_value(import, class, &streams::read(import.input.as_deref())?)?;
    if value.is_empty() {
        return Err(CommandError::usage(
            "the value to import is empty",
            "pass it with --in FILE or on standard input",
        ));
    }
    Ok(match import.kind {
        ImportKind::Certificate => NewObject::Certificate(value.to_vec()),
        ImportKind::Data => NewObject::Data(SecretBytes(value)),
        ImportKind::Key(kind) if import.public => NewObject::PublicKey(kind, value.to_vec()),
        ImportKind::Key(kind) => NewObject::Key(kind, SecretBytes(value)),
    })
}

fn decode_value(
    import: &KeyImport,
    class: ObjectClass,
    input: &[u8],
) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    let expected = match class {
        ObjectClass::PrivateKey => "PRIVATE KEY",
        ObjectClass::PublicKey => "PUBLIC KEY",
        ObjectClass::Certificate => "CERTIFICATE",
        _ => return import.encoding.decode(input, "the value").map(Zeroizing::new),
    };
    match encoding::from_pem(input) {
        Some((label, der)) if label == expected => Ok(Zeroizing::new(der)),
        Some((label, _)) => Err(CommandError::usage(
            format!("the PEM file contains a {label}, not a {expected}"),
            "convert it, for example with 'openssl pkcs8 -topk8 -nocrypt' or 'openssl pkey -pubout'",
        )),
        None => import.encoding.decode(input, "the value").map(Zeroizing::new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Bytes, Cli, Command};
    use clap::Parser;

    fn import(line: &str, value: &[u8]) -> Result<NewObject, CommandError> {
        let file = tempfile::NamedTempFile::new().expect("creates a file");
        std::fs::write(file.path(), value).expect("writes");
        let path = file.path().display().to_string();
        let arguments =
            ["keyraft", "key", "import"].into_iter().chain(line.split(' ')).chain(["--in", &path]);
        let cli = Cli::try_parse_from(arguments).expect("parses");
        let Command::Key(Key::Import(import)) = cli.command else { panic!("is an import") };
        read_import(&import)
    }

    #[test]
    fn key_type_determines_the_object_class() {
        let cases = [
            ("aes:256", ObjectClass::SecretKey),
            ("rsa:2048", ObjectClass::PrivateKey),
            ("ec:p256 --public", ObjectClass::PublicKey),
            ("data", ObjectClass::Data),
            ("certificate", ObjectClass::Certificate),
        ];
        for (line, class) in cases {
            assert_eq!(import(line, b"x").map(|object| object.class()).expect(line), class);
        }
        assert!(import("aes:128 --public", b"x").is_err());
        assert!(import("aes:128", b"").is_err());
    }

    #[test]
    fn pem_is_recognised_and_the_wrong_type_is_refused() {
        let value = |line, input| match import(line, input) {
            Ok(NewObject::Key(_, value)) => value.0.to_vec(),
            other => panic!("{other:?}"),
        };
        let pem = encoding::to_pem("PRIVATE KEY", &[1, 2]);
        assert_eq!(value("rsa:2048", pem.as_bytes()), [1, 2]);
        let problem = import("rsa:2048 --public", pem.as_bytes()).map(|_| ()).expect_err("is refused");
        assert!(problem.help.contains("openssl"), "{problem}");
        assert_eq!(value("secret:2 --encoding hex", b"0102\n"), [1, 2]);
    }

    #[test]
    fn template_contains_only_the_specified_attributes() {
        let traits = KeyTraits {
            label: Some("x".into()),
            id: Some(Bytes(vec![1])),
            extractable: true,
            no_sensitive: false,
            no_modifiable: false,
            only: vec![Usage::Sign],
        };
        let template = attributes(&traits, ObjectClass::PrivateKey);
        assert_eq!(template.get(&AttributeType::SIGN), Some(&AttributeValue::Bool(true)));
        assert_eq!(template.get(&AttributeType::DECRYPT), Some(&AttributeValue::Bool(false)));
        assert!(!template.contains_key(&AttributeType::SENSITIVE));
        assert_eq!(attributes(&traits, ObjectClass::Data).len(), 2);
    }
}
