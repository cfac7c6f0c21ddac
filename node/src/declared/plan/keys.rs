//! Keys and key rings. They are created and protected, their uses are recorded, and rings get their settings. They are
//! never changed in any other way.

use super::{Planned, Planner, Request, Verb};
use crate::command::key::creation::plan::{USAGES, attributes};
use crate::command::key::creation::traits::{KeyTraits, Usage, parse_id};
use crate::command::key::existence::{Presence, Wanted, presence};
use crate::command::key::lookup::public_key_of;
use crate::command::key_ring::{RingPlace, USUAL_TYPE, parse_rotation};
use crate::command::prelude::*;
use crate::declared::file::{Fault, KeyPath, KeyTable, PartitionTable, RingTable};
use crate::declared::present::{Contents, ring_of};
use crate::output::describe_object;
use keyraft_client::objects::NewObject;
use keyraft_client::objects::rings::{Listing, RingChange, RingName, RingSpec};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ClientId, FipsMixed, KeyAlgorithm, LabelDigest, LogIndex,
    NoFingerprint, PartialKeys, PartitionChange, RING_ID_PREFIX, RequestId, Unlocked, UnsupportedReason,
    WeakKeys, can_have_usage, listed,
};
use keyraft_core::names::check_visible;
use std::collections::BTreeSet;

/// A partition after the steps so far.
#[derive(derive_new::new)]
pub(super) struct Target<'a> {
    name: &'a Name,
    contents: &'a Contents,
    refuses_unlocked: bool,
    /// The objects that its quota still permits.
    room: u64,
    #[new(default)]
    new_ids: BTreeSet<Vec<u8>>,
}

impl Planner<'_> {
    pub(super) fn put_keys(
        &mut self,
        at: &KeyPath,
        table: &PartitionTable,
        mut target: Target<'_>,
    ) -> Planned {
        for (label, key) in &table.keys {
            let at = at.join("keys").join(label);
            let existing =
                target.contents.with(A::LABEL, label.as_bytes()).iter().find(|row| row.class.is_resident());
            let gets_protected = key.protected == Some(true)
                && existing.is_none_or(|row| !target.contents.protected.contains(&row.object));
            let is_on = gets_protected || existing.is_some_and(|row| target.contents.is_recorded(row));
            self.attempt(|planner| {
                planner.put_key(&at, label, key, &mut target)?;
                planner.record_uses((target.name, Some(label)), key.audit_uses, is_on);
                Ok(())
            })?;
        }
        for (name, ring) in &table.key_rings {
            self.attempt(|planner| {
                planner.put_ring(&at.join("key_rings").join(name), name, ring, &mut target)
            })?;
        }
        Ok(())
    }

    fn put_ring(
        &mut self,
        at: &KeyPath,
        name: &RingName,
        table: &RingTable,
        target: &mut Target<'_>,
    ) -> Planned {
        let (id, ring) = (name.id(), RingPlace { name: name.clone(), partition: target.name.clone() });
        let rows = target.contents.with(A::ID, id.as_bytes());
        let (listing, shown) = (Listing::of(name.clone(), rows.to_vec()), format!("{}/{name}", target.name));
        let algorithm = at.parse("type", &table.r#type, str::parse::<KeyAlgorithm>)?;
        let change = ring_change(at, table)?.beyond(listing.settings);
        let Ok(newest) = listing.newest() else {
            let algorithm = algorithm.unwrap_or(USUAL_TYPE);
            check_generation(at, table.generate)?;
            let settings = change.apply(listing.settings, algorithm, 1).map_err(|why| at.refused(why, ""))?;
            self.check_support(at, algorithm)?;
            let objects = 1 + u64::from(algorithm.is_pair()) + u64::from(settings.gives_hmac_key(algorithm));
            target.admit(at, (A::ID, id.as_bytes()), objects)?;
            self.check_succession(at, (target.name, &id), table.replaces)?;
            let protect = table.protected == Some(true);
            let details = [
                (algorithm != USUAL_TYPE).then(|| algorithm.to_string()),
                (!change.is_empty()).then(|| change.to_string()),
                protect.then(|| "protected".into()),
            ];
            let request = Request::CreateRing {
                ring,
                spec: RingSpec { settings, ..RingSpec::new(algorithm) },
                protect,
            };
            self.add(Verb::Create.of("key-ring", shown, listed(details.into_iter().flatten())), request);
            return Ok(());
        };
        if algorithm.is_some_and(|algorithm| algorithm != newest.algorithm) {
            let why = format!("the key ring has the type {}, and is never replaced", newest.algorithm);
            return Err(at.join("type").refused(why, "use that type, or another name for a new ring"));
        }
        let old = listing.settings;
        let new =
            change.apply(old, newest.algorithm, newest.name.number).map_err(|why| at.refused(why, ""))?;
        // Somebody may have raised it because a version has leaked.
        if [A::DECRYPT, A::ENCRYPT].into_iter().any(|usage| new.minimum_for(usage) < old.minimum_for(usage)) {
            let help =
                "write the minimum of 'keyraft key-ring show' into the file, or run 'keyraft key-ring set'";
            return Err(at.refused("a file never lowers a key ring's minimum", help));
        }
        if !change.is_empty() {
            self.add(Verb::Change.of("key-ring", &shown, change.to_string()), Request::SetRing(ring, change));
        }
        let parts = rows.iter().filter(|row| ring_of(row).is_some()).collect();
        self.protect(at, ("key-ring", shown), target, table.protected, parts)
    }

    /// `is_on` is the setting of the key, or else of the partition, after the steps so far.
    pub(super) fn record_uses(
        &mut self,
        (partition, label): (&Name, Option<&String>),
        wanted: Option<bool>,
        is_on: bool,
    ) {
        let Some(wanted) = wanted.filter(|wanted| *wanted != is_on) else { return };
        let (kind, name) = label
            .map_or(("partition", partition.to_string()), |label| ("key", format!("{partition}/{label}")));
        let request =
            Request::RecordUses { partition: partition.clone(), label: label.cloned(), is_on: wanted };
        self.add(Verb::Change.of(kind, name, format!("audit_uses {wanted}")), request);
    }

    fn put_key(&mut self, at: &KeyPath, label: &str, table: &KeyTable, target: &mut Target<'_>) -> Planned {
        let (algorithm, traits) = parse(at, label, table)?;
        let fingerprint = at.parse("fingerprint", &table.fingerprint, parse_fingerprint)?;
        let (rows, shown) =
            (target.contents.with(A::LABEL, label.as_bytes()), format!("{}/{label}", target.name));
        let wanted = Wanted {
            class: algorithm.resident_class(),
            algorithm: Some(algorithm),
            label: Some(label.as_bytes()),
            id: traits.id.as_ref().map(|id| &id.0[..]),
            public_key: None,
        };
        let Presence { candidates, mut rivals, .. } = presence(wanted, rows);
        rivals.retain(|row| row.class.is_resident());
        match rivals[..] {
            [] => {
                if fingerprint.is_some() {
                    let help = "restore or import it, or move it back. For a new key, remove the fingerprint";
                    return Err(at.refused(
                        "the partition lacks this key, which the file names by its fingerprint",
                        help,
                    ));
                }
                check_generation(at, table.generate)?;
                check_visible("the label", label).map_err(|why| at.refused(why, ""))?;
                self.check_support(&at.join("type"), algorithm)?;
                target.check_new_key(at, algorithm, &traits)?;
                target.admit(at, (A::LABEL, label.as_bytes()), 1 + u64::from(algorithm.is_pair()))?;
                self.check_succession(at, (target.name, label), table.replaces)?;
                let detail = format!("{algorithm}{}", if traits.protect { ", protected" } else { "" });
                let request = Request::CreateKey { partition: target.name.clone(), algorithm, traits };
                self.add(Verb::Create.of("key", shown, detail), request);
                Ok(())
            }
            [key] => {
                let present = target.fingerprint_of(at, key.object)?;
                let field = match candidates[..] {
                    [] => Some(if key.algorithm == Some(algorithm) { "id" } else { "type" }),
                    _ => difference(key, table, algorithm, &traits),
                };
                let is_other = fingerprint.is_some() && fingerprint != present;
                if let Some(field) = field.or(is_other.then_some("fingerprint")) {
                    let why =
                        format!("{} differs in this, and a key is never replaced", describe_object(key));
                    let help =
                        "describe the key as 'keyraft export' does, or use another label for a new key";
                    return Err(at.join(field).refused(why, help));
                }
                let public = public_key_of(key);
                let is_own = |row: &&ObjectRow| {
                    row.object == key.object || public.is_some() && public_key_of(row) == public
                };
                self.protect(
                    at,
                    ("key", shown),
                    target,
                    table.protected,
                    rows.iter().filter(is_own).collect(),
                )
            }
            _ => {
                Err(at
                    .refused("several keys have this label", "give each key its own: see 'keyraft key list'"))
            }
        }
    }

    /// Refuses a new key in the place of one that has left, unless the file names that one. It cannot name the
    /// successor too, so the same file never generates a second one.
    fn check_succession(
        &self,
        at: &KeyPath,
        (partition, label): (&Name, &str),
        replaces: Option<u64>,
    ) -> Planned {
        match self.group.retired.labels.get(&LabelDigest::of(partition, label.as_bytes())) {
            Some(former) if replaces != Some(former.0) => Err(at.refused(
                format!("object {former} had this name, and was deleted, moved or renamed. A new key would take its place"),
                format!("bring it back, or take it out of the file. For a new key, add replaces = {}", former.0),
            )),
            _ => Ok(()),
        }
    }

    /// The secret and private keys among `rows` decide. Their public keys and certificates are protected with them.
    fn protect(
        &mut self,
        at: &KeyPath,
        (kind, shown): (&'static str, String),
        target: &Target<'_>,
        wanted: Option<bool>,
        mut rows: Vec<&ObjectRow>,
    ) -> Planned {
        let Some(wanted) = wanted else { return Ok(()) };
        rows.retain(|row| target.contents.protected.contains(&row.object) != wanted);
        if !rows.iter().any(|row| row.class.is_resident()) {
            return Ok(());
        }
        if !wanted {
            return Err(at
                .join("protected")
                .refused("a file never ends a key's protection", "run 'keyraft key unprotect'"));
        }
        for part in rows.chunks(limits::OBJECTS_PER_PARTITION_CHANGE_MAX) {
            let request = PartitionChange::Protect(part.iter().map(|row| row.object).collect());
            self.change_partition(Verb::Change.of(kind, &shown, "protected"), target.name, request);
        }
        Ok(())
    }

    /// Refuses a type that the members would refuse with the options of the file.
    fn check_support(&self, at: &KeyPath, algorithm: KeyAlgorithm) -> Planned {
        let (status, options) = (&self.group.status, self.options);
        if algorithm.is_weak() && options.weak_keys == WeakKeys::Refuse {
            return Err(
                at.refused(format!("{algorithm} is weak"), "use a longer key, or the option weak_keys")
            );
        }
        let lacking = Vec::from_iter(status.members.iter().filter_map(|member| {
            let (_, reason) = member.cannot.iter().find(|(kind, _)| *kind == algorithm)?;
            let is_solved = *reason == UnsupportedReason::InMemoryOnly && options.allow_inmemory_import;
            (!is_solved).then_some((&member.name, *reason))
        }));
        let refusal = lacking.iter().find(|(_, reason)| match reason {
            _ if lacking.len() == status.members.len() => true,
            UnsupportedReason::NotApproved => options.fips_mixed == FipsMixed::Refuse,
            _ => options.partial_keys == PartialKeys::Refuse,
        });
        refusal.map_or(Ok(()), |(member, reason)| {
            Err(at.refused(
                format!("the member '{member}' cannot hold {algorithm}: {reason}"),
                "use another type",
            ))
        })
    }
}

impl Target<'_> {
    /// None if it was not read, or if the key has none.
    fn fingerprint_of(&self, at: &KeyPath, key: ObjectId) -> Planned<Option<String>> {
        match self.contents.fingerprints.get(&key).map(|fingerprint| fingerprint.value()) {
            // The key may well be the right one.
            Some(Err(why @ (NoFingerprint::Token(_) | NoFingerprint::Gone))) => {
                let what = format!("the fingerprint of object {key} cannot be compared, because {why}");
                let error = CommandError::new(Exit::TryAgain, what, "see 'keyraft status', and try again");
                Err(Fault { at: at.clone(), error })
            }
            found => Ok(found.and_then(Result::ok).map(|fingerprint| fingerprint.to_string())),
        }
    }

    fn check_new_key(&mut self, at: &KeyPath, algorithm: KeyAlgorithm, traits: &KeyTraits) -> Planned {
        let template = attributes(traits, algorithm.resident_class());
        let unsent = RequestId { client: ClientId { born: LogIndex(0), nonce: 0 }, sequence: 1 };
        NewObject::Generated(algorithm).create_method(&template, unsent).map_err(|why| at.invalid(why))?;
        let unlocked = Unlocked::by_attributes(algorithm, &template);
        let unlocked = unlocked.or(algorithm.equals_a_digest().then_some(Unlocked::Digestible));
        if let Some(reason) = unlocked.filter(|_| self.refuses_unlocked) {
            let why = format!("the partition refuses unlocked keys, and this key is one because {reason}");
            return Err(at.refused(why, "change the key, or use another partition"));
        }
        match &traits.id {
            Some(id)
                if !self.contents.with(A::ID, &id.0).is_empty() || !self.new_ids.insert(id.0.clone()) =>
            {
                Err(at.join("id").refused("another object of the partition has this id", "use another id"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a new key takes nobody's name, and counts its objects.
    fn admit(&mut self, at: &KeyPath, (attribute, name): (A, &[u8]), objects: u64) -> Planned {
        let is_namesake = |row: &&ObjectRow| row.class.is_resident() && row.bytes(attribute) == Some(name);
        if let Some(row) = self.contents.deleted.iter().find(is_namesake) {
            return Err(at.refused(
                format!("{} was deleted, and a new key would take its place", describe_object(row)),
                "run 'keyraft key restore' or 'keyraft key purge', or take the key out of the file",
            ));
        }
        if let Some(row) = self.contents.with(attribute, name).first() {
            let help = "use another name, or import the key that belongs to this object";
            return Err(at.refused(format!("{} has this name", describe_object(row)), help));
        }
        let too_many = || at.refused("this would exceed the partition's quota of objects", "raise the quota");
        self.room = self.room.checked_sub(objects).ok_or_else(too_many)?;
        Ok(())
    }
}

fn parse(at: &KeyPath, label: &str, table: &KeyTable) -> Planned<(KeyAlgorithm, KeyTraits)> {
    let label = values::label(label).map_err(|why| at.invalid(why))?;
    // Another key with the label of a version would not decrypt that version's data.
    if label.starts_with(RING_ID_PREFIX) {
        return Err(at.invalid("such labels belong to key rings: declare the ring in key_rings"));
    }
    let algorithm = at.parse("type", &table.r#type, str::parse::<KeyAlgorithm>)?;
    let algorithm =
        algorithm.ok_or_else(|| at.invalid("the key needs a type, such as type = \"ec:p256\""))?;
    let only = table.only.iter().flatten().map(|usage| Usage::from_str(usage, false).ok());
    let only = only.collect::<Option<Vec<_>>>().filter(|only| only.is_empty() == table.only.is_none());
    let traits = KeyTraits {
        label: Some(label),
        id: at.parse("id", &table.id, parse_id)?,
        extractable: table.extractable == Some(true),
        no_sensitive: table.sensitive == Some(false),
        no_modifiable: table.modifiable == Some(false),
        protect: table.protected == Some(true),
        only: only
            .ok_or_else(|| at.join("only").invalid("name some of the uses in 'keyraft key create --help'"))?,
        if_absent: false,
        unique: true,
        allow_duplicate: false,
    };
    Ok((algorithm, traits))
}

fn ring_change(at: &KeyPath, table: &RingTable) -> Planned<RingChange> {
    Ok(RingChange {
        rotation_seconds: at.parse("rotate_every", &table.rotate_every, parse_rotation)?,
        min_decryption_version: table.min_decryption_version,
        min_encryption_version: table.min_encryption_version,
        deletion_allowed: table.deletion_allowed,
        publishes_jwks: table.publish_jwks,
        has_hmac_keys: table.hmac_keys,
    })
}

pub(super) fn parse_fingerprint(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_valid
        .then(|| text.to_ascii_lowercase())
        .ok_or("expected the 64 hexadecimal digits that 'keyraft key show' or 'keyraft client show' prints")
}

fn check_generation(at: &KeyPath, generate: Option<bool>) -> Planned {
    if generate != Some(false) {
        return Ok(());
    }
    let help = "restore or import it, move it back, or take it out of the file";
    Err(at.refused("the partition lacks this key, and the file says generate = false", help))
}

/// The first attribute in the table that is not true of the key.
fn difference(
    key: &ObjectRow,
    table: &KeyTable,
    algorithm: KeyAlgorithm,
    traits: &KeyTraits,
) -> Option<&'static str> {
    let differs = |wanted: Option<bool>, flag| wanted.is_some_and(|wanted| wanted != key.is(flag, true));
    let has_other_usage = attributes(traits, key.class).into_iter().any(|(usage, wanted)| {
        let permits = key.is(usage, true) && usages(algorithm).any(|(_, possible)| possible == usage);
        usage.is_usage() && wanted != V::Bool(permits)
    });
    let fields = [
        ("extractable", differs(table.extractable, A::EXTRACTABLE)),
        ("sensitive", differs(table.sensitive, A::SENSITIVE)),
        ("modifiable", differs(table.modifiable, A::MODIFIABLE)),
        ("only", has_other_usage),
    ];
    fields.into_iter().find_map(|(field, differs)| differs.then_some(field))
}

/// What a secret or private key of this type can permit.
pub(in crate::declared) fn usages(algorithm: KeyAlgorithm) -> impl Iterator<Item = (Usage, A)> {
    let all = USAGES.into_iter().flatten().chain([(Usage::Derive, A::DERIVE)]);
    all.filter(move |(_, usage)| can_have_usage(algorithm.resident_class(), algorithm.key_type(), *usage))
}
