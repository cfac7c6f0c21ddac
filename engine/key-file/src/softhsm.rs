//! The files of a SoftHSM 2 token: `token.object`, and one file for each object.
//!
//! A file is a counter of its changes, and then attributes, each with its CKA_ number, a kind and a value. All numbers
//! have eight bytes, big-endian. The byte strings of private objects are encrypted with the token's key, and that key
//! with each PIN. Nothing is authenticated, so damage shows only where it breaks the form.

use super::password::Passwords;
use super::problem::{Problem, Result};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, ObjectClass};
use keyraft_core::limits;
use keyraft_custody::FileError;
use keyraft_custody::key_value::{number, required_bytes};
use openssl::symm::{self, Cipher};
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, Zeroizing};

const TOKEN_LABEL: A = A(0x8000_5349);
const TOKEN_SERIAL: A = A(0x8000_534A);
const KEY_UNDER_USER_PIN: A = A(0x8000_534D);
/// The PIN is hashed this often, plus the last byte of the salt.
const HASHES_MIN: u64 = 1500;
/// Precedes the token's key, and so tells the right PIN.
const KEY_PREFIX: &[u8] = b"RJR";
const CUT_OFF: Problem = Problem::TokenFile("it is cut off, or a length in it is wrong");
const INCOMPLETE: Problem = Problem::TokenFile("it lacks attributes that every such file has");

/// The attributes in a file. They are wiped when it is dropped.
#[derive(Debug, Default)]
pub struct Object(pub Attributes);

impl Object {
    /// A byte string, empty by default.
    pub fn bytes(&self, attribute: A) -> &[u8] {
        required_bytes(&self.0, attribute).unwrap_or_default()
    }

    /// A boolean attribute, false by default.
    pub fn flag(&self, attribute: A) -> bool {
        self.0.get(&attribute) == Some(&V::Bool(true))
    }

    /// True for what SoftHSM leaves behind when it refuses a template: an object that has only its defaults.
    pub fn is_blank(&self) -> bool {
        !self.flag(A::TOKEN) && self.0.keys().all(|name| self.bytes(*name).is_empty())
    }

    /// None for a class that groups do not have.
    pub fn class(&self) -> Option<ObjectClass> {
        ObjectClass::of_number(number(&self.0, A::CLASS).ok()?)
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        for value in self.0.values_mut() {
            if let V::Bytes(bytes) = value {
                bytes.zeroize();
            }
        }
    }
}

/// The content of `token.object`.
pub struct Token {
    pub label: String,
    pub serial: String,
    stored: Object,
}

/// Decrypts the objects of one token.
pub struct TokenKey(Zeroizing<[u8; 32]>);

impl Token {
    /// Needs no PIN.
    pub fn parse(file: &[u8]) -> Result<Self, FileError> {
        let stored = parse_file(file, &[TOKEN_LABEL, TOKEN_SERIAL]).map_err(Problem::explain::<FileError>)?;
        let text = |name| String::from_utf8_lossy(stored.bytes(name)).trim_end_matches([' ', '\0']).into();
        Ok(Self { label: text(TOKEN_LABEL), serial: text(TOKEN_SERIAL), stored })
    }

    /// Decrypts the token's key with the user PIN, which may have a line end.
    pub fn unlock(&self, pin: &[u8]) -> Result<TokenKey, FileError> {
        let Some((salt, encrypted)) = self.stored.bytes(KEY_UNDER_USER_PIN).split_first_chunk::<8>() else {
            return Err(FileError::new("the token has no user PIN", "set one with 'pkcs11-tool --init-pin'"));
        };
        let hashes = HASHES_MIN + u64::from(salt[7]);
        let key = Passwords::new(&mut || Some(pin.to_vec().into())).unlock(hashes, |pin| {
            let first = Sha256::new().chain_update(salt).chain_update(&pin.bytes[..]).finalize();
            let derived =
                TokenKey(Zeroizing::new((1..hashes).fold(first, |it, _| Sha256::digest(it)).into()));
            let plain = Zeroizing::new(derived.decrypt(encrypted).unwrap_or_default());
            Ok(plain.strip_prefix(KEY_PREFIX).and_then(|key| key.try_into().ok()).map(Zeroizing::new))
        });
        let wrong =
            |_| FileError::new("the PIN is wrong, or the file is damaged", "use the token's user PIN");
        key.map(TokenKey).map_err(wrong)
    }
}

impl TokenKey {
    /// The object in a file, in clear.
    pub fn read(&self, file: &[u8]) -> Result<Object, FileError> {
        self.read_object(file).map_err(Problem::explain)
    }

    /// The class, the label and the CKA_ID in a file that [`Self::read`] refuses, as far as they are intact.
    pub fn read_names(&self, file: &[u8]) -> Object {
        let mut stored = Object::default();
        // What precedes the damage is all that can be known.
        _ = parse_attributes(file.get(size_of::<u64>()..).unwrap_or_default(), false, &mut stored);
        let names = [A::CLASS, A::LABEL, A::ID].into_iter().filter_map(|name| match stored.0.get(&name)? {
            V::Bytes(bytes) if stored.flag(A::PRIVATE) => Some((name, V::Bytes(self.decrypt(bytes)?))),
            value => Some((name, value.clone())),
        });
        Object(names.collect())
    }

    fn read_object(&self, file: &[u8]) -> Result<Object> {
        let mut object = parse_file(file, &[A::CLASS, A::PRIVATE, A::MODIFIABLE])?;
        // Attributes are stored in the order of their numbers, so a cut between two of them would lift restrictions.
        let is_key = object.class().is_some_and(ObjectClass::is_resident);
        if !(object.flag(A::TOKEN) || object.is_blank())
            || is_key && !object.0.contains_key(&A::UNWRAP_TEMPLATE)
        {
            return Err(INCOMPLETE);
        }
        let is_private = object.flag(A::PRIVATE);
        for (attribute, value) in object.0.iter_mut().filter(|_| is_private) {
            match (*attribute, value) {
                (A::ALLOWED_MECHANISMS, _) => {}
                // SoftHSM 2.6 leaves dates in clear.
                (A::START_DATE | A::END_DATE, V::Bytes(date)) if date.len() == 8 => {}
                (_, V::Bytes(bytes)) if !bytes.is_empty() => {
                    *bytes = self
                        .decrypt(bytes)
                        .ok_or(Problem::TokenFile("the token's key does not decrypt it"))?;
                }
                _ => {}
            }
        }
        Ok(object)
    }

    fn decrypt(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let (iv, blocks) = stored.split_at_checked(16)?;
        symm::decrypt(Cipher::aes_256_cbc(), &self.0[..], Some(iv), blocks).ok()
    }
}

pub(super) fn is_token_file(file: &[u8]) -> bool {
    parse_file(file, &[A::CLASS, A::TOKEN]).is_ok() || Token::parse(file).is_ok()
}

fn parse_file(mut file: &[u8], required: &[A]) -> Result<Object> {
    let _changes = take_number(&mut file)?;
    let mut object = Object::default();
    parse_attributes(file, false, &mut object)?;
    required.iter().all(|name| object.0.contains_key(name)).then_some(object).ok_or(INCOMPLETE)
}

fn parse_attributes(mut bytes: &[u8], is_template: bool, object: &mut Object) -> Result<()> {
    let rest = &mut bytes;
    while !rest.is_empty() {
        let attribute = A(take_number(rest)?);
        let value = match take_number(rest)? {
            1 => match *rest.split_off_first().ok_or(CUT_OFF)? {
                flag @ (0 | 0xFF) => V::Bool(flag != 0),
                _ => return Err(Problem::TokenFile("a flag is neither true nor false")),
            },
            2 => V::Number(take_number(rest)?),
            3 => V::Bytes(take_list(rest, 1)?.to_vec()),
            4 if !is_template => {
                let mut template = Object::default();
                parse_attributes(take_list(rest, 1)?, true, &mut template)?;
                V::Template(template.0.clone())
            }
            // A group stores the numbers of mechanisms little-endian.
            5 => V::Bytes(take_list(rest, 8)?.chunks(8).flat_map(|it| it.iter().rev().copied()).collect()),
            _ => return Err(Problem::TokenFile("an attribute is of no known kind")),
        };
        if object.0.insert(attribute, value).is_some() || object.0.len() > limits::ATTRIBUTES_MAX {
            return Err(Problem::TokenFile("it repeats an attribute, or has too many"));
        }
    }
    Ok(())
}

fn take_number(rest: &mut &[u8]) -> Result<u64> {
    rest.split_off(..8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes).ok_or(CUT_OFF)
}

/// A count, and that many items.
fn take_list<'a>(rest: &mut &'a [u8], item_bytes: usize) -> Result<&'a [u8]> {
    let count = usize::try_from(take_number(rest)?).unwrap_or(usize::MAX);
    rest.split_off(..count.saturating_mul(item_bytes)).ok_or(CUT_OFF)
}
