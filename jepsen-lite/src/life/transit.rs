//! A service that uses key rings at the HTTP port: one ring encrypts, and one signs and publishes its JWKS. What a ring has
//! made, also before its import, is accepted by every member exactly while its version exists and is not below the minimum.
//!
//! The rings have a partition of their own, of which the model knows nothing else. A step changes them only while the group is
//! OK, because most of their changes take several entries of the log. All other steps then happen to them.

use super::operator::{Check, Checked, Life};
use super::site::{HttpPort, at_http_port};
use super::state::{Change, SERVICE, ServiceRing, State};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use futures::future::join_all;
use keyraft_client::objects::rings::Versioned;
use keyraft_core::domain::Feature;
use keyraft_node::exit::{CommandError, Exit};
use serde_json::{Value, json};
use std::time::Duration;

/// What is encrypted and signed.
const INPUT: &[u8] = b"a row";
/// How many of the last results are tried again.
const TRIED_RESULTS: usize = 24;
/// More than the time between two looks of the primary at the schedules.
const SCHEDULE_DELAY: Duration = Duration::from_secs(12);
/// Stands for the step of a version that was imported. It is dated 1970, so any schedule rotates it at once.
const IMPORTED: u32 = 0;

/// A ciphertext, a signature or an HMAC of [`INPUT`].
#[derive(Clone, Debug)]
pub struct Made {
    ring: String,
    /// The step that has added its version. A restore can give the version's number to another key.
    step: u32,
    /// What requests and answers call it.
    field: &'static str,
    value: Versioned,
}

/// A version that was retired, or deleted with its ring.
#[derive(Clone, Debug)]
pub struct RemovedVersion {
    label: String,
    ring: String,
    /// See [`ServiceRing::began`].
    began: u32,
    number: u32,
    /// The step that has added it.
    step: u32,
}

/// A path, and a body that is null for a read.
type Request = (String, Value);

fn signs(ring: &str) -> bool {
    ring.starts_with("ed25519")
}

/// With the input under both of its names.
fn transit(route: &str, ring: &str, mut body: Value) -> Request {
    (body["input"], body["plaintext"]) = (BASE64.encode(INPUT).into(), BASE64.encode(INPUT).into());
    (format!("/v1/{SERVICE}/transit/{route}/{ring}"), body)
}

impl Made {
    fn is_valid_in(&self, state: &State) -> bool {
        let number = self.value.number;
        let ring = state.rings.get(&self.ring);
        ring.is_some_and(|ring| number >= ring.minimum && ring.versions.get(&number) == Some(&self.step))
    }

    fn body(&self) -> Value {
        json!({ self.field: self.value.to_string() })
    }

    /// Those whose answers have to accept it.
    fn requests(&self) -> Vec<Request> {
        let route = if self.field == "ciphertext" { "decrypt" } else { "verify" };
        let jwks =
            (self.field == "signature").then(|| (format!("/jwks/{SERVICE}/{}", self.ring), Value::Null));
        [transit(route, &self.ring, self.body())].into_iter().chain(jwks).collect()
    }

    fn is_accepted_by(&self, answer: &Value) -> bool {
        let verifies = |jwk: &Value| {
            let key = BASE64URL_NOPAD.decode(jwk["x"].as_str().unwrap_or_default().as_bytes());
            jwk["kid"] == format!("{}:v{}", self.ring, self.value.number)
                && key.is_ok_and(|key| {
                    UnparsedPublicKey::new(&ED25519, key).verify(INPUT, &self.value.bytes).is_ok()
                })
        };
        answer["data"]["plaintext"] == BASE64.encode(INPUT)
            || answer["data"]["valid"] == true
            || answer["keys"].as_array().is_some_and(|all| all.iter().any(verifies))
    }
}

/// OpenBao's backup of a key with two versions, and what the first one has made there.
fn backup(ring: &str, serial: u32) -> (String, [Made; 2]) {
    let secret = |part: u8| [0x5a, part, serial as u8, (serial >> 8) as u8].repeat(8);
    let pair = |number: u8| Ed25519KeyPair::from_seed_unchecked(&secret(number)).expect("is a seed");
    let [first, second] = [1, 2].map(|number: u8| {
        let mut key = secret(number);
        if signs(ring) {
            key.extend_from_slice(pair(number).public_key().as_ref());
        }
        json!({"key": BASE64.encode(&key), "hmac_key": BASE64.encode(&secret(!number)), "creation_time": 1})
    });
    let policy = json!({
        "type": if signs(ring) { 2 } else { 0 }, "keys": {"1": first, "2": second}, "latest_version": 2,
        "min_decryption_version": 1, "min_encryption_version": 0, "deletion_allowed": false,
        "derived": false, "convergent_encryption": false,
    });
    let archive = json!({"keys": [{"creation_time": 0}, first, second]});
    // A backup is recognized by its first field.
    let text =
        format!(r#"{{"policy":{{"name":"{ring}",{},"archived_keys":{archive}}}"#, &policy.to_string()[1..]);
    let made = |field, bytes| Made {
        ring: ring.into(),
        step: IMPORTED,
        field,
        value: Versioned { number: 1, bytes },
    };
    let protected = if signs(ring) {
        made("signature", pair(1).sign(INPUT).as_ref().to_vec())
    } else {
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &secret(1)).expect("has the length"));
        let (nonce, mut data) = ([7; 12], INPUT.to_vec());
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut data)
            .expect("is short");
        made("ciphertext", [&nonce[..], &data[..]].concat())
    };
    let mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret(!1)), INPUT);
    (BASE64.encode(text.as_bytes()), [protected, made("hmac", mac.as_ref().to_vec())])
}

impl Life<'_> {
    /// The status and the body of each answer. The status is 0 if the member has not answered.
    fn send_http(&mut self, at: usize, requests: &[Request]) -> Vec<(u16, Value)> {
        let owned = requests.to_vec();
        let send = move |port: HttpPort| {
            join_all(Vec::from_iter(owned.iter().map(|(path, body)| port.request(SERVICE, path, body))))
        };
        at_http_port(self.site, at, send).unwrap_or_else(|| vec![(0, Value::Null); requests.len()])
    }

    /// Changes the ring of this kind, or adds one if there is none, and uses it. `serial` names a new ring or version.
    pub fn transit_step(&mut self, at: usize, kind: &str, verb: &str, serial: u32) -> Checked {
        let Some(view) = self.confirmed.get(&at) else { return self.check_transit_at(at) };
        let has_features = [Feature::AccessTokens, Feature::RingSettings].map(|it| view.status.supports(it));
        let is_calm = has_features == [true; 2] && self.is_ok && !self.is_interrupted;
        let Some(state) = self.certain_state().filter(|_| is_calm) else { return Ok(()) };
        // `apply --prune` removes the client, or only its grant if it owns a version.
        if !view.has_service {
            self.attempt(at, &format!("partition create {SERVICE}"))?;
            self.attempt(at, &format!("client add {SERVICE} --http --partition {SERVICE} --role officer"))?;
            self.attempt(at, &format!("client grant {SERVICE} --partition {SERVICE} --role officer"))?;
        }
        let (name, ring) = match state.rings.into_iter().find(|(name, _)| name.starts_with(kind)) {
            Some(existing) => existing,
            None if verb == "use" => return Ok(()),
            None => {
                let name = format!("{kind}-{serial}");
                let ring = self.add_ring(at, &name, verb, serial)?;
                (name, ring)
            }
        };
        let ring = match verb {
            "replace" if ring.began != serial => {
                self.change_ring(at, &name, ring, "delete", serial)?;
                self.add_ring(at, &name, verb, serial)?
            }
            "restore" => self.restore_service_version(at, &name, ring)?,
            _ => ring,
        };
        let Some(after) = self.change_ring(at, &name, ring.clone(), verb, serial)? else { return Ok(()) };
        self.use_service_ring(at, &name, &after, after.newest() > ring.newest())
    }

    fn add_ring(&mut self, at: usize, name: &str, verb: &str, serial: u32) -> Checked<ServiceRing> {
        let (add, versions) = match verb {
            "import" | "schedule" => {
                let (file, (text, made)) = (self.new_file(), backup(name, serial));
                self.write(&file, text.as_bytes());
                self.made.extend(made);
                self.count("transit backups imported");
                (Some(format!("key import {file}")), vec![(1, IMPORTED), (2, IMPORTED)])
            }
            // Only the service can use a name again while the versions of an earlier ring are kept.
            "replace" => (None, vec![(1, serial)]),
            _ => {
                let algorithm = if signs(name) { "ed25519" } else { "aes:256" };
                (
                    Some(format!("key-ring create {name} --type {algorithm} --hmac-keys true")),
                    vec![(1, serial)],
                )
            }
        };
        let set = format!("key-ring set {name} --deletion-allowed true --publish-jwks {}", signs(name));
        let ring = ServiceRing { began: serial, versions: versions.into_iter().collect(), minimum: 1 };
        self.change_by(at, &Change::SetRing(name.into(), Some(ring.clone())), true, |life| {
            let key_type = if signs(name) { "ed25519" } else { "aes256-gcm96" };
            match add {
                Some(line) => life.ring_command(at, &line)?,
                None => life.post_to_keys(at, name, json!({ "type": key_type }))?,
            }
            life.ring_command(at, &set)
        })?;
        Ok(ring)
    }

    fn ring_command(&mut self, at: usize, line: &str) -> Result<(), CommandError> {
        self.command(at, &format!("{line} --partition {SERVICE}")).map(drop)
    }

    fn post_to_keys(&mut self, at: usize, path: &str, body: Value) -> Result<(), CommandError> {
        match &self.send_http(at, &[(format!("/v1/{SERVICE}/transit/keys/{path}"), body)])[..] {
            [(200, _)] => Ok(()),
            answers => Err(CommandError::new(Exit::Refused, format!("{answers:?}"), "")),
        }
    }

    /// The labels that `key list` prints with these options.
    fn service_labels(&mut self, at: usize, options: &str) -> Checked<Vec<String>> {
        let listed = self.command(at, &format!("key list --partition {SERVICE}{options}"));
        let listed = listed
            .or_else(|error| Check::Effects.fails(format!("the group is OK, but a list fails: {error}")))?;
        let rows = listed["objects"].as_array().into_iter().flatten();
        Ok(rows.filter_map(|row| row["label"].as_str().map(String::from)).collect())
    }

    /// Precedes a deletion. Only the versions that are then kept count as removed.
    fn note_removal(&mut self, at: usize, name: &str, ring: &ServiceRing) -> Checked {
        let labels = self.service_labels(at, "")?;
        for (&number, &step) in &ring.versions {
            let start = format!("key-ring/{name}/v{number}-");
            let label =
                labels.iter().find(|label| label.starts_with(&start) && !label.ends_with("/hmac")).cloned();
            let removed =
                |label| RemovedVersion { label, ring: name.into(), began: ring.began, number, step };
            self.removed_versions.extend(label.map(removed));
        }
        Ok(())
    }

    /// The ring refuses a version of another ring with its name, and takes one that was retired from it. Returns the ring.
    fn restore_service_version(
        &mut self,
        at: usize,
        name: &str,
        mut ring: ServiceRing,
    ) -> Checked<ServiceRing> {
        let labels = self.service_labels(at, " --deleted")?;
        let is_kept = |label: &String| labels.contains(label) && labels.contains(&format!("{label}/hmac"));
        let kept = self.removed_versions.iter().filter(|it| it.ring == name && is_kept(&it.label));
        let (own, foreign): (Vec<_>, Vec<_>) = kept.cloned().partition(|it| it.began == ring.began);
        if let Some(RemovedVersion { label, .. }) = foreign.last() {
            match self.ring_command(at, &format!("key restore {label}")) {
                Err(error) if error.message.contains("another key ring") => {
                    self.count("versions of another ring refused");
                }
                result => {
                    return Check::Effects
                        .fails(format!("the restore of {label} into {ring:?} gives {result:?}"));
                }
            }
        }
        let is_missing = |number: u32| number < ring.newest() && !ring.versions.contains_key(&number);
        if let Some(RemovedVersion { label, number, step, .. }) =
            own.into_iter().rfind(|it| is_missing(it.number))
        {
            ring.versions.insert(number, step);
            let line = format!("key restore {label} {label}/hmac");
            self.change_by(at, &Change::SetRing(name.into(), Some(ring.clone())), true, |life| {
                life.ring_command(at, &line)
            })?;
            self.count("versions of a service restored");
        }
        Ok(ring)
    }

    /// Returns what is left of the ring.
    fn change_ring(
        &mut self,
        at: usize,
        name: &str,
        mut ring: ServiceRing,
        verb: &str,
        serial: u32,
    ) -> Checked<Option<ServiceRing>> {
        if matches!(verb, "retire" | "delete") {
            self.note_removal(at, name, &ring)?;
        }
        let newest = ring.newest();
        let is_due = verb == "schedule" && ring.versions[&newest] == IMPORTED;
        ring.versions.extend((is_due || verb == "rotate").then_some((newest + 1, serial)));
        let limit = |minimum: u32| format!("key-ring set {name} --min-decryption-version {minimum}");
        let lines = match verb {
            "schedule" => vec![format!("key-ring set {name} --rotate-every 30d")],
            "limit" => {
                ring.minimum = if ring.minimum < newest { newest } else { 1 };
                vec![limit(ring.minimum)]
            }
            "retire" => {
                ring = ServiceRing { versions: ring.versions.split_off(&newest), minimum: newest, ..ring };
                vec![limit(newest), format!("key-ring retire {name} --below {newest}")]
            }
            "delete" => vec![format!("key-ring delete {name}")],
            _ => Vec::new(),
        };
        let after = (verb != "delete").then_some(ring);
        self.change_by(at, &Change::SetRing(name.into(), after.clone()), true, |life| {
            if verb == "rotate" {
                life.post_to_keys(at, &format!("{name}/rotate"), json!({}))?;
            }
            lines.iter().try_for_each(|line| life.ring_command(at, line))
        })?;
        if is_due {
            self.count("rotations on schedule");
            self.pause(SCHEDULE_DELAY)?;
        }
        Ok(after)
    }

    /// The newest version makes everything. Only a signer has to name it, because verifiers may lack a new one.
    fn use_service_ring(&mut self, at: usize, name: &str, ring: &ServiceRing, has_rotated: bool) -> Checked {
        let newest = ring.newest();
        let mut uses = Vec::new();
        if signs(name) {
            let named = json!({"key_version": newest});
            uses.extend([("sign", "signature", named.clone(), true), ("hmac", "hmac", named, true)]);
            uses.extend(has_rotated.then(|| ("sign", "signature", json!({}), false)));
        } else {
            uses.extend([("encrypt", "ciphertext", json!({}), true), ("hmac", "hmac", json!({}), true)]);
            let is_valid = |made: &&Made| self.model.state().is_some_and(|state| made.is_valid_in(state));
            let oldest =
                self.made.iter().filter(is_valid).find(|it| it.ring == name && it.field == "ciphertext");
            uses.extend(oldest.map(|made| ("rewrap", "ciphertext", made.body(), true)));
        }
        // Another member than the one that has made the change must know of it at once.
        let at = self.confirmed.keys().copied().rfind(|other| *other != at).unwrap_or(at);
        let requests =
            Vec::from_iter(uses.iter().map(|(route, _, body, _)| transit(route, name, body.clone())));
        for ((route, field, _, is_newest), (status, answer)) in
            uses.into_iter().zip(self.send_http(at, &requests))
        {
            let value = Versioned::parse(answer["data"][field].as_str().unwrap_or_default().as_bytes()).ok();
            let made = value.filter(|value| (value.number == newest) == is_newest).and_then(|value| {
                Some(Made { ring: name.into(), step: *ring.versions.get(&value.number)?, field, value })
            });
            let Some(made) = made else {
                return Check::Effects
                    .fails(format!("at m{at}, {route} with {name}, {ring:?}, gives {status} {answer}"));
            };
            self.count(&format!("transit/{route}"));
            self.made.push(made);
        }
        self.made.drain(..self.made.len().saturating_sub(TRIED_RESULTS));
        Ok(())
    }

    /// A member without a quorum keeps requests waiting, so only a step asks one.
    pub fn check_transit(&mut self) -> Checked {
        Vec::from_iter(self.confirmed.keys().copied())
            .into_iter()
            .try_for_each(|at| self.check_transit_at(at))
    }

    fn check_transit_at(&mut self, at: usize) -> Checked {
        let states = self.states_at(at);
        if self.made.is_empty() || states.is_empty() {
            return Ok(());
        }
        let has_service = self.confirmed.get(&at).map(|view| view.has_service);
        let (mut tried, mut requests) = (Vec::new(), Vec::new());
        for made in &self.made {
            // The JWKS needs no client.
            for request in
                made.requests().into_iter().filter(|(_, body)| body.is_null() || has_service != Some(false))
            {
                tried.push(made.clone());
                requests.push(request);
            }
        }
        let answers = self.send_http(at, &requests);
        for ((made, (path, body)), (status, answer)) in tried.iter().zip(&requests).zip(answers) {
            let is_accepted = made.is_accepted_by(&answer);
            // A member with a damaged token may refuse anything.
            let is_decided = is_accepted || matches!(status, 200 | 400 | 404) && !self.is_damaged;
            if !(is_decided || self.is_ok && has_service.is_some()) {
                continue;
            }
            if !is_decided || states.iter().all(|state| made.is_valid_in(state) != is_accepted) {
                let rings = &states[0].rings;
                return Check::Effects.fails(format!(
                    "m{at} answers {path} for {made:?} with {status} {answer}, and has {rings:?}"
                ));
            }
            let (by, how) = (
                if body.is_null() { "a JWKS" } else { "transit" },
                if is_accepted { "accepted" } else { "refused" },
            );
            let when = if has_service.is_none() { " without a quorum" } else { "" };
            self.count(&format!("{}s {how} by {by}{when}", made.field));
        }
        Ok(())
    }
}
