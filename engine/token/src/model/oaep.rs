//! RSA-OAEP (SHA-1, RFC 8017) for simulations. The library takes its random numbers from the kernel, which
//! would make every run different. This encryption takes them from the `getrandom` crate. Also contains the
//! file of RSA-3072 keys.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use aws_lc_rs::rsa::{
    OAEP_SHA1_MGF1SHA1, OaepPrivateDecryptingKey, OaepPublicEncryptingKey, PrivateDecryptingKey,
    PublicEncryptingKey,
};
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use spki::der::{Reader, SliceReader};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use zeroize::Zeroizing;

/// RSA-3072 keys (PKCS#1, DER), concatenated. They are public, and for tests only.
static PAIRS: &[u8] = include_bytes!("pairs.der");
/// The number of keys: two for each member of the largest group.
const PAIR_COUNT: usize = 64;
const HASH_BYTES: usize = 20;

static NEXT_TEST_KEY: OnceLock<AtomicUsize> = OnceLock::new();

/// One of the keys as PKCS#8.
pub(super) fn pair(index: usize) -> Option<Zeroizing<Vec<u8>>> {
    let mut all = SliceReader::new(PAIRS).ok()?;
    let mut keys = std::iter::from_fn(|| all.tlv_bytes().ok());
    PrivateKey::from_pkcs1(keys.nth(index % PAIR_COUNT)?)?.pkcs8()
}

/// The only private keys that a simulated token imports.
pub(super) fn recovery_keys() -> impl Iterator<Item = Zeroizing<Vec<u8>>> {
    (PAIR_COUNT - 3..PAIR_COUNT).rev().filter_map(pair)
}

/// Gives each real token that this process creates from now on the next two keys, as long as they last. It is for tests whose
/// members all run in one process.
pub fn use_test_keys() {
    NEXT_TEST_KEY.get_or_init(AtomicUsize::default);
}

/// Key 0 or 1 of the real token with the number $KEYRAFT_TEST_TOKEN, or the next one after [`use_test_keys`], because the
/// search for primes would be half of the work of creating a group. None if the keys are used up.
pub(in super::super) fn test_member_key(key: usize) -> Option<Zeroizing<Vec<u8>>> {
    if let Some(next) = NEXT_TEST_KEY.get() {
        return Some(next.fetch_add(1, Ordering::Relaxed)).filter(|index| *index < PAIR_COUNT).and_then(pair);
    }
    let token: usize = std::env::var("KEYRAFT_TEST_TOKEN").ok()?.parse().ok()?;
    if token < PAIR_COUNT / 2 { pair(2 * token + key) } else { None }
}

/// The modulus and the public exponent of a PKCS#8 key.
pub(super) fn public(pkcs8: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let key = PrivateKey::parse(pkcs8)?;
    Some((key.values[0].to_vec(), key.values[1].to_vec()))
}

/// Decrypts with a PKCS#8 key. None if it was encrypted to another key.
pub(super) fn decrypt(pkcs8: &[u8], ciphertext: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let key = OaepPrivateDecryptingKey::new(PrivateDecryptingKey::from_pkcs8(pkcs8).ok()?).ok()?;
    let mut out = Zeroizing::new(vec![0; key.min_output_size()]);
    let length = key.decrypt(&OAEP_SHA1_MGF1SHA1, ciphertext, &mut out, None).ok()?.len();
    out.truncate(length);
    Some(out)
}

/// Encrypts to a public key. None if `plaintext` is too long, or if no random bytes are available.
pub(in super::super) fn encrypt(modulus: &[u8], exponent: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
    let length = modulus.len();
    let padding = length.checked_sub(plaintext.len() + 2 * HASH_BYTES + 2)?;
    let mut seed = [0; HASH_BYTES];
    getrandom::fill(&mut seed).ok()?;
    let mut block = Zeroizing::new(Vec::with_capacity(length));
    block.extend_from_slice(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[]).as_ref());
    block.resize(HASH_BYTES + padding, 0);
    block.push(1);
    block.extend_from_slice(plaintext);
    mask(&mut block, &seed);
    mask(&mut seed, &block);
    let message = Zeroizing::new([&[0], &seed[..], &block[..]].concat());
    Some(power(&message, exponent, modulus))
}

/// The same by the library, which is much faster, unless a simulation needs repeatable bytes.
pub(super) fn encrypt_quickly(modulus: &[u8], exponent: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
    if keyraft_core::simulation::is_on() {
        return encrypt(modulus, exponent, plaintext);
    }
    let key = PublicEncryptingKey::from_der(PublicKey::from_numbers(modulus, exponent)?.spki()).ok()?;
    let mut out = vec![0; modulus.len()];
    Some(
        OaepPublicEncryptingKey::new(key)
            .ok()?
            .encrypt(&OAEP_SHA1_MGF1SHA1, plaintext, &mut out, None)
            .ok()?
            .to_vec(),
    )
}

/// Applies MGF1 of the seed with XOR.
fn mask(target: &mut [u8], seed: &[u8]) {
    for (part, counter) in target.chunks_mut(HASH_BYTES).zip(0u32..) {
        let pad = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[seed, &counter.to_be_bytes()].concat());
        part.iter_mut().zip(pad.as_ref()).for_each(|(byte, pad)| *byte ^= pad);
    }
}

/// base ^ exponent mod modulus, for an odd modulus. Not constant-time, which is acceptable because
/// simulations contain no secrets.
fn power(base: &[u8], exponent: &[u8], modulus: &[u8]) -> Vec<u8> {
    let size = modulus.len().div_ceil(8);
    let (mut base, modulus_limbs) = (limbs(base, size), limbs(modulus, size));
    // Into Montgomery form. The product with 1 converts the result back.
    for _ in 0..size * 64 {
        let mut carry = 0;
        base.iter_mut().for_each(|limb| (*limb, carry) = (*limb << 1 | carry, *limb >> 63));
        reduce(&mut base, carry > 0, &modulus_limbs);
    }
    let mut result = base.clone();
    for bit in bits(exponent).skip_while(|bit| !bit).skip(1) {
        result = product(&result, &result, &modulus_limbs);
        if bit {
            result = product(&result, &base, &modulus_limbs);
        }
    }
    let result = product(&result, &limbs(&[1], size), &modulus_limbs);
    let bytes: Vec<u8> = result.iter().rev().flat_map(|limb| limb.to_be_bytes()).collect();
    bytes[bytes.len() - modulus.len()..].to_vec()
}

/// The bits of a big-endian number, most significant first.
fn bits(number: &[u8]) -> impl Iterator<Item = bool> + '_ {
    number.iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1 == 1))
}

/// Converts a big-endian number into limbs, least significant first.
fn limbs(number: &[u8], size: usize) -> Vec<u64> {
    let mut out = vec![0; size];
    for (byte, index) in number.iter().rev().zip(0..size * 8) {
        out[index / 8] |= u64::from(*byte) << (index % 8 * 8);
    }
    out
}

/// The Montgomery product a * b / 2 ^ (64 * limbs) mod modulus.
fn product(a: &[u64], b: &[u64], modulus: &[u64]) -> Vec<u64> {
    // Each step of Newton's iteration doubles the number of correct bits.
    let inverse = (0..6).fold(1u64, |x, _| x.wrapping_mul(2u64.wrapping_sub(modulus[0].wrapping_mul(x))));
    let size = modulus.len();
    let mut sum = vec![0; 2 * size + 1];
    for (at, limb) in b.iter().enumerate() {
        add_multiple(&mut sum[at..], a, *limb);
        let factor = sum[at].wrapping_mul(inverse).wrapping_neg();
        add_multiple(&mut sum[at..], modulus, factor);
    }
    let mut result = sum[size..2 * size].to_vec();
    reduce(&mut result, sum[2 * size] > 0, modulus);
    result
}

/// target + other * factor, which must fit.
fn add_multiple(target: &mut [u64], other: &[u64], factor: u64) {
    let mut carry = 0;
    for (limb, other) in target.iter_mut().zip(other.iter().chain(std::iter::repeat(&0))) {
        (*limb, carry) = other.carrying_mul_add(factor, carry, *limb);
    }
}

/// Reduces a number that is less than twice the modulus. `carry` is its bit above the limbs.
fn reduce(target: &mut [u64], carry: bool, modulus: &[u64]) {
    if carry || target.iter().rev().ge(modulus.iter().rev()) {
        let mut borrow = false;
        for (limb, other) in target.iter_mut().zip(modulus) {
            (*limb, borrow) = limb.borrowing_sub(*other, borrow);
        }
    }
}
