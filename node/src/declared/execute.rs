//! Executes the steps of a plan.

use super::file::{Fault, KeyPath};
use super::plan::{HolderCheck, Request, Step};
use crate::command::client::enrollment::{CertificateOptions, Folder, certificates_pem};
use crate::command::client::group_facts::GroupFacts;
use crate::command::credentials::pending_key;
use crate::command::diagnose::audit::set_recording;
use crate::command::key::creation::generate;
use crate::command::prelude::*;
use crate::encoding::{authority_pem_with, to_pem};
use crate::secret::{SecretPurpose, SecretSource, group_pin};
use keyraft::operations::client_folder::{CONFIG, FolderContents};
use keyraft::operations::files::{NewFile, io_error, prepare_folder};
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, KEY};
use keyraft_core::domain::{CertificateUse, ManagementChange, PartitionChange, Principal};
use keyraft_protocol::{Enrollment, EnrollmentPurpose, SecretBytes};
use parking_lot::Mutex;

/// The public files of the clients that have their own TLS keys, by their names.
pub(super) type ClientFiles = BTreeMap<Name, BTreeMap<&'static str, String>>;

#[derive(derive_new::new)]
pub(super) struct Executor<'a> {
    pub client: Requests<'a>,
    global: &'a Global,
    /// Where the relative paths of the file begin.
    base: &'a Path,
    out: Option<&'a Path>,
    /// Each file is read once, because it may be a pipe.
    #[new(default)]
    pins: Mutex<BTreeMap<PathBuf, SecretBytes>>,
    #[new(default)]
    pub files: Mutex<ClientFiles>,
}

impl Executor<'_> {
    /// True if a run has generated a client's TLS key, and has ended before the folder was complete.
    pub fn is_unfinished(&self, name: &Name) -> bool {
        self.folder(name).is_ok_and(|folder| pending_key(&folder, &format!("client-{name}")).exists())
    }

    /// Checks what a step needs of this machine.
    pub fn prepare(&self, request: &Request) -> Result<(), Fault> {
        let of_client = |name| KeyPath::of("clients").join(name);
        let (at, result) = match request {
            Request::SetPin { at, file, .. } => (at.clone(), self.pin(file).map(drop)),
            Request::AddClient { name, .. } if !self.is_unfinished(name) => {
                (of_client(name), self.check_folder(name, &[KEY, CERTIFICATE, AUTHORITY, CONFIG]))
            }
            Request::Enroll(Enrollment { name, .. }) if self.out.is_some() => {
                (of_client(name), self.check_folder(name, &[CERTIFICATE, AUTHORITY, CONFIG]))
            }
            _ => return Ok(()),
        };
        result.map_err(|error| Fault { at, error })
    }

    /// Returns the warnings of the step.
    pub async fn execute(&self, step: &Step, facts: &GroupFacts) -> Result<Vec<String>> {
        let Some(check) = &step.holders else { return self.send(&step.request, facts).await };
        self.check_holders(check).await?;
        let warnings = self.send(&step.request, facts).await?;
        let checked = self.check_holders(check).await;
        if checked.is_err() {
            let revoke = PartitionChange::Revoke(Principal::of_application(&check.client));
            let help = format!(
                "the grant was made: run 'keyraft client revoke {} --partition {}'",
                check.client, check.partition
            );
            let revoked =
                self.client.manage(ManagementChange::Partition(check.partition.clone(), revoke)).await;
            revoked.map_err(|error| CommandError { help, ..error.into() })?;
        }
        checked.map(|()| warnings)
    }

    async fn check_holders(&self, check: &HolderCheck) -> Result<()> {
        let records = self
            .client
            .request(typed::client_records(
                Some(check.client.clone()),
                1,
                keyraft_protocol::Consistency::Linearizable,
            ))
            .await?;
        let holder = records.get(&check.client).and_then(|record| check.limited_holder(record, Clock.unix()));
        holder.map_or(Ok(()), |who| {
            let why = format!("{who} of other partitions has just given this client a credential");
            Err(CommandError::refused(why, format!("see 'keyraft client show {}'", check.client)))
        })
    }

    async fn send(&self, request: &Request, facts: &GroupFacts) -> Result<Vec<String>> {
        let client = self.client;
        match request {
            Request::SetOption(option) => client.change(ClientRequest::SetOption(*option)).await?,
            Request::Manage(change @ ManagementChange::Partition(_, PartitionChange::Revoke(_))) => {
                // The group does not show whether a user of sockets still has its first role.
                let revoked = client.manage(change.clone()).await.map_err(CommandError::from);
                revoked.or_else(|error| if error.exit == Exit::NotFound { Ok(()) } else { Err(error) })?;
            }
            Request::Manage(change) => client.manage(change.clone()).await?,
            Request::SetPin { partition, role, file, .. } => {
                client.set_pin(partition.clone(), *role, self.pin(file)?, Duration::ZERO).await?;
            }
            Request::CreateKey { partition, algorithm, traits } => {
                let mut client = client.in_partition(partition).await?;
                client.limit = self.global.deadline_to_generate(*algorithm);
                return Ok(generate(client, *algorithm, traits).await?.warnings);
            }
            Request::CreateRing { ring, spec, protect } => {
                ring.find_or_create(client, self.global, spec, *protect).await?;
            }
            Request::SetRing(ring, change) => drop(ring.configure(client, *change).await?),
            Request::Enroll(enrollment) => self.enroll(enrollment).await?,
            Request::AddClient { name, new, is_for_kmip } => {
                let (out, options) = (&self.folder(name)?, &CertificateOptions::default());
                let folder = Folder { name, out, is_for_kmip: *is_for_kmip, is_plain: false, options };
                return Ok(folder.enroll(client, facts, EnrollmentPurpose::Add(new.clone())).await?.warnings);
            }
            Request::RecordUses { partition, label, is_on } => {
                set_recording(
                    client,
                    partition,
                    label.as_ref().map(|label| format!("label:{label}")).as_deref(),
                    *is_on,
                )
                .await?;
            }
            Request::RemoveClient(name) => client.remove_client(name).await?,
        }
        Ok(Vec::new())
    }

    /// Needs no storage, because the files are public and a part of the result.
    async fn enroll(&self, enrollment: &Enrollment) -> Result<()> {
        let (name, group) = (&enrollment.name, self.client.objects()?);
        // Unlike `GroupFacts`, this waits for no silent member, which would delay the end of a stolen key.
        let contents = FolderContents::read(self.client, &[]).await?;
        let (certificate, topology) = group.enroll(enrollment).await.map_err(|failure| {
            let help = format!(
                "the change may still happen. Then 'keyraft client renew {name} --csr' gives its files"
            );
            if failure.may_have_happened() { CommandError { help, ..failure.into() } } else { failure.into() }
        })?;
        let mut files = BTreeMap::from([(CERTIFICATE, to_pem("CERTIFICATE", &certificate))]);
        if enrollment.used_by == CertificateUse::Kmip {
            files.insert(AUTHORITY, certificates_pem(&contents.kmip_authorities));
        } else {
            files.insert(AUTHORITY, authority_pem_with(&topology, &contents.kmip_authorities));
            files.insert(CONFIG, contents.config());
        }
        self.files.lock().insert(name.clone(), files.clone());
        if let Ok(folder) = self.folder(name) {
            prepare_folder(&folder, &[])?;
            files.into_iter().try_for_each(|(name, text)| NewFile::public(name, text).write(&folder))?;
        }
        Ok(())
    }

    fn pin(&self, file: &Path) -> Result<SecretBytes> {
        let mut pins = self.pins.lock();
        if !pins.contains_key(file) {
            // The error gets the key of the file, in place of an option that this command lacks.
            let without_option = |error: CommandError| CommandError {
                message: error.message.replace("--pin-file: ", ""),
                ..error
            };
            let pin = group_pin(&SecretSource::File(self.base.join(file)), SecretPurpose::NewPin);
            pins.insert(file.into(), pin.map_err(without_option)?);
        }
        Ok(pins[file].clone())
    }

    fn folder(&self, name: &Name) -> Result<PathBuf> {
        let help = "give it a csr, or add --out DIR, in which its key is generated";
        let out = self.out.ok_or_else(|| CommandError::usage("a new client needs a TLS key", help))?;
        Ok(out.join(name.to_string()))
    }

    fn check_folder(&self, name: &Name, files: &[&str]) -> Result<()> {
        let folder = self.folder(name)?;
        self.out.map_or(Ok(()), |out| prepare_folder(out, &[]))?;
        prepare_folder(&folder, files)?;
        tempfile::tempfile_in(&folder)
            .map(drop)
            .map_err(|error| io_error("writing to", &folder, &error).into())
    }
}
