//! The people who approve requests. Under a rule, even the check of a key or a value needs them.

use crate::observations::encrypt;
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::{
    Approval, ApprovalId, ApprovalRequest, Certification, ClusterEpoch, Fingerprint, ObjectId, Revision,
};
use keyraft_engine::transport::pki;
use keyraft_node::member_client::Requests;
use keyraft_protocol::{ApiError, Consistency, FailureKind, ListedValue, SecretBytes, typed};
use std::cell::{OnceCell, RefCell};
use std::collections::btree_map::{BTreeMap, Entry};

/// Every rule demands two of them. The first two approve, and the third is the one that gets suspended.
pub const NAMES: [&str; 3] = ["ann", "bob", "eve"];

pub const THIRD: usize = 2;

/// The approvers.
#[derive(Default)]
pub struct Approvers {
    /// PKCS#8. They are created when they are needed, so that a life without rules draws no random numbers for them.
    keys: OnceCell<[RefCell<Vec<u8>>; 3]>,
    /// What each key has made of the block, so that not every check needs approvals.
    ciphertexts: futures::lock::Mutex<BTreeMap<Fingerprint, Vec<u8>>>,
    /// The same for what each value contains. After a rollback a revision is used again, so each put ends this.
    pub contents: futures::lock::Mutex<BTreeMap<(ObjectId, Revision), Option<SecretBytes>>>,
}

fn new_key() -> Vec<u8> {
    pki::new_tls_key().expect("generates").to_vec()
}

impl Approvers {
    /// False until a step has tried to set a rule.
    pub fn exist(&self) -> bool {
        self.keys.get().is_some()
    }

    pub fn key(&self, approver: usize) -> &RefCell<Vec<u8>> {
        &self.keys.get_or_init(|| NAMES.map(|_| new_key().into()))[approver]
    }

    /// A restored group refuses the approvers' old keys, so they get new ones when they are first needed.
    pub async fn approve(
        &self,
        member: Requests<'_>,
        id: ApprovalId,
        approver: usize,
    ) -> Result<(), ApiError> {
        let request = member.approval(id).await?.status.request;
        match member.request(typed::approve(id, self.sign(&request, approver))).await {
            Err(refusal) if refusal.kind == FailureKind::Refused && request.epoch > ClusterEpoch(1) => {
                self.replace_key(member, approver).await?;
                member.request(typed::approve(id, self.sign(&request, approver))).await.map(drop)
            }
            result => result.map(drop),
        }
    }

    /// The recovery key alone has to be enough for this.
    pub async fn replace_key(&self, member: Requests<'_>, approver: usize) -> Result<(), ApiError> {
        let (key, name) = (new_key(), NAMES[approver].parse().expect("is a name"));
        let (objects, csr) = (member.objects()?, pki::signing_request(&key).expect("is valid"));
        self.key(approver).replace(key);
        let replace = async || objects.certify(&name, &csr, &Certification::ReplaceOperator).await.map(drop);
        let id = match replace().await {
            Err(ApiError { approval: Some(id), .. }) => id,
            result => return result,
        };
        let signed = member.approval(id).await?.status.request.signed_bytes().expect("encodes");
        for key in super::recovery_keys::all() {
            let approval =
                Approval { public_key: key.public().to_vec(), signature: key.sign(&signed).expect("signs") };
            if member.request(typed::approve(id, approval)).await.is_ok() {
                break;
            }
        }
        // The caller must not take this request for its own.
        replace().await.map_err(|failure| ApiError { approval: None, ..failure })
    }

    pub fn sign(&self, request: &ApprovalRequest, approver: usize) -> Approval {
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &self.key(approver).borrow());
        let key = key.expect("is valid");
        let signature = key.sign(&SystemRandom::new(), &request.signed_bytes().expect("encodes"));
        let public_key = key.public_key().as_der().expect("encodes").as_ref().to_vec();
        Approval { public_key, signature: signature.expect("signs").as_ref().to_vec() }
    }

    /// [`encrypt`] under a rule. A key is used once, and from then on recognized by the fingerprint from its token.
    pub async fn encrypt(
        &self,
        objects: &ObjectClient<Requests<'_>>,
        key: ObjectId,
    ) -> Result<Vec<u8>, ApiError> {
        let fingerprint = objects.fingerprints(&[key]).await?[0]
            .value()
            .map_err(|why| ApiError::new(FailureKind::Refused, why))?;
        let mut known = self.ciphertexts.lock().await;
        if let Entry::Vacant(new) = known.entry(fingerprint) {
            new.insert(self.approved(objects, async || encrypt(objects, key).await).await?);
        }
        Ok(known[&fingerprint].clone())
    }

    /// Adds its content to a value that was listed under a rule.
    pub async fn complete(
        &self,
        objects: &ObjectClient<Requests<'_>>,
        value: &mut ListedValue,
    ) -> Result<(), ApiError> {
        let (mut known, listed) = (self.contents.lock().await, (value.object, value.revision));
        if let Entry::Vacant(new) = known.entry(listed) {
            let get = async || Ok(objects.get_value(&value.name, Consistency::Linearizable).await?);
            let got = self.approved(objects, get).await?.filter(|got| (got.object, got.revision) == listed);
            let got = got
                .ok_or_else(|| ApiError::new(FailureKind::Busy, "the value has changed since its listing"))?;
            new.insert(Some(got.data));
        }
        value.data.clone_from(&known[&listed]);
        Ok(())
    }

    async fn approved<T>(
        &self,
        objects: &ObjectClient<Requests<'_>>,
        call: impl AsyncFn() -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        loop {
            match call().await {
                Err(ApiError { approval: Some(id), .. }) => {
                    self.approve(*objects.requests(), id, 0).await?;
                    self.approve(*objects.requests(), id, 1).await?;
                }
                result => return result,
            }
        }
    }
}
