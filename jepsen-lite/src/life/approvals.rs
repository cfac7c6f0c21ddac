//! Approval rules. Under one, the operator gets each command approved, and checks that none runs too early or twice.

use super::run::{Check, Checked, Life};
use super::site::block_on;
use super::state::{Change, Client, DEFAULT, State};
use super::view::{View, encrypt};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::{
    Approval, ApprovalId, ApprovalRequest, Certification, ClusterEpoch, Feature, Fingerprint, ObjectId,
    Revision,
};
use keyraft_engine::transport::pki;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::Requests;
use keyraft_protocol::{ApiError, Consistency, FailureKind, ListedValue, SecretBytes, typed};
use serde_json::Value;
use std::cell::{OnceCell, RefCell};
use std::collections::btree_map::{BTreeMap, Entry};

/// Every rule demands two of them. The first two approve, and the third is the one that gets suspended.
const NAMES: [&str; 3] = ["ann", "bob", "eve"];
const THIRD: usize = 2;
/// An invitation that no other step asks for.
const LATER: &str = "invite --life 61s";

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

/// What the operator knows about its requests.
#[derive(Default)]
pub struct Approvals {
    /// True if the last command had to wait.
    pub has_waited: bool,
    /// True once an approved request may have been left open, with which a later command can run at once.
    pub may_have_leftovers: bool,
    /// Whether [`LATER`] is approved. None if that is unknown.
    pub is_later_approved: Option<bool>,
    /// What a command has violated. Its caller only expects a result.
    pub violation: Option<String>,
}

fn new_key() -> Vec<u8> {
    pki::new_tls_key().expect("generates").to_vec()
}

impl Approvers {
    /// False until a step has tried to set a rule.
    pub fn exist(&self) -> bool {
        self.keys.get().is_some()
    }

    fn key(&self, approver: usize) -> &RefCell<Vec<u8>> {
        &self.keys.get_or_init(|| NAMES.map(|_| new_key().into()))[approver]
    }

    /// A restored group refuses the approvers' old keys, so they get new ones when they are first needed.
    async fn approve(&self, member: Requests<'_>, id: ApprovalId, approver: usize) -> Result<(), ApiError> {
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
    async fn replace_key(&self, member: Requests<'_>, approver: usize) -> Result<(), ApiError> {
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

    fn sign(&self, request: &ApprovalRequest, approver: usize) -> Approval {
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

impl State {
    pub fn is_guarded(&self, partition: &str) -> bool {
        self.rules.contains(&None) || self.rules.contains(&Some(partition.into()))
    }

    /// True if an operator must not make this change alone.
    pub fn demands_approval(&self, change: &Change) -> bool {
        let partition = match change {
            Change::GetValue(place) => &place.partition,
            _ if self.after(change).as_ref() == Some(self) => return false,
            Change::SetRule(..) | Change::SuspendApprover(false) => return !self.rules.is_empty(),
            Change::Delete { place, .. }
            | Change::Purge(place)
            | Change::Protect(place, false)
            | Change::Move { from: place, .. }
            | Change::Lock(place)
            | Change::Restrict(place)
            | Change::ProtectValue(place, false)
            | Change::MoveValue(place, _) => &place.partition,
            Change::WriteValue { place, .. } if self.contents.contains_key(place) => &place.partition,
            Change::DeletePartition(name) | Change::KeepDeleted(name, false) => name,
            Change::SetPin(name, _) if self.partitions.get(name).is_some_and(|it| it.pin.is_some()) => name,
            Change::SetRole(name, client, role)
                if self.partitions.get(name).is_some_and(|it| it.roles.get(client) < role.as_ref()) =>
            {
                name
            }
            Change::AddApplication => DEFAULT,
            Change::ResumeApplication => {
                let mut granted =
                    self.partitions.iter().filter(|(_, it)| it.roles.contains_key(&Client::Application));
                return granted.any(|(name, _)| self.is_guarded(name));
            }
            _ => return false,
        };
        self.is_guarded(partition)
    }
}

/// The request that a command waits for.
fn request_of(result: &Result<Value, CommandError>) -> Option<ApprovalId> {
    let error = result.as_ref().err().filter(|error| error.exit == Exit::NeedsApproval)?;
    error.message.split_once("approval show ")?.1.split_once('\'')?.0.parse().ok().map(ApprovalId)
}

impl Life<'_> {
    /// Sets or removes the rule of a partition, or with `group` that of the group.
    pub fn set_rule(&mut self, at: usize, scope: &str, is_set: bool) -> Checked {
        if !self.confirmed.contains_key(&at) {
            return Ok(());
        }
        self.add_approvers(at);
        let partition = (scope != "group").then(|| scope.to_string());
        let option = partition.as_ref().map(|name| format!("--partition {name}")).unwrap_or_default();
        let verb = if is_set { "set --required 2 --approvers ann,bob,eve" } else { "reset" };
        self.change(at, &format!("approval {verb} {option}"), &Change::SetRule(partition, is_set))
    }

    /// True if the group then lists the third one.
    fn add_approvers(&mut self, at: usize) -> bool {
        let socket = self.site.socket(at);
        let member = Requests::new(&socket, self.patience(3));
        for (approver, name) in NAMES.into_iter().enumerate() {
            let request =
                pki::signing_request(&self.values.approvers.key(approver).borrow()).expect("is valid");
            let add = typed::add_operator(name.parse().expect("is a name"), request, true);
            let _ = block_on(self.site, member.request(add));
        }
        let listed = block_on(self.site, member.request(typed::operators())).unwrap_or_default();
        listed.iter().any(|(name, _)| name.to_string() == NAMES[THIRD])
    }

    /// Suspends or resumes the third approver. While it is suspended, it must not be able to approve its own return.
    pub fn suspend_approver(&mut self, at: usize, suspends: bool) -> Checked {
        let is_supported = |view: &View| view.status.supports(Feature::SuspendedOperators);
        if !self.confirmed.get(&at).is_some_and(is_supported) || !self.add_approvers(at) {
            return Ok(());
        }
        let line = format!("operator {} {}", if suspends { "suspend" } else { "resume" }, NAMES[THIRD]);
        let is_guarded = |state: &State| state.is_approver_suspended && !state.rules.is_empty();
        if !suspends
            && self.is_ok
            && !self.approvals.may_have_leftovers
            && self.model.possible().iter().all(|one| is_guarded(&one.state))
            && let Some(id) = request_of(&self.command_once(at, &line))
        {
            let socket = self.site.socket(at);
            let member = Requests::new(&socket, self.patience(3));
            if let Ok(row) = block_on(self.site, member.approval(id)) {
                let approval = self.values.approvers.sign(&row.status.request, THIRD);
                if block_on(self.site, member.request(typed::approve(id, approval))).is_ok() {
                    return Check::Effects.fails("a suspended operator has approved a request");
                }
                self.count("approvals of a suspended operator refused");
            }
        }
        self.change(at, &line, &Change::SuspendApprover(suspends))
    }

    fn approve(&mut self, at: usize, id: ApprovalId, approver: usize) -> bool {
        let socket = self.site.socket(at);
        let member = Requests::new(&socket, self.patience(3));
        let result = block_on(self.site, self.values.approvers.approve(member, id, approver));
        self.note(format_args!("m{at}: {} approves request {id}: {result:?}", NAMES[approver]));
        self.approvals.may_have_leftovers |= result.is_err();
        result.is_ok()
    }

    /// Runs a command of `keyraft`, and again after each approval that it waits for. `@NAME` is a file of the operator.
    pub fn command(&mut self, at: usize, line: &str) -> Result<Value, CommandError> {
        let first = self.command_once(at, line);
        let is_partial =
            first.as_ref().is_err_and(|error| error.exit == Exit::NeedsApproval && line.starts_with("apply"));
        self.approve_and_repeat(at, line, first).map_err(|mut error| {
            // The last run does not know what the earlier ones have changed.
            error.message.extend(is_partial.then_some(" (only in part)"));
            error
        })
    }

    fn approve_and_repeat(
        &mut self,
        at: usize,
        line: &str,
        mut result: Result<Value, CommandError>,
    ) -> Result<Value, CommandError> {
        let mut approved = None;
        self.approvals.has_waited = request_of(&result).is_some();
        while let Some(id) = request_of(&result).filter(|id| approved != Some(*id)) {
            if !self.approve(at, id, 0) {
                return result;
            }
            result = self.command_once(at, line);
            if result.is_ok()
                && self.is_ok
                && self.model.undecided() == 0
                && !self.approvals.may_have_leftovers
            {
                self.approvals.violation = Some(format!("'{line}' has run with one of two approvals"));
            }
            if request_of(&result) != Some(id) || !self.approve(at, id, 1) {
                return result;
            }
            (result, approved) = (self.command_once(at, line), Some(id));
            if result.is_ok() {
                self.count("commands that were approved");
            } else if let Err(error) = self.command_once(at, &format!("approval cancel {id}")) {
                self.approvals.may_have_leftovers |= error.exit != Exit::NotFound;
            }
        }
        result
    }

    /// Approves what a peer has asked for.
    pub fn approve_all(&mut self, at: usize) {
        let list = self.command_once(at, "approval list").unwrap_or_default();
        let of_peer = |row: &&Value| {
            ["remove the member", "valid for 5m"].iter().any(|text| row["steps"].to_string().contains(text))
        };
        for row in list["requests"].as_array().into_iter().flatten().filter(of_peer) {
            let id = ApprovalId(row["request"].as_u64().unwrap_or_default());
            let _ = self.approve(at, id, 0) && self.approve(at, id, 1);
        }
    }

    /// Runs a command whose approval stays open across other steps. It must run exactly once for each approval.
    pub fn run_later(&mut self, at: usize, approves: bool) -> Checked {
        let is_certain = self.is_ok && self.model.possible().iter().all(|one| !one.state.rules.is_empty());
        let expected = self.approvals.is_later_approved.take().filter(|_| is_certain);
        let result = self.command_once(at, LATER);
        let is_approved = match (request_of(&result), result.is_ok(), expected) {
            (_, true, Some(false)) => {
                return Check::Effects.fails("an invitation was created without approval");
            }
            (Some(_), _, Some(true)) => return Check::Effects.fails("the approval of an invitation is lost"),
            (Some(id), ..) if approves => {
                (self.approve(at, id, 0) && self.approve(at, id, 1)).then_some(true)
            }
            // The next request must not count the approvals of a cancelled one.
            (Some(id), ..) => {
                let _ = self.approve(at, id, 0) && self.approve(at, id, 1);
                self.command_once(at, &format!("approval cancel {id}")).is_ok().then_some(false)
            }
            (None, false, _) => None,
            _ => Some(false),
        };
        if expected == Some(true) {
            self.count("approvals that were used later");
        }
        self.approvals.is_later_approved = is_approved.filter(|_| is_certain);
        Ok(())
    }
}
