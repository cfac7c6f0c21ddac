//! `key import` of a transit key. Its versions become those of a key ring, under their own numbers.
//!
//! The newest version is created first, together with the settings, so an interrupted import never leaves a ring that
//! encrypts with an old one. The same command then adds what is missing. It adds to an existing ring only if that has a
//! version of the file, and no other key under any of the file's numbers.

use super::creation::traits::KeyTraits;
use super::creation::warn_of_libp11;
use super::existence::Contents;
use super::lookup::ids_of;
use crate::command::prelude::*;
use crate::command::report::spinner;
use keyraft_client::objects::NewObject;
use keyraft_client::objects::rings::{
    HMAC_KEY_BYTES, Listing, RingChange, RingName, RingSettings, RingSpec, RingVersion, hmac_key_template,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{AttributeType as A, Attributes, KeyAlgorithm, PartitionChange};
use keyraft_key_file::transit::{Key, TransitKey, Version};
use keyraft_protocol::{Condition, SecretBytes};
use std::collections::BTreeSet;

/// The versions of one request. A slow token must import them within the request's timeout.
const VERSIONS_PER_BATCH: usize = 32;

/// What a ring lacks of a version.
struct Addition<'a> {
    name: RingVersion,
    created: Option<UnixMillis>,
    key: Option<&'a Key>,
    hmac_key: Option<&'a Key>,
}

/// One run of the command.
struct Import<'a> {
    file: &'a TransitKey,
    objects: &'a Objects<'a>,
    /// The ring before the import, and its objects in ascending order.
    listing: Listing,
    rows: Vec<ObjectRow>,
    contents: Contents,
}

pub(super) async fn run(
    file: &TransitKey,
    traits: &KeyTraits,
    objects: &Objects<'_>,
    global: &Global,
) -> Result<CommandOutput> {
    let name = traits.label.as_ref().unwrap_or(&file.name).parse::<RingName>();
    let name = name.map_err(|why| CommandError::usage(why, "name the ring with --label"))?;
    let rows = objects.list_with(A::ID, name.id().as_bytes()).await?;
    let contents = Contents::read(objects, &Vec::from_iter(&rows)).await?;
    let import = Import { file, objects, listing: Listing::of(name.clone(), rows.clone()), rows, contents };
    let mut warnings = import.warnings();
    let mut additions = import.missing().await?;
    import.leave_out_deleted(&mut additions, &mut warnings).await?;
    import.check_hmac_keys(&additions)?;
    let created = import.create(&additions, traits.extractable, global).await?;
    warn_of_libp11(objects, &created).await;
    warnings.extend(BTreeSet::from_iter(created.iter().flat_map(|row| row.warnings.clone())));
    // Only now, because a protected ring gains no imported version.
    if traits.protect {
        let all = ids_of(&objects.list_with(A::ID, name.id().as_bytes()).await?);
        let protected = objects.change_each(&global.partition(), PartitionChange::Protect, &all).await;
        protected.map_err(|failure| {
            CommandError::from(failure).about("the ring is complete, but NOT protected")
        })?;
    }
    let numbers = |has: fn(&Addition<'_>) -> bool| {
        Vec::from_iter(additions.iter().rev().filter(|it| has(it)).map(|it| it.name.number))
    };
    let (added, added_hmac_keys) = (numbers(|it| it.key.is_some()), numbers(|it| it.hmac_key.is_some()));
    let (oldest, newest) = import.numbers();
    let mut text = format!(
        "the file has versions {oldest} to {newest} of the key ring '{name}' ({}). Versions added: {}. HMAC keys added: {}",
        file.algorithm,
        added.len(),
        added_hmac_keys.len()
    );
    if !additions.is_empty() {
        text += "\nDelete any file with these keys in clear. No backup of the group has them yet: run 'keyraft backup create'";
    }
    let fields = ImportedRing { key_ring: name.to_string(), oldest, newest, added, added_hmac_keys };
    Ok(CommandOutput::new(text, fields).with_warnings(&warnings))
}

fields! {
    struct ImportedRing { key_ring: String, oldest: u32, newest: u32, added: Vec<u32>, added_hmac_keys: Vec<u32> }
}

impl<'a> Import<'a> {
    /// Those of the file's oldest and newest version.
    fn numbers(&self) -> (u32, u32) {
        let number = |version: Option<&Version>| version.map_or(0, |version| version.number);
        (number(self.file.versions.first()), number(self.file.versions.last()))
    }

    /// What the file does not say, and what the ring will not do.
    fn warnings(&self) -> Vec<String> {
        let (Self { file, listing, .. }, (oldest, newest)) = (self, self.numbers());
        let mut warnings = Vec::new();
        let has_keys = file.versions.iter().any(|version| version.key.is_some());
        if file.settings.is_none() && has_keys {
            warnings.push(format!(
                "an export has no settings and no dates, and does not say that {newest} is the newest version: compare \
                 'bao read transit/keys/NAME', and see 'keyraft key-ring set'"
            ));
        }
        if file.settings.is_none() && oldest > 1 {
            warnings.push(format!(
                "the export has no version below {oldest}. Unless those were trimmed, lower min_decryption_version at the \
                 source, and import another export"
            ));
        }
        if file.settings.is_none()
            && has_keys
            && !matches!(file.algorithm, KeyAlgorithm::GenericSecret { .. })
        {
            warnings.push(
                "an export has no HMAC keys. If you use transit/hmac, also import the export of hmac-key, with --type \
                 secret:32"
                    .into(),
            );
        }
        if has_keys && matches!(file.algorithm, KeyAlgorithm::Rsa { .. }) {
            warnings.push(
                "a ring of RSA keys only signs and verifies, so it does NOT decrypt ciphertexts".into(),
            );
        }
        if let Some(settings) = file.settings.filter(|_| !listing.versions.is_empty()) {
            let differences = RingChange {
                rotation_seconds: Some(settings.rotation_seconds),
                min_decryption_version: Some(settings.min_decryption_version),
                min_encryption_version: Some(settings.min_encryption_version),
                deletion_allowed: Some(settings.deletion_allowed),
                ..RingChange::default()
            }
            .beyond(listing.settings);
            warnings.extend((!differences.is_empty()).then(|| {
                format!("the ring keeps its own settings, and the file has {differences}: see 'keyraft key-ring set'")
            }));
        }
        warnings
    }

    /// Compares the file with the ring, and returns what that lacks, the newest first.
    async fn missing(&self) -> Result<Vec<Addition<'a>>> {
        let (ring, all) = (&self.listing.name, &self.listing.versions);
        let other_ring = |why: String| {
            let what = format!("the key ring '{ring}' exists, and {why}. Nothing was imported");
            CommandError::refused(what, "check the file and --type, or name another ring with --label")
        };
        let (mut additions, mut shared) = (Vec::new(), None);
        for version in self.file.versions.iter().rev() {
            let Version { number, key, hmac_key, .. } = version;
            let created = version.created.map(|seconds| UnixMillis(seconds.saturating_mul(1000)));
            let name = RingVersion { ring: ring.clone(), number: *number, random: 0 };
            let mut addition = Addition { name, created, key: key.as_ref(), hmac_key: hmac_key.as_ref() };
            let namesakes = all[all.partition_point(|it| it.name.number < *number)..].iter();
            for existing in namesakes.take_while(|it| it.name.number == *number) {
                let is_same = match (key, hmac_key) {
                    (Some(key), _) => self.is_equal(existing.key.object, &padded(key)).await?,
                    // Only its origin and its type tie a version to an export of HMAC keys.
                    (None, Some(hmac_key)) => {
                        let as_key = Key { algorithm: existing.algorithm, ..hmac_key.clone() };
                        Some(
                            existing.algorithm == self.file.algorithm
                                && !existing.key.is(A::LOCAL, true)
                                && self.is_equal(existing.key.object, &as_key).await? != Some(true),
                        )
                    }
                    (None, None) => None,
                };
                let has_same_hmac_key = match existing.hmac.zip(hmac_key.as_ref()) {
                    Some((object, hmac_key)) => self.is_equal(object, &padded(hmac_key)).await?,
                    None => None,
                };
                if [is_same, has_same_hmac_key].contains(&Some(false)) {
                    return Err(other_ring(format!("its version {number} has other keys than the file")));
                }
                shared = shared.or(is_same.map(|_| existing.name.random));
                (addition.name, addition.key) = (existing.name.clone(), None);
                addition.hmac_key = addition.hmac_key.filter(|_| existing.hmac.is_none());
            }
            additions.extend(addition.key.or(addition.hmac_key).is_some().then_some(addition));
        }
        // With one random part for all versions, two imports of a file choose the same labels, and only one gets each.
        let random = match shared {
            Some(random) => random,
            None if all.is_empty() => self.objects.nonce(),
            None => return Err(other_ring("has none of the file's versions".into())),
        };
        for addition in additions.iter_mut().filter(|it| it.key.is_some()) {
            addition.name.random = random;
        }
        Ok(additions)
    }

    /// None if nothing shows whether an object of the ring is this key.
    async fn is_equal(&self, object: ObjectId, key: &Key) -> Result<Option<bool>, ApiError> {
        let row = &self.rows[self.rows.partition_point(|row| row.object < object)];
        if row.algorithm.map(KeyAlgorithm::in_token) != Some(key.algorithm) {
            return Ok(Some(false));
        }
        self.contents.is_equal(self.objects, row, &key.value.0, key.public_key.as_deref()).await
    }

    /// A repeated import must not undo a retirement or a deletion.
    async fn leave_out_deleted(
        &self,
        additions: &mut Vec<Addition<'_>>,
        warnings: &mut Vec<String>,
    ) -> Result<()> {
        let (ring, kept) = (&self.listing.name, self.objects.deleted().await?);
        let deleted =
            kept.iter().filter_map(|it| RingVersion::of(it.record.algorithm, &it.record.attributes));
        let deleted = BTreeSet::from_iter(deleted.filter(|it| it.ring == *ring).map(|it| it.number));
        let newest = self.listing.versions.last().map_or(0, |version| version.name.number);
        if let Some(number) = deleted.last().filter(|number| **number > newest && !additions.is_empty()) {
            return Err(CommandError::refused(
                format!(
                    "version {number} of the key ring '{ring}' was deleted, and is kept. Nothing was imported"
                ),
                "bring it back with 'keyraft key restore', or give it up with 'keyraft key purge'",
            ));
        }
        let retired = additions.extract_if(.., |it| deleted.contains(&it.name.number)).count();
        warnings.extend((retired > 0).then(|| {
            format!("{retired} versions were retired here, and are left out: 'keyraft key restore' brings them back")
        }));
        Ok(())
    }

    /// Refuses an HMAC key whose version is neither in the ring nor in the file.
    fn check_hmac_keys(&self, additions: &[Addition<'_>]) -> Result<()> {
        let Listing { name: ring, versions, .. } = &self.listing;
        let is_in_ring = |name| versions.binary_search_by(|other| other.name.cmp(name)).is_ok();
        let Some(lone) = additions.iter().find(|it| it.key.is_none() && !is_in_ring(&it.name)) else {
            return Ok(());
        };
        let number = lone.name.number;
        Err(CommandError::refused(
            format!(
                "the file has only HMAC keys, and the key ring '{ring}' has no version {number}. Nothing was imported"
            ),
            "import the export of encryption-key or signing-key first",
        ))
    }

    async fn create(
        &self,
        additions: &[Addition<'_>],
        is_extractable: bool,
        global: &Global,
    ) -> Result<Vec<ObjectRow>> {
        let settings =
            self.file.settings.unwrap_or(RingSettings { has_hmac_keys: true, ..RingSettings::default() });
        let spec = RingSpec { algorithm: self.file.algorithm, is_extractable, settings };
        let (progress, mut created, mut done) = (spinner("importing", global.json), Vec::new(), 0);
        let (newest, older) = additions.split_at(additions.len().min(1));
        for batch in newest.chunks(1).chain(older.chunks(VERSIONS_PER_BATCH)) {
            let state = format!("{done} of {} versions are done", additions.len());
            progress.set_message(state.clone());
            let new = Vec::from_iter(batch.iter().flat_map(|addition| addition.objects(&spec)));
            // Only the newest version competes with a rotation, or with another ring of this name.
            let condition = if done == 0 { self.listing.condition() } else { free_labels(batch) };
            let changed =
                || CommandError::new(Exit::TryAgain, "another program has changed the key ring", "try again");
            let result = self.objects.create_together(&new, &condition).await.map_err(CommandError::from);
            created.extend(result.and_then(|rows| rows.ok_or_else(changed)).map_err(|problem| {
                CommandError {
                    message: format!(
                        "{}. {state}, and the same command continues the import",
                        problem.message
                    ),
                    ..problem
                }
            })?);
            done += batch.len();
        }
        progress.finish_and_clear();
        Ok(created)
    }
}

impl Addition<'_> {
    fn objects(&self, spec: &RingSpec) -> impl Iterator<Item = (NewObject, Attributes)> + use<> {
        let new = |key: Key| NewObject::Key(key.algorithm, key.value);
        let key = self.key.map(|key| (new(padded(key)), spec.template(&self.name, self.created)));
        key.into_iter().chain(self.hmac_key.map(|key| (new(padded(key)), hmac_key_template(&self.name))))
    }
}

/// The same HMAC key with at least [`HMAC_KEY_BYTES`]. HMAC itself fills a key with zeros to the block of its hash, and
/// no block is shorter, so all MACs stay the same. Other keys stay as they are.
fn padded(key: &Key) -> Key {
    let (bytes, given) = (HMAC_KEY_BYTES, &key.value.0);
    let mut value = SecretBytes(vec![0_u8; bytes.into()].into());
    let is_hmac_key = matches!(key.algorithm, KeyAlgorithm::GenericSecret { .. });
    let Some(start) = value.0.get_mut(..given.len()).filter(|_| is_hmac_key) else { return key.clone() };
    start.copy_from_slice(given);
    Key { algorithm: KeyAlgorithm::GenericSecret { bytes }, value, public_key: None }
}

fn free_labels(batch: &[Addition<'_>]) -> Condition {
    let label = |it: &Addition<'_>| if it.key.is_some() { it.name.label() } else { it.name.hmac_label() };
    Condition {
        unused: batch.iter().map(|it| (A::LABEL, label(it).into())).collect(),
        ..Condition::default()
    }
}
