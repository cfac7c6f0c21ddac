//! The table of the calls to a slot.

use super::rows::Expected::{self, Code, Forbidden, Yes};
use super::rows::{rows, within};
use super::setup::{Setup, UNUSED_HANDLE, aes, handle, secret, template};
use cryptoki_sys::*;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, Mechanism, ObjectId, Parameters, Revision,
    RingChange, UseKind, ValueLeaseId,
};
use keyraft_protocol::Persistence::{self, Protected, Replicated, Session};
use keyraft_protocol::{
    Batch, BatchPart, Condition, Consistency, CreateMethod as C, KeyManagement as K, KeyRef, NameRange, Role,
    SlotAnswer, SlotRequest as S, Transaction, ValueCall, ValueCondition, ValueEdit,
};
use keyraft_tests::clients::{PIN, SO_PIN};

/// The columns. All callers name the objects of `ca`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Column {
    User,
    Officer,
    /// A client without a grant for `ca` that names its slot.
    Outsider,
    /// An officer of another partition, in its own slot.
    Neighbour,
    /// An officer of `default`, in a member's own slot.
    MemberSlot,
    ReadOnlyOperator,
    Operator,
}

type Row = [Expected; 7];

const NO_TOKEN: Expected = Code(CKR_TOKEN_NOT_PRESENT);
const NO_OBJECT: Expected = Code(CKR_OBJECT_HANDLE_INVALID);
const NO_WRITE: Expected = Code(CKR_TOKEN_WRITE_PROTECTED);
const NO_LOGIN: Expected = Code(CKR_USER_NOT_LOGGED_IN);
const PROHIBITED: Expected = Code(CKR_ACTION_PROHIBITED);
const REJECTED: Expected = Code(CKR_FUNCTION_REJECTED);

const LISTS: Row = [Yes, Yes, NO_TOKEN, Yes, Yes, Yes, Yes];
const READS: Row = [Yes, Yes, NO_TOKEN, NO_OBJECT, NO_OBJECT, Yes, Yes];
const CHANGES_PROTECTED: Row = [NO_WRITE, PROHIBITED, NO_TOKEN, NO_OBJECT, NO_OBJECT, Forbidden, PROHIBITED];
const OPERATORS_LIST: Row = [Forbidden, Forbidden, Forbidden, Forbidden, Forbidden, Yes, Yes];
const OPERATORS_CHANGE: Row = [Forbidden, Forbidden, Forbidden, Forbidden, Forbidden, Forbidden, Yes];

fn uses(next_door: Expected) -> Row {
    [Yes, Yes, NO_TOKEN, next_door, next_door, Forbidden, Yes]
}

fn changes(next_door: Expected) -> Row {
    [NO_WRITE, Yes, NO_TOKEN, next_door, next_door, Forbidden, Yes]
}

/// The objects that the samples name, and valid inputs for them.
#[derive(Clone)]
pub struct Keys {
    pub aes: KeyRef,
    wrapping: KeyRef,
    /// The public key, then the private one.
    pub ec: [KeyRef; 2],
    kem: [KeyRef; 2],
    pub session: KeyRef,
    protected: ObjectId,
    /// The version of a key ring, and that of a protected one.
    rings: [ObjectId; 2],
    /// The samples change and delete these.
    spare: [ObjectId; 3],
    wrapped: Vec<u8>,
    point: Vec<u8>,
}

fn ec_pair(keep: Persistence) -> C {
    let mut public = template(keep, &[CKA_VERIFY], &[]);
    public.insert(A(CKA_EC_PARAMS), V::Bytes(b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07".into()));
    C::GeneratePair {
        mechanism: Mechanism::plain(CKM_EC_KEY_PAIR_GEN),
        public,
        private: template(keep, &[CKA_SIGN, CKA_DERIVE], &[]),
    }
}

pub fn data_object(keep: Persistence) -> C {
    let mut template = template(keep, &[], &[(CKA_CLASS, CKO_DATA)]);
    template.extend([(A::VALUE, V::Bytes(b"password".into())), (A::PRIVATE, V::Bool(false))]);
    C::Create { template }
}

pub fn wrap(wrapping: &KeyRef, key: &KeyRef) -> S {
    S::Wrap { mechanism: Mechanism::plain(CKM_AES_KEY_WRAP), wrapping: wrapping.clone(), key: key.clone() }
}

pub fn encrypt(key: &KeyRef) -> S {
    S::Use {
        key: key.clone(),
        kind: UseKind::Encrypt,
        mechanism: Mechanism::plain(CKM_AES_ECB),
        data: secret("sixteen bytes..."),
    }
}

fn mac(key: &KeyRef) -> S {
    let step = keyraft_protocol::StreamStep::Begin { ciphertext_bytes: 0 };
    S::Stream { key: key.clone(), kind: UseKind::Sign, mechanism: Mechanism::plain(CKM_AES_CMAC), step }
}

fn new_rings(setup: &Setup) -> [ObjectId; 2] {
    [Replicated, Protected].map(|keep| {
        let id = format!("key-ring/r{}", setup.change().request.client.nonce);
        let mut template = template(keep, &[], &[(CKA_VALUE_LEN, 32)]);
        template.insert(A::LABEL, V::Bytes(format!("{id}/v1-{:016x}", 0).into()));
        template.insert(A::ID, V::Bytes(id.into()));
        handle(
            &setup.create(keep, C::Generate { mechanism: Mechanism::plain(CKM_AES_KEY_GEN), template })[0]
                .key,
        )
    })
}

impl Keys {
    pub fn create(setup: &Setup) -> Self {
        let one = |keep, flags: &[u64]| setup.create(keep, aes(keep, flags)).remove(0).key;
        let usages = [CKA_ENCRYPT, CKA_DECRYPT, CKA_SIGN, CKA_EXTRACTABLE];
        let (aes, wrapping) = (one(Replicated, &usages), one(Replicated, &[CKA_WRAP, CKA_UNWRAP]));
        let ec = setup.create(Replicated, ec_pair(Replicated));
        let public = template(Replicated, &[CKA_ENCAPSULATE], &[(CKA_PARAMETER_SET, CKP_ML_KEM_768)]);
        let private = template(Replicated, &[CKA_DECAPSULATE], &[]);
        let kem = setup.create(
            Replicated,
            C::GeneratePair { mechanism: Mechanism::plain(CKM_ML_KEM_KEY_PAIR_GEN), public, private },
        );
        let SlotAnswer::Output(wrapped) = setup.by_root(wrap(&wrapping, &aes)) else { panic!("no output") };
        Self {
            point: ec[0].record.as_ref().expect("exists").bytes(A(CKA_EC_POINT))[2..].to_vec(),
            ec: [0, 1].map(|half| ec[half].key.clone()),
            kem: [0, 1].map(|half| kem[half].key.clone()),
            session: one(Session, &usages),
            protected: handle(&one(Protected, &[])),
            rings: new_rings(setup),
            spare: [handle(&aes), handle(&wrapping), handle(&aes)],
            wrapped: wrapped.0.to_vec(),
            aes,
            wrapping,
        }
    }

    /// For a caller whose deletions succeed.
    pub fn with_new_spares(&self, setup: &Setup) -> Self {
        Self {
            spare: [(); 3].map(|()| handle(&setup.create(Replicated, aes(Replicated, &[]))[0].key)),
            rings: new_rings(setup),
            ..self.clone()
        }
    }

    /// The same inputs for objects that have never existed.
    pub fn unused(&self) -> Self {
        let key = || KeyRef::Object(UNUSED_HANDLE);
        let mut session = self.session.clone();
        if let KeyRef::Session { name, .. } = &mut session {
            name.0[0] ^= 1;
        }
        Self {
            aes: key(),
            wrapping: key(),
            ec: [key(), key()],
            kem: [key(), key()],
            session,
            protected: UNUSED_HANDLE,
            rings: [UNUSED_HANDLE; 2],
            spare: [UNUSED_HANDLE; 3],
            ..self.clone()
        }
    }
}

pub fn calls(setup: &Setup, keys: &Keys) -> Vec<(S, Row)> {
    let change = || setup.change();
    let (object, [spare, other_spare, third_spare]) = (handle(&keys.aes), keys.spare);
    let KeyRef::Session { name, sealed: Some(sealed) } = keys.session.clone() else { panic!("is sealed") };
    let rename = |key| S::SetAttributes {
        change: change(),
        key,
        attributes: [(A::LABEL, V::Bytes(b"new".into()))].into(),
    };
    let configure = |version| S::SetAttributes {
        change: change(),
        key: KeyRef::Object(version),
        attributes: [RingChange { deletion_allowed: Some(true), ..RingChange::default() }.attribute()].into(),
    };
    let create = |keep, row: fn(Expected) -> Row| {
        let call = move |(by, next_door): (C, _)| {
            let mut row = row(next_door);
            // A batch creates only objects of the group.
            match (&by, keep) {
                (C::Batch(_), Session) => {
                    row = row.map(|cell| if cell == Yes { Expected::Invalid } else { cell })
                }
                (C::Batch(_), Replicated) => row[Column::MemberSlot as usize] = Expected::Invalid,
                _ => {}
            }
            (S::Create { change: change(), keep, by: by.into() }, row)
        };
        creations(keys, keep).into_iter().map(call)
    };
    let management = rows! { K:
        K::ListProtected(_) => [(K::ListProtected(None), OPERATORS_LIST)];
        K::ListLocks(_) => [(K::ListLocks(Vec::new()), OPERATORS_LIST)];
        K::ListFingerprints(_) => [(K::ListFingerprints(Vec::new()), OPERATORS_LIST)];
        K::ForceDestroy(..) => [(K::ForceDestroy(change(), other_spare), OPERATORS_CHANGE)];
        K::Destroy(..) => [(K::Destroy(change(), third_spare), OPERATORS_CHANGE)];
        K::ListDeleted(_) => [(K::ListDeleted(None), OPERATORS_LIST)];
        K::Restore(..) => [(K::Restore(change(), vec![other_spare]), OPERATORS_CHANGE)];
    };
    rows! { S:
        S::Partitions => [(S::Partitions, [Yes; 7])];
        S::Info => [(S::Info, LISTS)];
        S::Find { .. } => [
            (S::Find { template: Attributes::new(), after: None }, LISTS),
            (S::Find { template: [(A::RING_SEARCH, V::Bool(true))].into(), after: None }, LISTS),
            (S::Find { template: [(A::VALUE, V::Bytes(b"password".into()))].into(), after: None }, uses(Yes)),
        ];
        S::Read(_) => [(S::Read(object), READS)];
        S::ReadValue(_) => [(S::ReadValue(object), READS)];
        S::ReadAhead { .. } => [(S::ReadAhead { object, next: vec![spare] }, READS)];
        S::Values(_) => {
            let (name, condition, consistency) = (|| String::from("value"), ValueCondition::Always, Consistency::Linearizable);
            let (names, lease) = (NameRange::Prefix(name()), ValueLeaseId(1));
            let delete = Transaction { conditions: Vec::new(), writes: vec![("absent".into(), None)] };
            [
                (ValueCall::Get { name: name(), consistency }, uses(Yes)),
                (ValueCall::Range { names, after: None, limit: 1, with_data: true, consistency }, uses(Yes)),
                (ValueCall::Versions { name: name(), version: None, consistency }, uses(Yes)),
                (ValueCall::AwaitLock { name: name(), token: Revision(1), wait_ms: 0 }, uses(Yes)),
                (ValueCall::Write { change: change(), name: name(), data: Some(secret("secret")), condition }, changes(Yes)),
                (ValueCall::Transact(change(), delete), changes(Yes)),
                (ValueCall::Names { prefix: name(), after: None, is_recursive: false, consistency }, uses(Yes)),
                (ValueCall::Edit(change(), "absent".into(), ValueEdit::Destroy(vec![1])), changes(Yes)),
                (ValueCall::GrantLease(change(), 1000), changes(Yes)),
                (ValueCall::RenewLease(lease), changes(Yes)),
                (ValueCall::EndLease(change(), lease), changes(Yes)),
            ]
            .map(|(call, mut row)| {
                row[Column::MemberSlot as usize] = REJECTED;
                (S::Values(call.into()), row)
            })
        };
        S::AwaitMembers => [(S::AwaitMembers, changes(Yes))];
        S::Random { .. } => [(S::Random { bytes: 8 }, uses(Yes))];
        S::Use { .. } => [
            (encrypt(&keys.aes), uses(Code(CKR_KEY_HANDLE_INVALID))),
            (encrypt(&keys.session), uses(NO_OBJECT)),
            (encrypt(&KeyRef::Session { name, sealed: None }), uses(NO_OBJECT)),
        ];
        S::Stream { .. } => [(mac(&keys.aes), uses(Code(CKR_KEY_HANDLE_INVALID))), (mac(&keys.session), uses(NO_OBJECT))];
        S::Wrap { .. } => [
            (wrap(&keys.wrapping, &keys.aes), uses(Code(CKR_WRAPPING_KEY_HANDLE_INVALID))),
            (wrap(&keys.wrapping, &keys.session), uses(NO_OBJECT)),
        ];
        S::Reseal { .. } => [(S::Reseal { name, sealed }, uses(NO_OBJECT))];
        S::Create { keep: Session, .. } => create(Session, uses);
        S::Create { keep: Replicated, .. } => create(Replicated, changes);
        S::Create { keep: Protected, .. } => create(Protected, |_| OPERATORS_CHANGE);
        S::SetAttributes { key: KeyRef::Session { .. }, .. } => [(rename(keys.session.clone()), uses(NO_OBJECT))];
        S::SetAttributes { key: KeyRef::Object(_), .. } => [
            (rename(KeyRef::Object(spare)), changes(NO_OBJECT)),
            (rename(KeyRef::Object(keys.protected)), CHANGES_PROTECTED),
            (configure(keys.rings[0]), changes(NO_OBJECT)),
            (configure(keys.rings[1]), [NO_WRITE, PROHIBITED, NO_TOKEN, NO_OBJECT, NO_OBJECT, Forbidden, Yes]),
        ];
        S::Destroy { .. } => [
            (S::Destroy { change: change(), object: spare }, changes(NO_OBJECT)),
            (S::Destroy { change: change(), object: keys.protected }, CHANGES_PROTECTED),
        ];
        S::Manage(_) => within(management, S::Manage);
        S::Login { .. } => [(S::Login { role: Role::User, pin: secret(PIN), attempt: change().request }, uses(Yes))];
        S::Renew => [(S::Renew, [Yes, Yes, NO_TOKEN, Yes, Yes, Forbidden, NO_LOGIN])];
        // Nobody is logged in as the security officer, and the group does not allow C_InitToken yet.
        S::InitPin { .. } => [(
            S::InitPin { change: change(), pin: secret(PIN) },
            [NO_WRITE, NO_LOGIN, NO_TOKEN, NO_LOGIN, REJECTED, Forbidden, NO_LOGIN],
        )];
        S::InitToken { .. } => [(
            S::InitToken { change: change(), pin: secret(SO_PIN) },
            [NO_WRITE, REJECTED, NO_TOKEN, REJECTED, REJECTED, Forbidden, REJECTED],
        )];
        // The last one, because it ends the caller's login.
        S::SetPin { .. } => [(
            S::SetPin { change: change(), old: secret(PIN), new: secret(PIN) },
            [NO_WRITE, Yes, NO_TOKEN, Yes, REJECTED, Forbidden, Yes],
        )];
    }
}

/// Each with its result in another partition.
fn creations(keys: &Keys, keep: Persistence) -> Vec<(C, Expected)> {
    let Keys { wrapping: unwrapping, wrapped, ec: [_, base], kem: [public, private], point, .. } =
        keys.clone();
    let kind = [(CKA_CLASS, CKO_SECRET_KEY), (CKA_KEY_TYPE, CKK_AES), (CKA_VALUE_LEN, 32)];
    let key = || template(keep, &[], &kind);
    let copy = |of: &KeyRef| (C::Copy { of: of.clone(), template: template(keep, &[], &[]) }, NO_OBJECT);
    let ecdh = Mechanism {
        number: CKM_ECDH1_DERIVE,
        parameters: Parameters::Ecdh { kdf: CKD_NULL, shared: Vec::new(), public: point },
    };
    let (kem, key_wrap) = (|| Mechanism::plain(CKM_ML_KEM), Mechanism::plain(CKM_AES_KEY_WRAP));
    let no_key = Code(CKR_KEY_HANDLE_INVALID);
    let parts = vec![BatchPart::Create(template(keep, &[], &[(CKA_CLASS, CKO_DATA)])); 3];
    let condition = Condition { unused: [(A::LABEL, b"unused".into())].into(), ..Condition::default() };
    rows! { C:
        C::Batch(_) => [(C::Batch(Batch { parts, condition }), Yes)];
        C::Generate { .. } => [(aes(keep, &[]), Yes)];
        C::GeneratePair { .. } => [(ec_pair(keep), Yes)];
        C::Create { .. } => [(data_object(keep), Yes)];
        C::Copy { .. } => [copy(&keys.aes), copy(&keys.session)];
        C::Unwrap { .. } => [(
            C::Unwrap { mechanism: key_wrap, unwrapping, wrapped, template: template(keep, &[], &kind[..2]) },
            Code(CKR_UNWRAPPING_KEY_HANDLE_INVALID),
        )];
        C::Derive { .. } => [(C::Derive { mechanism: ecdh, base, template: key() }, no_key)];
        C::Encapsulate { .. } => [(C::Encapsulate { mechanism: kem(), public, template: key() }, no_key)];
        C::Decapsulate { .. } =>
            [(C::Decapsulate { mechanism: kem(), private, ciphertext: vec![1; 1088], template: key() }, no_key)];
    }
}
