//! The KMIP port, with one operation in each request. Its numbers are those of KMIP 2.0.

use super::Setup;
use super::call::{Answer, Call, Interface, KeyKind, Lacking, ROTATED, WRAPPED_KEY, WRAPPING_KEY};
use super::http::port_client;
use crate::Fallible;
use crate::members::STEP_LIMIT;
use keyraft_kmip::Tag as T;
use keyraft_kmip::ttlv::{self, HEADER_BYTES, Item, Value};
use keyraft_launcher::http::LOOPBACK;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

#[derive(Clone, Copy)]
enum Operation {
    Create = 0x01,
    CreateKeyPair = 0x02,
    Register = 0x03,
    ReKey = 0x04,
    Locate = 0x08,
    Get = 0x0A,
    Revoke = 0x13,
    Destroy = 0x14,
    Encrypt = 0x1F,
    Decrypt = 0x20,
    Sign = 0x21,
    SignatureVerify = 0x22,
    Mac = 0x23,
    MacVerify = 0x24,
    RngRetrieve = 0x25,
    Hash = 0x27,
}

// Object types.
const SYMMETRIC_KEY: u32 = 2;
const PUBLIC_KEY: u32 = 3;
const PRIVATE_KEY: u32 = 4;
// Algorithms, hashes, and modes of block ciphers.
const AES: u32 = 3;
const ECDSA: u32 = 6;
const HMAC_SHA256: u32 = 9;
const SHA256: u32 = 6;
const GCM: u32 = 9;
const NIST_KEY_WRAP: u32 = 0xD;
/// The first value of an enumeration: Raw, Valid, Encrypt, No Encoding, Unspecified, or a Name as a text.
const FIRST: u32 = 1;

pub struct Kmip {
    tls: Arc<ClientConfig>,
    port: u16,
    stream: StreamOwned<ClientConnection, TcpStream>,
    /// By the name and the type of the object.
    ids: HashMap<(String, u32), Item>,
}

fn fields(item: Item) -> Vec<Item> {
    if let Value::Structure(fields) = item.value { fields } else { Vec::new() }
}

/// The first item with this tag, at any depth.
fn field(items: &[Item], tag: T) -> Option<&Item> {
    items.iter().find_map(|item| match &item.value {
        _ if item.tag == tag => Some(item),
        Value::Structure(inner) => field(inner, tag),
        _ => None,
    })
}

fn bytes(items: &[Item], tag: T) -> Fallible<Vec<u8>> {
    match field(items, tag).map(|item| &item.value) {
        Some(Value::Bytes(bytes) | Value::Text(bytes)) => Ok(bytes.0.to_vec()),
        _ => Err(format!("the response lacks {tag}").into()),
    }
}

fn name(text: &str) -> Item {
    T::NAME.structure([T::NAME_VALUE.text(text), T::NAME_TYPE.enumeration(FIRST)])
}

fn parameters(field: Item) -> Item {
    T::CRYPTOGRAPHIC_PARAMETERS.structure([field])
}

/// An algorithm with 256 bits.
fn algorithm(number: u32) -> [Item; 2] {
    [T::CRYPTOGRAPHIC_ALGORITHM.enumeration(number), T::CRYPTOGRAPHIC_LENGTH.integer(256)]
}

fn object_type(kind: KeyKind, of_pair: u32) -> u32 {
    if kind.is_pair() { of_pair } else { SYMMETRIC_KEY }
}

impl Kmip {
    pub fn open(setup: &Setup) -> Fallible<Self> {
        Self::connect(port_client(setup)?, setup.kmip_port)
    }

    fn connect(tls: Arc<ClientConfig>, port: u16) -> Fallible<Self> {
        let socket = TcpStream::connect((LOOPBACK, port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(STEP_LIMIT))?;
        let stream = StreamOwned::new(ClientConnection::new(tls.clone(), LOOPBACK.into())?, socket);
        Ok(Self { tls, port, stream, ids: HashMap::new() })
    }

    /// Returns the fields of the response's payload.
    fn send(&mut self, operation: Operation, payload: impl IntoIterator<Item = Item>) -> Fallible<Vec<Item>> {
        let version = [T::PROTOCOL_VERSION_MAJOR.integer(2), T::PROTOCOL_VERSION_MINOR.integer(0)];
        let header = [T::PROTOCOL_VERSION.structure(version), T::BATCH_COUNT.integer(1)];
        let item = [T::OPERATION.enumeration(operation as u32), T::REQUEST_PAYLOAD.structure(payload)];
        let request = [T::REQUEST_HEADER.structure(header), T::BATCH_ITEM.structure(item)];
        self.stream.write_all(&ttlv::encode(&[T::REQUEST_MESSAGE.structure(request)]))?;
        let mut header = [0; HEADER_BYTES];
        self.stream.read_exact(&mut header)?;
        let mut response = vec![0; u32::from_be_bytes(header[4..].try_into()?).try_into()?];
        self.stream.read_exact(&mut response)?;
        let mut item = ttlv::decode(&response)?.pop().map(fields).unwrap_or_default();
        match item.pop_if(|last| last.tag == T::RESPONSE_PAYLOAD) {
            Some(payload) => Ok(fields(payload)),
            None => Err(String::from_utf8(bytes(&item, T::RESULT_MESSAGE)?)?.into()),
        }
    }

    fn locate(&mut self, label: Option<&str>, object_type: u32) -> Fallible<Vec<Item>> {
        let attributes = label.map(name).into_iter().chain([T::OBJECT_TYPE.enumeration(object_type)]);
        self.send(Operation::Locate, [T::ATTRIBUTES.structure(attributes)])
    }

    fn id(&mut self, label: &str, object_type: u32) -> Fallible<Item> {
        let key = (label.to_owned(), object_type);
        if !self.ids.contains_key(&key) {
            let id = self.locate(Some(label), object_type)?.pop().ok_or("the key is not found")?;
            self.ids.insert(key.clone(), id);
        }
        Ok(self.ids[&key].clone())
    }

    /// Sends a request that creates a symmetric key, and remembers its identifier.
    fn create(&mut self, label: &str, operation: Operation, payload: Vec<Item>) -> Fallible<Answer> {
        let response = self.send(operation, payload)?;
        self.ids.insert(
            (label.into(), SYMMETRIC_KEY),
            field(&response, T::UNIQUE_IDENTIFIER).ok_or("no id")?.clone(),
        );
        Ok(Answer::Number(String::from_utf8(bytes(&response, T::UNIQUE_IDENTIFIER)?)?.parse()?))
    }

    /// How a key is wrapped, as the Key Wrapping Specification or the Key Wrapping Data.
    fn wrapping(&mut self, tag: T) -> Fallible<Item> {
        let mode = parameters(T::BLOCK_CIPHER_MODE.enumeration(NIST_KEY_WRAP));
        Ok(tag.structure([
            T::WRAPPING_METHOD.enumeration(FIRST),
            T::ENCRYPTION_KEY_INFORMATION.structure([self.id(WRAPPING_KEY, SYMMETRIC_KEY)?, mode]),
            T::ENCODING_OPTION.enumeration(FIRST),
        ]))
    }

    fn manage(&mut self, call: Call<'_>) -> Fallible<Answer> {
        // The date has passed, so a new key is active.
        let (symmetric, active) = (T::OBJECT_TYPE.enumeration(SYMMETRIC_KEY), T::ACTIVATION_DATE.date(1));
        match call {
            Call::Create(KeyKind::Aes, label) => {
                let attributes =
                    T::ATTRIBUTES.structure(algorithm(AES).into_iter().chain([name(label), active]));
                self.create(label, Operation::Create, vec![symmetric, attributes])
            }
            Call::Create(_, label) => {
                let common = T::COMMON_ATTRIBUTES.structure(algorithm(ECDSA).into_iter().chain([active]));
                let payload = [common, T::PRIVATE_KEY_ATTRIBUTES.structure([name(label)])];
                self.send(Operation::CreateKeyPair, payload).map(|_| Answer::Done)
            }
            Call::Import(label, value) | Call::Unwrap(label, value) => {
                let (value, wrapping) = if matches!(call, Call::Unwrap(..)) {
                    (T::KEY_VALUE.bytes(value), Some(self.wrapping(T::KEY_WRAPPING_DATA)?))
                } else {
                    (T::KEY_VALUE.structure([T::KEY_MATERIAL.bytes(value)]), None)
                };
                let block = [T::KEY_FORMAT_TYPE.enumeration(FIRST), value].into_iter().chain(algorithm(AES));
                let key = T::SYMMETRIC_KEY.structure([T::KEY_BLOCK.structure(block.chain(wrapping))]);
                self.create(
                    label,
                    Operation::Register,
                    vec![symmetric, T::ATTRIBUTES.structure([name(label), active]), key],
                )
            }
            Call::Find(kind, label) => {
                Ok(Answer::Number(self.locate(Some(label), object_type(kind, PRIVATE_KEY))?.len()))
            }
            Call::List => Ok(Answer::Number(self.locate(None, SYMMETRIC_KEY)?.len())),
            Call::Delete(label) => {
                let id = self.id(label, SYMMETRIC_KEY)?;
                let reason = T::REVOCATION_REASON.structure([T::REVOCATION_REASON_CODE.enumeration(FIRST)]);
                self.send(Operation::Revoke, [id.clone(), reason])?;
                self.send(Operation::Destroy, [id]).map(|_| Answer::Done)
            }
            Call::Rotate => {
                let id = self.id(ROTATED, SYMMETRIC_KEY)?;
                self.create(ROTATED, Operation::ReKey, vec![id])
            }
            // The port logs in with the first operation.
            Call::LogIn => {
                *self = Self::connect(self.tls.clone(), self.port)?;
                self.id(KeyKind::Aes.label(), SYMMETRIC_KEY).map(|_| Answer::Done)
            }
            _ => Err(Lacking.into()),
        }
    }
}

impl Interface for Kmip {
    fn call(&mut self, call: Call<'_>) -> Fallible<Answer> {
        let (aes, gcm) = (KeyKind::Aes.label(), parameters(T::BLOCK_CIPHER_MODE.enumeration(GCM)));
        let hmac = parameters(T::CRYPTOGRAPHIC_ALGORITHM.enumeration(HMAC_SHA256));
        let (operation, payload, result) = match call {
            Call::Random(bytes) => {
                (Operation::RngRetrieve, vec![T::DATA_LENGTH.integer(bytes.try_into()?)], T::DATA)
            }
            Call::Sign(kind @ KeyKind::Hmac, data) => (
                Operation::Mac,
                vec![self.id(kind.label(), SYMMETRIC_KEY)?, hmac, T::DATA.bytes(data)],
                T::MAC_DATA,
            ),
            Call::Sign(kind, data) => (
                Operation::Sign,
                vec![self.id(kind.label(), PRIVATE_KEY)?, T::DATA.bytes(data)],
                T::SIGNATURE_DATA,
            ),
            Call::Verify(kind, data, signature) => {
                let (key, data) =
                    (self.id(kind.label(), object_type(kind, PUBLIC_KEY))?, T::DATA.bytes(data));
                let response = match kind {
                    KeyKind::Hmac => {
                        self.send(Operation::MacVerify, [key, hmac, data, T::MAC_DATA.bytes(signature)])
                    }
                    _ => {
                        self.send(Operation::SignatureVerify, [key, data, T::SIGNATURE_DATA.bytes(signature)])
                    }
                };
                return Ok(Answer::Number(
                    response?.contains(&T::VALIDITY_INDICATOR.enumeration(FIRST)).into(),
                ));
            }
            // The response has the fields that Decrypt needs.
            Call::Encrypt(data) => {
                let payload = [self.id(aes, SYMMETRIC_KEY)?, gcm, T::DATA.bytes(data)];
                return Ok(Answer::Bytes(ttlv::encode(&self.send(Operation::Encrypt, payload)?).to_vec()));
            }
            Call::Decrypt(data) => {
                (Operation::Decrypt, ttlv::decode(data)?.into_iter().chain([gcm]).collect(), T::DATA)
            }
            Call::Hash(data) => {
                let hash = parameters(T::HASHING_ALGORITHM.enumeration(SHA256));
                (Operation::Hash, vec![hash, T::DATA.bytes(data)], T::DATA)
            }
            Call::Wrap => {
                let specification = self.wrapping(T::KEY_WRAPPING_SPECIFICATION)?;
                (Operation::Get, vec![self.id(WRAPPED_KEY, SYMMETRIC_KEY)?, specification], T::KEY_VALUE)
            }
            _ => return self.manage(call),
        };
        bytes(&self.send(operation, payload)?, result).map(Answer::Bytes)
    }
}
