//! `key create` and `key import`. They search for the objects that have their names or their public keys, make a plan,
//! and let the group execute it on the condition that no further such object has appeared.

pub(super) mod entries; // keys with their certificates (pure)
pub(crate) mod plan; // names, and what exists already (pure)
pub(crate) mod traits; // the attributes on the command line

use super::existence::Contents;
use super::lookup::{ids_of, public_key_of};
use crate::command::prelude::*;
use crate::output::describe_object;
use cryptoki_sys::{CKK_EC, CKK_RSA, CKO_PRIVATE_KEY};
use entries::Entry;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, KeyAlgorithm, ObjectClass};
use keyraft_protocol::Condition;
use plan::Plan;
use std::collections::BTreeSet;
use traits::KeyTraits;

/// One run of either command.
#[derive(derive_new::new)]
pub(super) struct Creation<'a> {
    objects: Objects<'a>,
    traits: &'a KeyTraits,
    /// Those about the file.
    warnings: Vec<String>,
}

/// The searches so far, and their results.
#[derive(Default)]
struct Existing {
    rows: Vec<ObjectRow>,
    condition: Condition,
}

impl Existing {
    async fn search(
        &mut self,
        objects: &Objects<'_>,
        values: BTreeSet<(A, Vec<u8>)>,
    ) -> Result<(), ApiError> {
        for (attribute, value) in values {
            if self.condition.unused.insert((attribute, value.clone())) {
                self.add(objects.list_with(attribute, &value).await?);
            }
        }
        Ok(())
    }

    fn add(&mut self, rows: Vec<ObjectRow>) {
        for mut row in rows.into_iter().filter(|row| self.condition.except.insert(row.object)) {
            row.attributes.extend(public_key_of(&row).map(|key| (A::PUBLIC_KEY_INFO, V::Bytes(key))));
            self.rows.push(row);
        }
    }
}

/// `key create`, and the same step of `apply`.
pub(crate) async fn generate(
    client: Requests<'_>,
    algorithm: KeyAlgorithm,
    traits: &KeyTraits,
) -> Result<CommandOutput> {
    let entry = Entry::single(NewObject::Generated(algorithm), traits);
    Creation::new(client.objects()?, traits, Vec::new()).run(&[entry]).await
}

impl Creation<'_> {
    pub(super) async fn run(mut self, entries: &[Entry]) -> Result<CommandOutput> {
        self.objects = self.objects.protecting(self.traits.protect);
        let is_nameless = |entry: &Entry| {
            entry.label.is_none()
                && entry.default_label.is_none()
                && entry.id.is_none()
                && entry.public_key.is_none()
        };
        if self.is_conditional() && entries.iter().any(is_nameless) {
            let what = "--if-absent and --unique need a name to look for";
            return Err(CommandError::usage(what, "add --label or --id"));
        }
        let is_independent = |entry: &Entry| {
            let has_label = entry.label.is_some() || entry.default_label.is_some();
            entry.public_key.is_none() && (self.traits.allow_duplicate || !has_label)
        };
        if !self.is_conditional() && matches!(entries, [entry] if is_independent(entry)) {
            return self.create_and_warn(entries).await;
        }
        for _ in 0..limits::CONDITION_TRIES {
            let existing = self.find_existing(entries).await?;
            let plan = Plan::new(entries, self.traits, &existing.rows);
            self.check(&plan).await?;
            let protected =
                if plan.present.is_empty() { Vec::new() } else { self.objects.protected().await? };
            if let Some(created) = self.execute(&plan, &existing.condition).await? {
                warn_of_libp11(&self.objects, &created).await;
                return Ok(self.report(entries, &plan, created, &protected));
            }
        }
        let what = "other programs keep creating objects with these names. Nothing was created";
        Err(CommandError::new(Exit::TryAgain, what, "try again"))
    }

    fn is_conditional(&self) -> bool {
        self.traits.if_absent || self.traits.unique
    }

    /// For an object that depends on no other. A search afterwards also sees what was created at the same time.
    async fn create_and_warn(mut self, entries: &[Entry]) -> Result<CommandOutput> {
        let plan = Plan::new(entries, self.traits, &[]);
        let mut created = Vec::new();
        for (object, attributes) in &plan.new {
            created.extend(self.objects.create(object, attributes).await?);
        }
        let mut existing = Existing::default();
        existing.condition.except.extend(created.iter().map(|row| row.object));
        // The object exists, so the command must not fail any more.
        if let Err(failure) = existing.search(&self.objects, plan.depends_on).await {
            self.warnings.push(format!("it is unknown whether the label or the id was in use: {failure}"));
        }
        let plan = Plan::new(entries, self.traits, &existing.rows);
        warn_of_libp11(&self.objects, &created).await;
        Ok(self.report(entries, &plan, created, &[]))
    }

    /// What is found can change the names, so this continues until those of the plan were all searched for.
    async fn find_existing(&self, entries: &[Entry]) -> Result<Existing, ApiError> {
        let mut existing = Existing::default();
        if entries.iter().any(|entry| entry.public_key.is_some() && !entry.is_chain) {
            // Other programs store certificates without their public key.
            let certificates = [(A::CLASS, V::Number(ObjectClass::Certificate.number()))].into();
            existing.add(self.objects.list(&certificates, limits::IMPORT_CERTIFICATES_READ_MAX).await?.0);
        }
        loop {
            let values = Plan::new(entries, self.traits, &existing.rows).depends_on;
            if values.is_subset(&existing.condition.unused) {
                return Ok(existing);
            }
            existing.search(&self.objects, values).await?;
        }
    }

    async fn check(&mut self, plan: &Plan<'_>) -> Result<()> {
        let refuse = |why: String| {
            let help = "choose another --label or --id, or delete that object with 'keyraft key delete'";
            Err(CommandError::refused(format!("{}. Nothing was created", printable(&why)), help))
        };
        match plan.conflicts.first() {
            Some(conflict) if self.traits.unique => return refuse(conflict.clone()),
            Some(conflict) if self.traits.if_absent => {
                return refuse(format!("{conflict}, which is another key, or has another type, label or id"));
            }
            _ => {}
        }
        if let Some(duplicate) = plan.duplicates.first().filter(|_| !self.traits.allow_duplicate) {
            return Err(CommandError::refused(
                format!("{}, so applications could get either. Nothing was created", printable(duplicate)),
                "choose another --label, add --if-absent to keep the existing key, or add --allow-duplicate",
            ));
        }
        for (row, value) in &plan.unconfirmed {
            let (contents, name) = (Contents::read(&self.objects, &[row]).await?, describe_object(row));
            match contents.is_equal(&self.objects, row, value, None).await? {
                Some(true) => {}
                Some(false) => {
                    return refuse(format!("{name} already exists, and has another value than the file"));
                }
                None => self.warnings.push(format!("the value of {name} cannot be compared with the file")),
            }
        }
        Ok(())
    }

    /// None if the plan is out of date.
    async fn execute(&self, plan: &Plan<'_>, condition: &Condition) -> Result<Option<Vec<ObjectRow>>> {
        if plan.new.is_empty() {
            return Ok(Some(Vec::new()));
        }
        Ok(self.objects.create_together(&plan.new, condition).await?)
    }

    /// Conflicts and notes go to standard error, because scripts discard the table.
    fn report(
        mut self,
        entries: &[Entry],
        plan: &Plan<'_>,
        created: Vec<ObjectRow>,
        protected: &[ObjectId],
    ) -> CommandOutput {
        let new = ids_of(&created);
        self.warnings.extend(created.iter().flat_map(|row| row.warnings.clone()));
        let mut rows = created;
        rows.extend(plan.present.iter().copied().cloned());
        // Keys come first, and a certificate comes before its chain even if only the chain is new.
        let position = |key: Option<Vec<u8>>| entries.iter().position(|entry| entry.public_key == key);
        rows.sort_by_cached_key(|row| {
            (row.class == ObjectClass::Certificate).then(|| position(public_key_of(row)))
        });
        for row in plan.present.iter().filter(|row| self.traits.protect && !protected.contains(&row.object)) {
            self.warnings.push(format!(
                "{} already exists, and is NOT protected: 'keyraft key protect id:{}'",
                describe_object(row),
                row.object
            ));
        }
        if self.traits.protect {
            self.warnings.extend(super::protection::extractable_warnings(&rows));
        }
        let is_protected =
            |object| protected.contains(&object) || self.traits.protect && new.contains(&object);
        let mut view =
            output::objects_with_protection(&rows, false, is_protected).with_warnings(&self.warnings);
        for conflict in &plan.conflicts {
            let warning =
                format!("{conflict}, so applications may get either. --if-absent and --unique prevent this");
            eprintln!("warning: {}", printable(&warning));
            view.warnings.push(warning.clone());
            self.warnings.push(warning);
            view = view.with(output::Warnings { warnings: self.warnings.clone() });
        }
        plan.notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
        view.with(Created { notes: plan.notes.clone(), created: new })
    }
}

fields! {
    struct Created { notes: Vec<String>, created: Vec<ObjectId> }
}

/// Create a key on every token
#[derive(Debug, Args)]
pub struct KeyCreate {
    /// Key type: aes:128, aes:192, aes:256, secret:N (bytes), hmac-HASH or hmac-HASH:N (such as hmac-sha256),
    /// rsa:2048, rsa:3072, rsa:4096, rsa:N (up to 8192), ec:p256, ec:p384, ec:p521, ec:secp256k1,
    /// ec:brainpoolP256r1, ec:brainpoolP384r1, ec:brainpoolP512r1, ed25519, ed448, x25519, x448, ml-dsa:44,
    /// ml-dsa:65, ml-dsa:87, ml-kem:512, ml-kem:768, ml-kem:1024, or
    /// slh-dsa:HASH-SIZE with sha2 or shake, and 128s, 128f, 192s, 192f, 256s or 256f (s: smaller signatures, f:
    /// faster). Also rsa:1024 if the group's option weak_keys is allow
    #[arg(value_name = "KIND")]
    pub algorithm: KeyAlgorithm,
    #[command(flatten)]
    pub traits: KeyTraits,
}

impl Action for KeyCreate {
    const TASK: Task = Task::Everyday(3);
    const EXAMPLES: &[&str] = &["key create ec:p256 --label web --if-absent"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        generate(client, self.algorithm, &self.traits).await
    }
}

// libp11 0.4.12, OpenSSL's PKCS#11 engine in Debian 12, finds no key at all in a token that has one of a type it lacks.

const KNOWN_TYPES: [u64; 2] = [CKK_RSA, CKK_EC];

/// Warns on standard error if a new key hides others of its partition from the engine.
pub(crate) async fn warn_of_libp11(objects: &Objects<'_>, created: &[ObjectRow]) {
    if let Some(warning) = libp11_warning(objects, created).await {
        eprintln!("warning: {warning}");
    }
}

/// The key exists, so errors are ignored.
async fn libp11_warning(objects: &Objects<'_>, created: &[ObjectRow]) -> Option<String> {
    let private_keys = created.iter().filter(|row| row.class == ObjectClass::PrivateKey);
    let unknown =
        private_keys.filter_map(|row| row.algorithm).find(|kind| !KNOWN_TYPES.contains(&kind.key_type()))?;
    for known in KNOWN_TYPES {
        let template = [(A::CLASS, V::Number(CKO_PRIVATE_KEY)), (A::KEY_TYPE, V::Number(known))].into();
        if !objects.find(&template, None).await.ok()?.0.is_empty() {
            return Some(format!(
                "beside a key of type {unknown}, OpenSSL's engine libp11 0.4.12 finds none of this partition's RSA and EC \
                 keys, so a program such as nginx fails at its next start. Move the key to another partition, or set \
                 list_rsa_and_ec_only = true in the client.toml of such programs"
            ));
        }
    }
    None
}
