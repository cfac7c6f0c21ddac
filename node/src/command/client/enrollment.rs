//! `client add` and `client renew`. Each is one change, and can be repeated.

use keyraft::operations::client_folder::{CONFIG, FolderContents};
use keyraft::operations::files::{NewFile, prepare_folder};
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, KEY};
use keyraft_core::domain::{
    ApplicationName, CertificateUse, Certification, ClientCertificate, ClientDetails, ClientRole, Curve,
    Fingerprint, GrantScope, KeyAlgorithm, KeyDefaults, LoginMethod, NewClient, Principal,
};
use keyraft_core::key_encoding::PublicKey;
use keyraft_engine::blocking::spawn_blocking;
use keyraft_engine::transport::client_certificate::{KEY_TYPES, describe, is_accepted_type};
use keyraft_protocol::{CertificateSource, Enrollment, EnrollmentPurpose, PartitionRow};
use zeroize::Zeroizing;

use super::files;
use super::group_facts::{Facts, GroupFacts};
use super::scope::Allow;
use crate::cli::global::default_partition;
use crate::command::credentials::NewCredentials;
use crate::command::prelude::*;
use crate::encoding::to_pem;
use crate::output::name_value_table;
use crate::secret;

/// Where the key and the certificate of a client come from.
#[derive(Debug, Default, PartialEq, Eq, Args)]
#[command(group = clap::ArgGroup::new("encrypted").args(["pkcs12", "certificate", "csr"]))]
pub struct CertificateOptions {
    /// Sign this certificate request, with its subject, instead of creating a key
    #[arg(long, value_name = "FILE", conflicts_with = "key_type")]
    pub csr: Option<StreamPath>,
    /// Accept this certificate, from any issuer, at the KMIP port. The file may also contain the certificate's chain
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key_type", "days"])]
    pub certificate: Option<StreamPath>,
    /// Type of the new TLS key, such as rsa:2048. By default the type of the client's present key, or else ec:p256
    #[arg(long, value_name = "TYPE", value_parser = parse_key_type)]
    pub key_type: Option<KeyAlgorithm>,
    /// Lifetime of the certificate in days. 'keyraft status' warns 30 days before the certificate expires
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub days: Option<u16>,
    /// Also write key and certificates to client.p12. Unless you give a password, a new one is written to
    /// client.p12.password
    #[arg(long)]
    pub pkcs12: bool,
    /// File with the password for --pkcs12, or for an encrypted --csr or --certificate file. By default the password
    /// comes from KEYRAFT_KEY_PASSWORD
    #[arg(long, value_name = "FILE", requires = "encrypted")]
    pub password_file: Option<PathBuf>,
}

fn parse_key_type(text: &str) -> Result<KeyAlgorithm, String> {
    text.parse().ok().filter(|key_type| is_accepted_type(*key_type)).ok_or_else(|| format!("use {KEY_TYPES}"))
}

/// Ten years.
pub(crate) const DEFAULT_DAYS: u16 = 3653;

/// The module renews its certificate by itself.
const MODULE_DAYS: u16 = (limits::CERTIFICATE_LIFE.as_secs() / (24 * 60 * 60)) as u16;

const PKCS12: &str = "client.p12";

const PKCS12_PASSWORD: &str = "client.p12.password";

/// A client's new folder, as the command line describes it.
pub(crate) struct Folder<'a> {
    pub name: &'a Name,
    pub out: &'a Path,
    pub is_for_kmip: bool,
    /// True for `client add` without any option for KMIP, whose certificate the module renews.
    pub is_plain: bool,
    pub options: &'a CertificateOptions,
}

impl Folder<'_> {
    /// Changes the group, and writes the folder.
    pub async fn enroll(
        &self,
        client: Requests<'_>,
        facts: &GroupFacts,
        purpose: EnrollmentPurpose,
    ) -> Result<CommandOutput> {
        let Self { name, out, options, .. } = *self;
        let password = options.pkcs12.then(|| files::given_password(options.password_file.as_deref()));
        let password = password.transpose()?;
        let facts = facts.get(client).await?;
        let ClientDetails { certificate: previous, keys, .. } =
            client.client_record(&facts.status, name).await?.unwrap_or_default().details;
        let is_plain = self.is_plain && previous.as_ref().is_none_or(|it| it.used_by != CertificateUse::Kmip);
        let (used_by, default_days) = match is_plain {
            true => (CertificateUse::Module, MODULE_DAYS),
            false => (self.used_by(&purpose, previous.as_ref()), DEFAULT_DAYS),
        };
        // The change can revoke the client's old key, so no request may stand between it and the new folder.
        let contents = contents_of(facts, name, &purpose);
        let (source, key) = self.source(previous, default_days).await?;

        let enrollment = Enrollment { name: name.clone(), purpose, source, used_by };
        let (certificate, topology) = match (client.objects()?.enroll(&enrollment).await, &key) {
            (Err(failure), Some(key)) => return Err(key.fail(failure)),
            (answer, _) => answer?,
        };
        let write = async {
            let authorities = &contents.kmip_authorities;
            let mut files = vec![NewFile::public(CERTIFICATE, to_pem("CERTIFICATE", &certificate))];
            if used_by == CertificateUse::Kmip && !out.join(CONFIG).exists() {
                files.push(NewFile::public(AUTHORITY, certificates_pem(authorities)));
            } else {
                let authority = crate::encoding::authority_pem_with(&topology, authorities);
                files.extend([
                    NewFile::public(AUTHORITY, authority),
                    NewFile::public(CONFIG, contents.config()),
                ]);
            }
            if let (Some(password), Some(key)) = (password, &key) {
                let issuer = authorities.first().unwrap_or(&topology.authority);
                files.extend(pkcs12_files(name, [key.key(), &certificate, issuer], password)?);
            }
            let names = files.iter().map(|file| file.name).chain(key.as_ref().map(|_| KEY));
            let shown: Vec<_> = names.map(|file| (meaning(file), out.join(file))).collect();
            match key {
                Some(key) => on_disk(move || key.complete(&files)).await?,
                None => self.update(files, &certificate)?,
            }
            Ok::<_, CommandError>(shown)
        };
        let help =
            "the group has the new certificate. To complete the folder, run the same command again".into();
        let files = write.await.map_err(|error| CommandError { help, ..error })?;
        let details = match &enrollment.purpose {
            // Nothing of a plain client ends, so its command needs no further answer.
            EnrollmentPurpose::Add(new) if is_plain => {
                ClientDetails { keys: Some(new.keys), ..Default::default() }
            }
            EnrollmentPurpose::Renew { .. } if is_plain => ClientDetails { keys, ..Default::default() },
            _ => {
                let help =
                    format!("the folder {} is complete: see 'keyraft client show {name}'", out.display());
                let after = client.client_record(&facts.status, name).await;
                after.map_err(|failure| CommandError { help, ..failure.into() })?.unwrap_or_default().details
            }
        };
        Ok(enrolled_client(&EnrolledClient {
            enrollment,
            details,
            folder: out,
            files,
            contents,
            kmip_servers: facts.kmip_servers.clone(),
        }))
    }

    fn used_by(&self, purpose: &EnrollmentPurpose, previous: Option<&ClientCertificate>) -> CertificateUse {
        let CertificateOptions { csr, certificate, days, pkcs12, .. } = self.options;
        let wanted =
            if self.is_for_kmip || certificate.is_some() && matches!(purpose, EnrollmentPurpose::Add(_)) {
                CertificateUse::Kmip
            } else if csr.is_some() || certificate.is_some() || days.is_some() || *pkcs12 {
                CertificateUse::Both
            } else {
                CertificateUse::Module
            };
        previous.map_or(wanted, |previous| previous.used_by.max(wanted))
    }

    /// What the group is asked to list, and the new key unless the client has its own.
    async fn source(
        &self,
        previous: Option<ClientCertificate>,
        default_days: u16,
    ) -> Result<(CertificateSource, Option<NewCredentials>)> {
        let (days, password) =
            (self.options.days.unwrap_or(default_days), self.options.password_file.as_deref());
        if let Some(path) = &self.options.certificate {
            let certificate = files::read_certificate(path, password)?;
            let described = describe(&certificate, CertificateUse::Kmip).map_err(|why| {
                let what = format!("--certificate {}: {why}", path.display());
                CommandError::usage(what, "use another certificate")
            })?;
            self.prepare_for_own_key(described.tls.0)?;
            return Ok((CertificateSource::Existing(certificate), None));
        }
        if let Some(path) = &self.options.csr {
            let (public_key, subject) = files::read_request(path, password)?;
            self.prepare_for_own_key(Fingerprint::of(&public_key).0)?;
            return Ok((CertificateSource::Issue { public_key, subject, days }, None));
        }
        let (kept_type, subject) = previous.map(|it| (it.key_type, it.subject)).unzip();
        let key_type = self.options.key_type.or(kept_type).unwrap_or(KeyAlgorithm::Ec(Curve::P256));
        let (out, owner) = (self.out.to_owned(), format!("client-{}", self.name));
        let generate = move || files::generate_key(key_type);
        let new = on_disk(move || {
            NewCredentials::begin_with(&out, &owner, CONFIG, &[PKCS12, PKCS12_PASSWORD], generate)
        })
        .await?;
        let public_key = files::public_key(new.key())?;
        if self.options.key_type.is_some()
            && PublicKey::parse(&public_key).map(|key| key.algorithm()) != Some(key_type)
        {
            let what = format!(
                "an unfinished command has left a key in {} that is not {key_type}",
                self.out.display()
            );
            return Err(CommandError::usage(what, "repeat that command, or use another directory for --out"));
        }
        Ok((CertificateSource::Issue { public_key, subject, days }, Some(new)))
    }

    /// Files are replaced only in a folder whose certificate has the key with this fingerprint.
    fn prepare_for_own_key(&self, fingerprint: [u8; 32]) -> Result<()> {
        let present = self.present_certificate().and_then(|der| describe(&der, CertificateUse::Kmip).ok());
        let is_own = present.is_some_and(|present| present.tls.0 == fingerprint);
        Ok(prepare_folder(self.out, if is_own { &[] } else { &[CERTIFICATE, AUTHORITY, CONFIG] })?)
    }

    fn present_certificate(&self) -> Option<Vec<u8>> {
        files::read_certificate(&self.out.join(CERTIFICATE), None).ok()
    }

    /// Leaves a client.toml as its owner has edited it, and an unchanged certificate with its chain.
    fn update(&self, mut files: Vec<NewFile>, certificate: &[u8]) -> Result<()> {
        files.retain(|file| match file.name {
            CONFIG => !self.out.join(CONFIG).exists(),
            CERTIFICATE => self.present_certificate().as_deref() != Some(certificate),
            _ => true,
        });
        Ok(files.iter().try_for_each(|file| file.write(self.out))?)
    }
}

/// Waits for the disk on another thread, so that `apply` goes on with other clients, whose folders share the syncs.
async fn on_disk<T: Send + 'static>(write: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    spawn_blocking(write).await.map_err(|error| CommandError::io("writing a client's folder", &error))?
}

/// A partition that the enrollment creates is for KMIP, and its token is not named.
fn contents_of(facts: &Facts, name: &Name, purpose: &EnrollmentPurpose) -> FolderContents {
    let client = Principal::of_application(name);
    let is_own = |row: &&PartitionRow| match purpose {
        EnrollmentPurpose::Add(new) => Some(&row.name) == new.partition.as_ref(),
        EnrollmentPurpose::Renew { .. } => row.grants.iter().any(|(granted, _)| *granted == client),
    };
    facts.contents.with_partitions(facts.partitions.iter().filter(is_own))
}

/// Certificates (DER) as a PEM file.
pub(crate) fn certificates_pem(certificates: &[Vec<u8>]) -> String {
    certificates.iter().map(|der| to_pem("CERTIFICATE", der)).collect()
}

fn pkcs12_files(name: &Name, contents: [&[u8]; 3], given: Option<Zeroizing<String>>) -> Result<Vec<NewFile>> {
    let mut files = Vec::new();
    let password = match given {
        Some(password) => password,
        None => {
            let mut random = Zeroizing::new([0; 16]);
            secret::fill_random(&mut *random)?;
            files.push(NewFile::secret(PKCS12_PASSWORD, hex(&*random).into_bytes()));
            hex(&*random).into()
        }
    };
    let bytes = files::pkcs12(&name.to_string(), contents, &password).map_err(CommandError::unexpected)?;
    files.insert(0, NewFile::secret(PKCS12, bytes));
    Ok(files)
}

/// What products call a file.
fn meaning(file: &str) -> &'static str {
    match file {
        CERTIFICATE => "client certificate",
        AUTHORITY => "CA certificate",
        KEY => "client key",
        PKCS12 => "key store",
        PKCS12_PASSWORD => "key store password",
        _ => "module configuration",
    }
}

/// A client that has got a certificate, with its record afterwards.
struct EnrolledClient<'a> {
    enrollment: Enrollment,
    details: ClientDetails,
    folder: &'a Path,
    /// The files there, each with its meaning.
    files: Vec<(&'static str, PathBuf)>,
    contents: FolderContents,
    /// The addresses of the members' KMIP ports.
    kmip_servers: Vec<String>,
}

/// `client add` and `client renew`.
fn enrolled_client(client: &EnrolledClient<'_>) -> CommandOutput {
    let EnrolledClient { details, files, kmip_servers, .. } = client;
    let Enrollment { name, purpose, used_by, .. } = &client.enrollment;
    let mut lines: Vec<_> =
        files.iter().map(|(meaning, path)| (*meaning, path.display().to_string())).collect();
    let mut json = Enrolled::new(client, &lines);
    if let EnrollmentPurpose::Add(new) = purpose {
        json.partition = Some(new.partition.as_ref().unwrap_or(name).clone());
    }
    if client.enrollment.is_plain() {
        return CommandOutput::new(plain_text(client), json);
    }
    let now = Clock.unix();
    let mut text = match (purpose, details.end_of_key_in_use().or(details.overlap_end(now))) {
        (EnrollmentPurpose::Add(new), _) => {
            let partition = new.partition.as_ref().unwrap_or(name);
            let login = match new.login {
                LoginMethod::Certificate => "none is needed, and any is accepted",
                LoginMethod::Pin => "any user, and the partition's user PIN",
            };
            lines.push(("user and password", login.into()));
            format!(
                "the client {name} was added as {} of the partition {partition}{}, with {} keys",
                new.role,
                GrantScope::clause(new.scope.as_ref()),
                new.keys
            )
        }
        (EnrollmentPurpose::Renew { .. }, Some(end)) => {
            let verb = if end > now { "works" } else { "worked" };
            format!("the client {name} has a new certificate. Its old key {verb} until {}", format_utc(end))
        }
        (EnrollmentPurpose::Renew { .. }, None) => {
            format!("the client {name} has a new certificate. Members accept only certificates with its key")
        }
    };
    if *used_by != CertificateUse::Module && !kmip_servers.is_empty() {
        lines.push(("KMIP servers", printable(&kmip_servers.join(", "))));
    }
    let table = name_value_table(lines.into_iter().map(|(name, value)| [name.into(), value]));
    text.push_str(&format!(". Give it these settings, and keep its key secret:\n\n{table}\n\n"));
    if *used_by != CertificateUse::Kmip {
        text.push_str(&format!(
            "Copy the folder to its machine, and set KEYRAFT_CONFIG to the path of {CONFIG} there.\n"
        ));
        text.extend(
            client.contents.token_uris.iter().map(|uri| format!("It finds a key as {uri};object=LABEL\n")),
        );
    }
    text.extend(details.expires().map(|end| format!("The certificate expires at {}. ", format_utc(end))));
    text.push_str("Earlier backups do not know this certificate: run 'keyraft backup create'");
    if *used_by == CertificateUse::Kmip && kmip_servers.is_empty() {
        let warning = "no member that has answered has a KMIP port: add kmip = \"0.0.0.0:5696\" to [member] in each \
                       keyraft.toml, and restart the members one by one";
        text.push_str(&format!("\nwarning: {warning}"));
        json.warning = Some(warning);
    }
    CommandOutput { warnings: output::names(json.warning), ..CommandOutput::new(text, json) }
}

/// A client of the module needs only its folder, and none of the settings for KMIP.
fn plain_text(client: &EnrolledClient<'_>) -> String {
    let (done, uris): (String, &[String]) = match &client.enrollment.purpose {
        EnrollmentPurpose::Add(new) => match &new.partition {
            Some(partition)
                if *partition != default_partition()
                    || new.role != ClientRole::Officer
                    || new.scope.is_some() =>
            {
                (
                    format!(
                        "was added as {} of the partition {partition}{}",
                        new.role,
                        GrantScope::clause(new.scope.as_ref())
                    ),
                    client.contents.token_uris.as_slice(),
                )
            }
            _ => ("was added".to_string(), &[][..]),
        },
        EnrollmentPurpose::Renew { .. } => {
            ("has a new key in place of its old one".to_string(), client.contents.token_uris.as_slice())
        }
    };
    let mut text = format!(
        "the client {} {done}. Copy {} to its machine in a way that keeps {KEY} secret, and set \
         KEYRAFT_CONFIG to the path of {CONFIG} there",
        client.enrollment.name,
        client.folder.display()
    );
    text.extend(uris.iter().map(|uri| format!("\nIt finds a key as {uri};object=LABEL")));
    text
}

fields! {
    struct Enrolled(it: &EnrolledClient<'_>, files: &[(&str, String)]) {
        client: Name = it.enrollment.name.clone(),
        folder: String = it.folder.display().to_string(),
        members: Vec<String> = it.contents.members.clone(),
        uris: Vec<String> = it.contents.token_uris.clone(),
        files: BTreeMap<String, String> =
            files.iter().map(|(what, path)| (what.to_lowercase().replace(' ', "_"), path.clone())).collect(),
        kmip_servers: Vec<String> = it.kmip_servers.clone(),
        #[serde(flatten)] details: DetailFields = DetailFields::new(Some(&it.details)),
        #[serde(skip_serializing_if = "Option::is_none")] partition: Option<Name> = None,
        #[serde(skip_serializing_if = "Option::is_none")] warning: Option<&'static str> = None,
    }
    pub(crate) struct DetailFields(details: Option<&ClientDetails>) {
        keys: Option<String> = details.and_then(|it| it.keys).map(|keys| keys.to_string()),
        expires: Option<String> = details.and_then(ClientDetails::expires).map(format_utc),
        overlap_ends: Option<String> = details.and_then(|it| it.overlap_end(Clock.unix())).map(format_utc),
    }
}

// `client add`.

/// Options of `client add`.
#[derive(Debug, Args)]
pub struct ClientAdd {
    /// Name of the application: 1 to 64 characters of a-z, 0-9 and '-'
    pub name: ApplicationName,
    /// Directory for the new files key.pem, certificate.pem, authority.pem and, for the PKCS#11 module, client.toml.
    /// With --kmip or --certificate, the default is ./NAME
    #[arg(long, value_name = "DIR", required_unless_present_any = ["kmip", "certificate", "http"])]
    pub out: Option<PathBuf>,
    /// Use the defaults for a KMIP client: a new partition NAME, login by certificate, readable keys, and a
    /// certificate for ten years
    #[arg(long, conflicts_with = "host_config")]
    pub kmip: bool,
    /// Add a client that only uses the HTTP port, with access tokens or JWTs. It gets no folder, and needs no PIN. Without
    /// --partition, it is the officer of a new partition NAME
    #[arg(long, conflicts_with_all = ["out", "kmip", "host_config", "keys", "replace", "encrypted", "key_type", "days"])]
    pub http: bool,
    /// Bind the application to this host configuration
    #[arg(long, value_name = "NAME")]
    pub host_config: Option<Name>,
    /// Give the client access to this existing partition only. Without --partition, --kmip and --http, the client is
    /// an officer of the partition 'default'
    #[arg(long, value_name = "NAME")]
    pub partition: Option<Name>,
    /// The client's role in the partition of --partition. By default user, or officer with --kmip
    #[arg(long, value_name = "user|officer", requires = "partition", value_parser = values::parse_role)]
    pub role: Option<ClientRole>,
    #[command(flatten)]
    pub allow: Allow,
    /// Whether the client can fetch the values of the keys that it creates by KMIP. By default protected, or readable
    /// with --kmip
    #[arg(long, value_name = "readable|protected", value_parser = values::parse_keys)]
    pub keys: Option<KeyDefaults>,
    /// Give an existing application a new TLS key. Its old folder stops working. Its roles, settings and objects stay
    #[arg(long, conflicts_with_all = ["host_config", "partition", "role", "allow", "keys"])]
    pub replace: bool,
    #[command(flatten)]
    pub options: CertificateOptions,
}

fn purpose_of(add: &ClientAdd) -> Result<EnrollmentPurpose> {
    if add.replace {
        return Ok(EnrollmentPurpose::Renew { overlap_seconds: 0 });
    }
    let (partition, login, keys) = if add.kmip {
        (None, LoginMethod::Certificate, KeyDefaults::Readable)
    } else if add.http {
        (None, LoginMethod::Certificate, KeyDefaults::Protected)
    } else {
        (Some(default_partition()), LoginMethod::Pin, KeyDefaults::Protected)
    };
    let role = if add.kmip || add.partition.is_none() { ClientRole::Officer } else { ClientRole::User };
    let role = add.role.unwrap_or(role);
    Ok(EnrollmentPurpose::Add(NewClient {
        partition: add.partition.clone().or(partition),
        role,
        host_config: add.host_config.clone(),
        login,
        keys: add.keys.unwrap_or(keys),
        scope: add.allow.scope(role)?,
    }))
}

pub(crate) async fn add_or_replace(client: Requests<'_>, add: &ClientAdd) -> Result<CommandOutput> {
    let ClientAdd { name, options, .. } = add;
    let out = &add.out.clone().unwrap_or_else(|| name.to_string().into());
    let is_plain = !add.kmip && add.keys.is_none() && *options == CertificateOptions::default();
    match purpose_of(add)? {
        EnrollmentPurpose::Add(new) if add.http => super::http_logins::add(client, name, new).await,
        purpose => {
            Folder { name, out, is_for_kmip: add.kmip, is_plain, options }
                .enroll(client, &GroupFacts::default(), purpose)
                .await
        }
    }
}

/// `client add` for an officer of `default`.
pub(crate) async fn add_client(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    host_config: Option<Name>,
) -> Result<CommandOutput> {
    let add = ClientAdd {
        name: name.clone(),
        out: Some(out.into()),
        kmip: false,
        http: false,
        host_config,
        partition: None,
        role: None,
        allow: Allow::default(),
        keys: None,
        replace: false,
        options: CertificateOptions::default(),
    };
    add_or_replace(client, &add).await
}

/// A new folder for a client of a restored group. Its old keys have to stay valid without an end, which an enrollment
/// cannot ask for.
pub(crate) async fn certify_client(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    purpose: &Certification,
) -> Result<CommandOutput> {
    let objects = client.objects()?;
    let contents = FolderContents::read(client, &client.partitions_of(name).await?).await?;
    let new = NewCredentials::begin(out, &format!("client-{name}"), CONFIG)?;
    let answer = objects.certify(name, &new.signing_request()?, purpose).await;
    new.finish(answer, &contents.config(), &contents.kmip_authorities)?;
    Ok(CommandOutput::done(format!("the client {name} has the new folder {}", out.display())))
}
