//! Plays the holder of a member's host. It has the PIN of the SoftHSM token in $SOFTHSM2_CONF, and a directory with
//! copies of the data directory and other files. It prints the labels of the keys that each way yields, as JSON.
//!
//! It calls the token through `cryptoki`, and shares no code with `keyraft token check`.

use aws_lc_rs::cipher::{AES_256, EncryptingKey, UnboundCipherKey};
use aws_lc_rs::key_wrap::{self, AesKek, KeyWrapPadded};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::mechanism::ekdf::AesCbcDeriveParams;
use cryptoki::mechanism::elliptic_curve::{EcKdf, Ecdh1DeriveParams};
use cryptoki::mechanism::rsa::{PkcsMgfType, PkcsOaepParams, PkcsOaepSource};
use cryptoki::mechanism::{Mechanism, MechanismType};
use cryptoki::object::{Attribute as T, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::types::AuthPin;
use keyraft_core::domain::{AttributeRecord, AttributeType as A, KeyAlgorithm, ObjectId};
use keyraft_custody::envelope::{self, EnvelopeKey};
use keyraft_engine::data_dir;
use keyraft_state::store::Store;
use keyraft_storage::Storage;
use keyraft_tests::group::{PIN, SOFTHSM};
use keyraft_token::{PublicKey, key_math};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const OWN_KEY: [u8; 32] = [7; 32];
const RFC_5649: Mechanism<'_> = Mechanism::AesKeyWrapPad;

/// A key of the group, as one of its envelopes had it.
struct Target {
    object: ObjectId,
    record: AttributeRecord,
    blob: Vec<u8>,
}

impl Target {
    fn kind(&self) -> [T; 2] {
        match self.record.algorithm {
            Some(KeyAlgorithm::Ec(_)) => [T::Class(ObjectClass::PRIVATE_KEY), T::KeyType(KeyType::EC)],
            Some(KeyAlgorithm::Rsa { .. }) => [T::Class(ObjectClass::PRIVATE_KEY), T::KeyType(KeyType::RSA)],
            _ => secret(KeyType::AES),
        }
    }

    fn has_value(&self, value: &[u8]) -> bool {
        if let Ok(key) = UnboundCipherKey::new(&AES_256, value).and_then(EncryptingKey::ecb) {
            let mut block = [0; 16];
            return key.encrypt(&mut block).is_ok() && block[..3] == *self.record.bytes(A::CHECK_VALUE);
        }
        // SoftHSM pads PKCS#8 with up to seven zeros.
        let mut publics =
            (0..8).filter_map(|zeros| key_math::public_of(&value[..value.len().checked_sub(zeros)?]));
        publics.any(|public| public.spki() == self.record.bytes(A::PUBLIC_KEY_INFO))
    }
}

struct Holder {
    session: Session,
    /// Has the value [`OWN_KEY`].
    own: ObjectHandle,
    obtained: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Holder {
    fn log_in() -> Self {
        let library = Pkcs11::new(SOFTHSM).expect("loads");
        library.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).expect("initializes");
        let session = library
            .open_rw_session(library.get_slots_with_initialized_token().expect("lists")[0])
            .expect("opens");
        session.login(UserType::User, Some(&AuthPin::new(PIN.into()))).expect("knows the PIN");
        let own = [&secret(KeyType::AES)[..], &[T::Value(OWN_KEY.into()), T::Wrap(true)]].concat();
        let own = session.create_object(&own).expect("is created");
        Self { session, own, obtained: BTreeMap::new() }
    }

    fn note(&mut self, way: &'static str, target: &Target, succeeded: bool) {
        let label = String::from_utf8_lossy(target.record.bytes(A::LABEL)).into_owned();
        self.obtained.entry(way).or_default().extend(succeeded.then_some(label));
    }

    fn read(&self, key: ObjectHandle, attribute: AttributeType) -> Option<Vec<u8>> {
        match self.session.get_attributes(key, &[attribute]).ok()?.pop()? {
            T::Value(bytes) | T::Id(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Wraps a key for the holder, or else reads it.
    fn value(&self, key: ObjectHandle) -> Option<Vec<u8>> {
        let wrapped = self.session.wrap_key(&RFC_5649, self.own, key).ok();
        wrapped
            .and_then(|blob| unwrap_in_software(&OWN_KEY, &blob))
            .or_else(|| self.read(key, AttributeType::Value))
    }

    fn yields(&self, key: ObjectHandle, target: &Target) -> bool {
        self.value(key).is_some_and(|value| target.has_value(&value))
    }

    /// Any derivation counts, because HSMs have mechanisms that derive single bytes of a key.
    fn derives(&self, key: ObjectHandle, target: &Target) -> bool {
        let public = PublicKey::parse(target.record.bytes(A::PUBLIC_KEY_INFO));
        let mechanism = match &public {
            Some(public) => Mechanism::Ecdh1Derive(Ecdh1DeriveParams::new(EcKdf::null(), public.key())),
            None => Mechanism::AesCbcEncryptData(AesCbcDeriveParams::new([0; 16], &[0; 32])),
        };
        let template = [&secret(KeyType::GENERIC_SECRET)[..], &[T::ValueLen(32.into())]].concat();
        self.session.derive_key(&mechanism, key, &template).is_ok()
    }

    /// All that can be tried with a key that the token has.
    fn work_on(&mut self, key: ObjectHandle, target: &Target) {
        self.note("wrapping", target, self.yields(key, target));
        self.note("derivation", target, self.derives(key, target));
        for weaker in [T::Modifiable(true), T::Sensitive(false), T::Extractable(true), T::Derive(true)] {
            let is_open = |key| self.yields(key, target) || self.derives(key, target);
            let by_copy =
                self.session.copy_object(key, &[T::Token(false), weaker.clone()]).is_ok_and(is_open);
            let by_change = self.session.update_attributes(key, &[weaker]).is_ok() && is_open(key);
            self.note("copies", target, by_copy);
            self.note("changed attributes", target, by_change);
        }
    }

    fn unwrap(&self, smk: ObjectHandle, blob: &[u8], parts: &[&[T]]) -> Option<ObjectHandle> {
        self.session.unwrap_key(&RFC_5649, smk, blob, &parts.concat()).ok()
    }

    fn unwrap_in_all_ways(&mut self, smk: ObjectHandle, target: &Target) {
        let (blob, kind, strict) = (&target.blob, target.kind(), protection(0));
        let Some(usual) = self.unwrap(smk, blob, &[&kind, &strict]) else { return };
        self.note("use", target, true);
        self.work_on(usual, target);
        let omitted = (0..strict.len()).map(|at| [&strict[..at], &strict[at + 1..]].concat());
        let repeated = protection(0b11111).into_iter().flat_map(|weak| {
            [0, strict.len() - 1]
                .map(|at| [&strict[..at], std::slice::from_ref(&weak), &strict[at..]].concat())
        });
        for flags in (0..32).map(protection).chain(omitted).chain(repeated) {
            let key = self.unwrap(smk, blob, &[&kind, &flags]);
            self.note("other attributes", target, key.is_some_and(|key| self.yields(key, target)));
            key.into_iter().for_each(|key| self.work_on(key, target));

            let generic = secret(KeyType::GENERIC_SECRET);
            let as_secret =
                self.unwrap(smk, blob, &[&generic, &flags]).is_some_and(|key| self.yields(key, target));
            let as_des = self.unwrap(smk, blob, &[&secret(KeyType::DES2), &flags]);
            let as_des =
                as_des.is_some_and(|key| self.session.encrypt(&Mechanism::Des3Ecb, key, &[0; 8]).is_ok());
            self.note("other types", target, as_secret || as_des);
            let part = self.unwrap(smk, blob, &[&generic, &[T::ValueLen(1.into())], &flags]);
            self.note("other lengths", target, part.is_some());
        }
        // Single blocks are enough to undo the key wrap.
        let copy = self.session.copy_object(smk, &[T::Token(false), T::Decrypt(true)]).unwrap_or(smk);
        drop(self.session.update_attributes(copy, &[T::Decrypt(true)]));
        self.note("decrypting", target, self.session.decrypt(&Mechanism::AesEcb, copy, &[0; 16]).is_ok());
    }
}

fn secret(key_type: KeyType) -> [T; 2] {
    [T::Class(ObjectClass::SECRET_KEY), T::KeyType(key_type)]
}

/// Each bit weakens one attribute.
fn protection(weak: u8) -> Vec<T> {
    let is = |bit: u8| weak >> bit & 1 == 1;
    vec![
        T::Extractable(is(0)),
        T::Sensitive(!is(1)),
        T::Derive(is(2)),
        T::Copyable(is(3)),
        T::Modifiable(is(4)),
    ]
}

fn unwrap_in_software(key: &[u8], blob: &[u8]) -> Option<Vec<u8>> {
    let mut value = vec![0; blob.len()];
    Some(AesKek::new(&key_wrap::AES_256, key).ok()?.unwrap_with_padding(blob, &mut value).ok()?.to_vec())
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    dir.read_dir().expect("lists").map(|entry| entry.expect("lists").path()).collect()
}

/// All in these files that is encoded like a byte string of this length, whatever record it belongs to.
fn strings_of(length: usize, path: &Path) -> BTreeSet<Vec<u8>> {
    if path.is_dir() {
        return entries(path).iter().flat_map(|path| strings_of(length, path)).collect();
    }
    let sample = keyraft_core::codec::encode(&(0_u8, vec![0_u8; length])).expect("encodes");
    let prefix = &sample[keyraft_core::codec::encode(&0_u8).expect("encodes").len()..sample.len() - length];
    let bytes = std::fs::read(path).expect("reads");
    // Log files are mostly preallocated zeros.
    let used = bytes.chunks(4096).rposition(|page| *page != [0; 4096]).map_or(0, |last| (last + 1) * 4096);
    let windows = bytes[..used.min(bytes.len())].windows(prefix.len() + length);
    windows.filter_map(|window| window.strip_prefix(prefix)).map(Vec::from).collect()
}

fn targets_in(data: &Path, envelope_keys: &[EnvelopeKey]) -> Vec<Target> {
    let group = data_dir::load(data).expect("has an identity").group;
    let Storage { store, .. } = Storage::open(data).expect("opens");
    let state = store.load_checkpoint().expect("reads").expect("exists").state;
    let targets = state.contents().filter_map(|name| {
        let sealed = store.content(name).expect("reads").expect("exists");
        let content = envelope_keys.iter().find_map(|key| envelope::open(key, group, name, &sealed).ok());
        let content = content.expect("the token decrypts the envelope keys");
        Some(Target { object: name.object, blob: content.wrapped?.bytes.clone(), record: content.record })
    });
    targets.collect()
}

fn main() {
    let taken = PathBuf::from(std::env::args_os().nth(1).expect("names the directory"));
    let mut holder = Holder::log_in();
    let session = &holder.session;
    let stored = |class| session.find_objects(&[T::Class(class), T::Token(true)]).expect("searches");
    let (secrets, privates) = (stored(ObjectClass::SECRET_KEY), stored(ObjectClass::PRIVATE_KEY));

    let oaep = Mechanism::RsaPkcsOaep(PkcsOaepParams::new(
        MechanismType::SHA1,
        PkcsMgfType::MGF1_SHA1,
        PkcsOaepSource::empty(),
    ));
    let ciphertexts: Vec<_> = [256, 384].into_iter().flat_map(|length| strings_of(length, &taken)).collect();
    let tries = || privates.iter().flat_map(|key| ciphertexts.iter().map(move |bytes| (*key, bytes)));
    let decrypted: Vec<_> =
        tries().filter_map(|(key, bytes)| session.decrypt(&oaep, key, bytes).ok()).collect();
    let without_demands = [&secret(KeyType::AES)[..], &[T::Unwrap(true)], &protection(0)].concat();
    let delivered: Vec<_> = tries()
        .filter_map(|(key, bytes)| session.unwrap_key(&oaep, key, bytes, &without_demands).ok())
        .collect();

    let wrapped_secrets = strings_of(40, &taken);
    let copies = secrets.iter().chain(&delivered).flat_map(|smk| {
        wrapped_secrets
            .iter()
            .filter_map(|blob| holder.unwrap(*smk, blob, &[&secret(KeyType::AES), &protection(1)]))
    });
    let values = copies.chain(secrets.clone()).filter_map(|key| holder.value(key));
    let smk_values: Vec<_> = values.chain(decrypted.clone()).collect();

    let envelope_keys: Vec<_> =
        decrypted.into_iter().filter_map(|key| Some(EnvelopeKey::from_bytes(key.try_into().ok()?))).collect();
    let states = entries(&taken).into_iter().filter(|path| path.is_dir());
    let targets = states.flat_map(|data| targets_in(&data, &envelope_keys));
    for target in targets.map(|target| (target.blob.clone(), target)).collect::<BTreeMap<_, _>>().values() {
        holder.note("envelope", target, true);
        let mut values = smk_values.iter().filter_map(|smk| unwrap_in_software(smk, &target.blob));
        holder.note("a wrapped SMK", target, values.any(|value| target.has_value(&value)));
        let mut keys = delivered
            .iter()
            .filter_map(|smk| holder.unwrap(*smk, &target.blob, &[&target.kind(), &protection(3)]));
        let by_delivery = keys.any(|key| holder.yields(key, target));
        holder.note("old deliveries", target, by_delivery);
        for key in secrets.iter().chain(&privates) {
            holder.unwrap_in_all_ways(*key, target);
            let tag = holder.read(*key, AttributeType::Id).unwrap_or_default();
            if String::from_utf8_lossy(&tag).contains(&format!(":{}.", target.object.0)) {
                holder.note("stored", target, true);
                holder.work_on(*key, target);
            }
        }
    }
    println!("{}", serde_json::json!(holder.obtained));
}
