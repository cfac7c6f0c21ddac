//! The rows that interfaces share. Each times one call, and checks its answer with further calls that are not timed.

use super::MEMBERS;
use super::call::{Answer, Call, Interface, KeyKind, SECRET_BYTES};
use super::command::CommandLine;
use crate::Fallible;
use aws_lc_rs::digest::{SHA256, digest};
use keyraft_core::clock::Clock;
use keyraft_node::encoding::hex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const KIB: usize = 1024;
/// The example 4.6 of RFC 3394: the wrapping key, the other key, and the result.
pub const WRAP_EXAMPLE: [&str; 3] = [
    "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f",
    "00112233445566778899aabbccddeeff000102030405060708090a0b0c0d0e0f",
    "28c9f404c4b810f4cbccb35cfb87f8263f5786e2d80ed326cbc7f0e71a99f43bfb988b9b7a02dd21",
];
/// The values of a group, for each of its key rings.
pub const VALUES_EACH: usize = 5;
const CALLS_MAX: usize = 200;
/// The same for calls that leave something in the group. With more, a small group would not be small.
pub const ADDING_CALLS_MAX: usize = 9;

/// Its number is one of bytes, unless a comment says otherwise.
#[derive(Clone, Copy)]
pub enum Row {
    Random(usize),
    Hash(usize),
    Sign(KeyKind, usize),
    Verify(KeyKind, usize),
    Encrypt(usize),
    Decrypt(usize),
    RingEncrypt(usize),
    Rewrap(usize),
    RingSign(usize),
    DataKey,
    Encapsulate,
    Decapsulate,
    Wrap,
    Unwrap,
    Derive,
    Import,
    Rotate,
    Put(usize),
    Get(usize),
    GetEarlier,
    PutExpiring,
    DeleteValue,
    Lease,
    /// With its number of puts.
    Transact(usize),
    Watch,
    Lock,
    LogIn,
    LogInWithJwt,
    Create(KeyKind),
    Find,
    /// With the group's size.
    List(usize),
    Delete,
    /// With the group's size.
    ListValues(usize),
    Status,
    Backup,
}

/// The rows whose time depends on their input.
pub fn by_input() -> Vec<Row> {
    let sizes = |row: fn(usize) -> Row, large| [row(32), row(large)];
    let mut rows = sizes(Row::Random, 64 * KIB).to_vec();
    for kind in [KeyKind::P256, KeyKind::Hmac] {
        rows.extend([Row::Sign(kind, 32), Row::Sign(kind, 1000 * KIB), Row::Verify(kind, 32)]);
    }
    rows.extend([KeyKind::Rsa, KeyKind::Ed25519, KeyKind::MlDsa].map(|kind| Row::Sign(kind, 32)));
    let on_data = [Row::RingSign, Row::Hash, Row::Encrypt, Row::Decrypt, Row::RingEncrypt, Row::Rewrap];
    rows.extend(on_data.into_iter().flat_map(|row| sizes(row, 1000 * KIB)));
    rows.extend([Row::DataKey, Row::Encapsulate, Row::Decapsulate, Row::Wrap, Row::Unwrap, Row::Derive]);
    rows.extend([Row::Import, Row::Create(KeyKind::Aes), Row::Rotate]);
    rows.extend([Row::Put, Row::Get].into_iter().flat_map(|row| sizes(row, 60 * KIB)));
    rows.extend([Row::GetEarlier, Row::PutExpiring, Row::DeleteValue, Row::Lease]);
    rows.extend([Row::Transact(2), Row::Transact(128), Row::Watch, Row::Lock]);
    rows
}

/// The rows whose time could depend on the size of the group.
pub fn by_group(count: usize) -> [Row; 9] {
    [
        Row::LogIn,
        Row::LogInWithJwt,
        Row::Find,
        Row::List(count),
        Row::ListValues(count),
        Row::Status,
        Row::Backup,
        Row::Create(KeyKind::P256),
        Row::Delete,
    ]
}

impl Row {
    pub fn name(self) -> String {
        let name = match self {
            Self::Sign(kind, _) => return format!("sign, {}", kind.label()),
            Self::Verify(kind, _) => return format!("verify, {}", kind.label()),
            Self::Create(kind) => return format!("create, {}", kind.label()),
            Self::Random(_) => "random bytes",
            Self::Encrypt(_) => "encrypt, AES-GCM",
            Self::Decrypt(_) => "decrypt, AES-GCM",
            Self::RingEncrypt(_) => "encrypt with a key ring",
            Self::Rewrap(_) => "rewrap with a key ring",
            Self::RingSign(_) => "sign with a key ring, P-256",
            Self::Hash(_) => "hash, SHA-256",
            Self::DataKey => "create a data key",
            Self::Encapsulate => "encapsulate, ML-KEM-768",
            Self::Decapsulate => "decapsulate, ML-KEM-768",
            Self::Wrap => "wrap a key",
            Self::Unwrap => "unwrap a key",
            Self::Derive => "derive, ECDH",
            Self::Import => "import, AES-256",
            Self::Rotate => "rotate a key",
            Self::Put(_) => "put a value",
            Self::Get(_) => "get a value",
            Self::GetEarlier => "get an earlier version",
            Self::PutExpiring => "put a value that expires",
            Self::DeleteValue => "delete a value",
            Self::Lease => "lease, put and end",
            Self::Transact(_) => "transaction",
            Self::Watch => "put until a watch has it",
            Self::Lock => "lock and release",
            Self::LogIn => "log in",
            Self::LogInWithJwt => "log in with a JWT",
            Self::Find => "find a key",
            Self::List(_) => "list keys",
            Self::Delete => "delete a key",
            Self::ListValues(_) => "list values",
            Self::Status => "status",
            Self::Backup => "backup",
        };
        name.into()
    }

    fn calls_max(self) -> usize {
        match self {
            Self::Import | Self::Unwrap | Self::Rotate | Self::Create(_) | Self::Delete => ADDING_CALLS_MAX,
            Self::GetEarlier | Self::DeleteValue | Self::Lease => ADDING_CALLS_MAX,
            _ => CALLS_MAX,
        }
    }

    /// The size of its input in words.
    pub fn input(self) -> String {
        match self {
            Self::Transact(puts) => format!("{puts} puts"),
            Self::Random(bytes)
            | Self::Sign(_, bytes)
            | Self::Verify(_, bytes)
            | Self::Encrypt(bytes)
            | Self::Decrypt(bytes)
            | Self::RingEncrypt(bytes)
            | Self::Rewrap(bytes)
            | Self::RingSign(bytes)
            | Self::Hash(bytes)
            | Self::Put(bytes)
            | Self::Get(bytes) => {
                if bytes < KIB {
                    format!("{bytes} B")
                } else {
                    format!("{} KiB", bytes / KIB)
                }
            }
            _ => String::new(),
        }
    }
}

/// The median of the times that `once` returns. It is repeated for 0.2 s, and for up to 3 s until there are five.
pub fn median_time(
    is_quick: bool,
    calls_max: usize,
    mut once: impl FnMut() -> Fallible<Duration>,
) -> Fallible<Duration> {
    let (calls_min, millis) = if is_quick { (2, [0, 300]) } else { (5, [200, 3_000]) };
    let [end, latest_end] = millis.map(|millis| Clock.now() + Duration::from_millis(millis));
    let mut times = vec![once()?];
    while times.len() < calls_max && Clock.now() < (if times.len() < calls_min { latest_end } else { end }) {
        times.push(once()?);
    }
    times.sort();
    Ok(times[(times.len() - 1) / 2])
}

/// A text of at least this length that no other call of the run has.
pub fn unique(bytes: usize) -> String {
    static NEXT_NUMBER: AtomicUsize = AtomicUsize::new(0);
    let number = format!("n{}", NEXT_NUMBER.fetch_add(1, Ordering::Relaxed));
    "x".repeat(bytes.saturating_sub(number.len())) + &number
}

pub fn check(is_right: bool, otherwise: &str) -> Fallible<()> {
    if is_right { Ok(()) } else { Err(format!("wrong answer: {otherwise}").into()) }
}

/// Measures one row at one interface.
pub struct Meter<'a> {
    interface: &'a mut dyn Interface,
    commands: &'a CommandLine,
    is_quick: bool,
    /// The name of the value that it overwrites. One that HTTP has written would keep its versions by other rules.
    value: String,
    took: Duration,
    /// The answer of the repetition before.
    previous: Option<Answer>,
}

impl<'a> Meter<'a> {
    pub fn new(interface: &'a mut dyn Interface, commands: &'a CommandLine, is_quick: bool) -> Self {
        Self { interface, commands, is_quick, value: unique(0), took: Duration::ZERO, previous: None }
    }

    pub fn measure(mut self, row: Row) -> Fallible<Duration> {
        median_time(self.is_quick, row.calls_max(), || self.use_key(row).map(|()| self.took))
    }

    fn call(&mut self, call: Call<'_>) -> Fallible<Answer> {
        self.interface.call(call)
    }

    fn timed(&mut self, call: Call<'_>) -> Fallible<Answer> {
        let begin = Clock.now();
        let answer = self.call(call);
        self.took = Clock.now() - begin;
        answer
    }

    fn timed_if(&mut self, is_timed: bool, call: Call<'_>) -> Fallible<Answer> {
        if is_timed { self.timed(call) } else { self.call(call) }
    }

    fn use_key(&mut self, row: Row) -> Fallible<()> {
        match row {
            Row::Random(bytes) => {
                let random = self.timed(Call::Random(bytes))?.bytes()?;
                check(random.len() == bytes, "another length")?;
                let previous = self.previous.replace(Answer::Bytes(random));
                check(previous != self.previous, "the same bytes again")
            }
            Row::Sign(kind, bytes) | Row::Verify(kind, bytes) => {
                let (data, signs) = (unique(bytes).into_bytes(), matches!(row, Row::Sign(..)));
                let signature = self.timed_if(signs, Call::Sign(kind, &data))?.bytes()?;
                let valid = self.timed_if(!signs, Call::Verify(kind, &data, &signature))?.number()?;
                check(valid == 1, "the signature is invalid")?;
                check(
                    signs || self.call(Call::Verify(kind, b"other", &signature))?.number()? == 0,
                    "any data is valid",
                )
            }
            Row::Encrypt(bytes) | Row::Decrypt(bytes) => {
                let (data, encrypts) = (unique(bytes).into_bytes(), matches!(row, Row::Encrypt(_)));
                let ciphertext = self.timed_if(encrypts, Call::Encrypt(&data))?.bytes()?;
                check(
                    self.timed_if(!encrypts, Call::Decrypt(&ciphertext))?.bytes()? == data,
                    "another plaintext",
                )
            }
            Row::Hash(bytes) => {
                let data = unique(bytes).into_bytes();
                let hash = self.timed(Call::Hash(&data))?.bytes()?;
                check(hash.as_slice() == digest(&SHA256, &data).as_ref(), "another hash")
            }
            Row::Encapsulate | Row::Decapsulate => {
                let encapsulates = matches!(row, Row::Encapsulate);
                let both = self.timed_if(encapsulates, Call::Encapsulate)?.bytes()?;
                let (secret, ciphertext) =
                    both.split_at_checked(SECRET_BYTES).ok_or("the secret is short")?;
                let recovered = self.timed_if(!encapsulates, Call::Decapsulate(ciphertext))?.bytes()?;
                check(recovered == secret, "another secret")
            }
            Row::Wrap => {
                check(hex(&self.timed(Call::Wrap)?.bytes()?) == WRAP_EXAMPLE[2], "not that of RFC 3394")
            }
            Row::Derive => {
                let secret = self.timed(Call::Derive)?.bytes()?;
                check(secret.len() == SECRET_BYTES, "another length")?;
                let previous = self.previous.replace(Answer::Bytes(secret));
                check(previous.is_none() || previous == self.previous, "another secret than before")
            }
            _ => self.use_ring(row),
        }
    }

    fn use_ring(&mut self, row: Row) -> Fallible<()> {
        match row {
            Row::RingEncrypt(bytes) | Row::Rewrap(bytes) => {
                let data = unique(bytes).into_bytes();
                let mut ciphertext = self.timed(Call::RingEncrypt(&data))?.bytes()?;
                if matches!(row, Row::Rewrap(_)) {
                    let rewrapped = self.timed(Call::Rewrap(&ciphertext))?.bytes()?;
                    check(rewrapped != ciphertext, "the same ciphertext")?;
                    ciphertext = rewrapped;
                }
                check(self.call(Call::RingDecrypt(&ciphertext))?.bytes()? == data, "another plaintext")
            }
            Row::RingSign(bytes) => {
                let data = unique(bytes).into_bytes();
                let signature = self.timed(Call::RingSign(&data))?.bytes()?;
                check(
                    self.call(Call::RingVerify(&data, &signature))?.number()? == 1,
                    "the signature is invalid",
                )
            }
            Row::DataKey => {
                let both = self.timed(Call::DataKey)?.bytes()?;
                let (key, ciphertext) = both.split_at_checked(SECRET_BYTES).ok_or("the key is short")?;
                check(self.call(Call::RingDecrypt(ciphertext))?.bytes()? == key, "another key")
            }
            _ => self.manage(row),
        }
    }

    fn manage(&mut self, row: Row) -> Fallible<()> {
        let (aes, label) = (KeyKind::Aes, &unique(0));
        match row {
            Row::Create(kind) => {
                self.timed(Call::Create(kind, label))?;
                check(self.call(Call::Find(kind, label))?.number()? == 1, "the key is not found")
            }
            Row::Import => {
                self.timed(Call::Import(label, &[0xA7; 32]))?;
                check(self.call(Call::Find(aes, label))?.number()? == 1, "the key is not found")
            }
            Row::Unwrap => {
                let wrapped = self.call(Call::Wrap)?.bytes()?;
                self.timed(Call::Unwrap(label, &wrapped))?;
                check(self.call(Call::Find(aes, label))?.number()? == 1, "the key is not found")
            }
            Row::Find => {
                check(self.timed(Call::Find(aes, aes.label()))?.number()? == 1, "the key is not found")
            }
            Row::List(count) => {
                let expected = match self.previous.take() {
                    Some(listed) => listed.number()?,
                    None => {
                        let before = self.call(Call::List)?.number()?;
                        self.call(Call::Create(aes, label)).map(|_| before + 1)?
                    }
                };
                let listed = self.timed(Call::List)?.number()?;
                self.previous = Some(Answer::Number(listed));
                check(listed > count && listed == expected, "keys are missing")
            }
            Row::Delete => {
                self.call(Call::Create(aes, label))?;
                self.timed(Call::Delete(label))?;
                check(self.call(Call::Find(aes, label))?.number()? == 0, "the key is still found")
            }
            Row::Rotate => self.check_growth(Call::Rotate),
            Row::LogIn | Row::LogInWithJwt => {
                self.timed(if matches!(row, Row::LogIn) { Call::LogIn } else { Call::LogInWithJwt })?;
                check(self.call(Call::Find(aes, aes.label()))?.number()? == 1, "the key is not found")
            }
            Row::Status => check(self.timed(Call::Status)?.number()? == MEMBERS, "members are missing"),
            Row::Backup => {
                let file = self.commands.home.join(label);
                self.timed(Call::Backup(&file))?;
                self.commands.run(&format!("backup verify {label}"), b"")?;
                Ok(std::fs::remove_file(file)?)
            }
            _ => self.use_values(row),
        }
    }

    fn use_values(&mut self, row: Row) -> Fallible<()> {
        let value = self.value.clone();
        let (name, content) = match row {
            Row::Put(bytes) | Row::Get(bytes) => {
                let content = unique(bytes);
                self.timed(Call::Put(&value, &content))?;
                (value.as_str(), content)
            }
            Row::PutExpiring => {
                let content = unique(32);
                self.timed(Call::PutExpiring(&value, &content))?;
                (value.as_str(), content)
            }
            Row::GetEarlier => {
                let (name, first) = (unique(0), unique(32));
                self.call(Call::Put(&name, &first))?;
                self.call(Call::Put(&name, "second"))?;
                return check(
                    self.timed(Call::GetFirst(&name))?.bytes()? == first.as_bytes(),
                    "another content",
                );
            }
            Row::DeleteValue | Row::Lease => {
                let (prefix, name) = (format!("{value}/"), format!("{value}/{}", unique(0)));
                if matches!(row, Row::Lease) {
                    self.timed(Call::PutLeased(&name, "content"))?;
                } else {
                    self.call(Call::Put(&name, "content"))?;
                    self.timed(Call::DeleteValue(&name))?;
                }
                return check(
                    self.call(Call::ListValues(&prefix))?.number()? == 0,
                    "the value is still listed",
                );
            }
            Row::Transact(puts) => {
                let (names, content) =
                    (Vec::from_iter((0..puts).rev().map(|it| format!("part-{it}"))), unique(32));
                self.timed(Call::Transact(&names, &content))?;
                ("part-0", content)
            }
            Row::Watch => {
                let content = unique(32);
                return check(
                    self.timed(Call::PutWatched(&content))?.bytes()? == content.as_bytes(),
                    "another change",
                );
            }
            Row::Lock => return self.check_growth(Call::Lock),
            Row::ListValues(count) => {
                let listed = self.timed(Call::ListValues(&format!("of-{count}/")))?.number()?;
                return check(listed == count * VALUES_EACH, "another number of values");
            }
            _ => return Err("the row has no measurement".into()),
        };
        let stored = self.timed_if(matches!(row, Row::Get(_)), Call::Get(name))?.bytes()?;
        check(stored == content.as_bytes(), "another content")
    }

    fn check_growth(&mut self, call: Call<'_>) -> Fallible<()> {
        let number = self.timed(call)?.number()?;
        let previous = self.previous.replace(Answer::Number(number)).map_or(Ok(0), Answer::number)?;
        check(number > previous, "the number has not grown")
    }
}
