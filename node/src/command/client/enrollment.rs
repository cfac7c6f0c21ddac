//! `client renew`, and `client add` with the options of feature level 6. Each is one change, and can be repeated.

use super::client_files;
use super::credentials::{self, NewCredentials, NewFile};
use crate::cli::{CertificateOptions, ClientAdd};
use crate::client_folder::{CONFIG, kmip_authorities};
use crate::encoding::{hex, to_pem};
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput, EnrolledClient};
use crate::secret;
use keyraft_client::config::ClientFile;
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, KEY};
use keyraft_core::domain::{
    CertificateUse, ClientCertificate, ClientRole, Curve, FeatureLevel, KeyAlgorithm, KeyDefaults,
    LoginMethod, Name, NewClient, PartitionId,
};
use keyraft_core::key_encoding::PublicKey;
use keyraft_engine::transport::client_certificate::describe;
use keyraft_protocol::{CertificateSource, Enrollment, EnrollmentPurpose, typed};
use std::path::Path;
use zeroize::Zeroizing;

/// Ten years.
const DEFAULT_DAYS: u16 = 3653;
const PKCS12: &str = "client.p12";
const PKCS12_PASSWORD: &str = "client.p12.password";

/// A client's new folder, as the command line describes it.
pub(super) struct Folder<'a> {
    pub name: &'a Name,
    pub out: &'a Path,
    pub is_for_kmip: bool,
    pub options: &'a CertificateOptions,
}

/// What `client add` asks for.
pub(super) fn purpose_of(add: &ClientAdd) -> EnrollmentPurpose {
    if add.replace {
        return EnrollmentPurpose::Renew { overlap_seconds: 0 };
    }
    let (partition, login, keys) = if add.kmip {
        (None, LoginMethod::Certificate, KeyDefaults::Readable)
    } else {
        (
            Some(PartitionId::DEFAULT_NAME.parse().expect("is a name")),
            LoginMethod::Pin,
            KeyDefaults::Protected,
        )
    };
    let role = if add.kmip || add.partition.is_none() { ClientRole::Officer } else { ClientRole::User };
    EnrollmentPurpose::Add(NewClient {
        partition: add.partition.clone().or(partition),
        role: add.role.unwrap_or(role),
        host_config: add.host_config.clone(),
        login,
        keys: add.keys.unwrap_or(keys),
    })
}

/// True if a client has only KMIP's files, so that a folder for the module would be of no use to it.
pub(crate) async fn is_kmip_client(client: Requests<'_>, name: &Name) -> Result<bool, CommandError> {
    let all = client.request_if_allowed(&client.status().await?, typed::client_details()).await?;
    Ok(all
        .and_then(|mut all| all.remove(name)?.certificate)
        .is_some_and(|it| it.used_by == CertificateUse::Kmip))
}

impl Folder<'_> {
    /// Changes the group, and writes the folder.
    pub async fn enroll(
        &self,
        client: Requests<'_>,
        purpose: EnrollmentPurpose,
    ) -> Result<CommandOutput, CommandError> {
        let Self { name, out, options, .. } = *self;
        let password = options.pkcs12.then(|| client_files::given_password(options.password_file.as_deref()));
        let password = password.transpose()?;
        let members = client.objects()?.settings().await?.members;
        let members: Vec<String> = members.into_values().map(|member| member.address).collect();
        check_level(client.status().await?.feature_level)?;
        let previous =
            client.request(typed::client_details()).await?.remove(name).and_then(|it| it.certificate);
        let used_by = self.used_by(&purpose, previous.as_ref());
        let kmip_servers = client.request(typed::certificates()).await?.ports;
        let (source, key) = self.source(previous)?;

        let enrollment = Enrollment { name: name.clone(), purpose, source, used_by };
        let (certificate, topology) = match (client.objects()?.enroll(&enrollment).await, &key) {
            (Err(failure), Some(key)) => return Err(key.fail(failure)),
            (answer, _) => answer?,
        };
        let finish = async {
            let details = client.request(typed::client_details()).await?.remove(name).unwrap_or_default();
            let authorities = kmip_authorities(client).await?;
            let mut files = vec![NewFile::public(CERTIFICATE, to_pem("CERTIFICATE", &certificate))];
            if used_by == CertificateUse::Kmip && !out.join(CONFIG).exists() {
                files.push(NewFile::public(AUTHORITY, certificates_pem(&authorities)));
            } else {
                files.push(NewFile::public(
                    AUTHORITY,
                    crate::encoding::authority_pem_with(&topology, &authorities),
                ));
                files.push(NewFile::public(
                    CONFIG,
                    ClientFile::of_folder(Path::new(""), &members, None).to_toml(),
                ));
            }
            if let (Some(password), Some(key)) = (password, &key) {
                let issuer = authorities.first().unwrap_or(&topology.authority);
                files.extend(pkcs12_files(name, [key.key(), &certificate, issuer], password)?);
            }
            let names = files.iter().map(|file| file.name).chain(key.as_ref().map(|_| KEY));
            let shown = names.map(|file| (meaning(file), out.join(file))).collect();
            match key {
                Some(key) => key.complete(&files)?,
                None => self.update(files, &certificate)?,
            }
            Ok(output::enrolled_client(&EnrolledClient {
                enrollment,
                details,
                folder: out,
                files: shown,
                members,
                kmip_servers,
            }))
        };
        let help =
            "the group has the new certificate. To complete the folder, run the same command again".into();
        finish.await.map_err(|error: CommandError| CommandError { help, ..error })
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
    fn source(
        &self,
        previous: Option<ClientCertificate>,
    ) -> Result<(CertificateSource, Option<NewCredentials>), CommandError> {
        let (days, password) =
            (self.options.days.unwrap_or(DEFAULT_DAYS), self.options.password_file.as_deref());
        if let Some(path) = &self.options.certificate {
            let certificate = client_files::read_certificate(path, password)?;
            let described = describe(&certificate, CertificateUse::Kmip).map_err(|why| {
                CommandError::usage(
                    format!("--certificate {}: {why}", path.display()),
                    "use another certificate",
                )
            })?;
            self.prepare_for_own_key(described.tls.0)?;
            return Ok((CertificateSource::Existing(certificate), None));
        }
        if let Some(path) = &self.options.csr {
            let (public_key, subject) = client_files::read_request(path, password)?;
            self.prepare_for_own_key(openssl::sha::sha256(&public_key))?;
            return Ok((CertificateSource::Issue { public_key, subject, days }, None));
        }
        let (kept_type, subject) = previous.map(|it| (it.key_type, it.subject)).unzip();
        let key_type = self.options.key_type.or(kept_type).unwrap_or(KeyAlgorithm::Ec(Curve::P256));
        let (owner, generate) = (format!("client-{}", self.name), || client_files::generate_key(key_type));
        let new = NewCredentials::begin_with(self.out, &owner, CONFIG, &[PKCS12, PKCS12_PASSWORD], generate)?;
        let public_key = client_files::public_key(new.key())?;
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
    fn prepare_for_own_key(&self, fingerprint: [u8; 32]) -> Result<(), CommandError> {
        let present = self.present_certificate().and_then(|der| describe(&der, CertificateUse::Kmip).ok());
        let is_own = present.is_some_and(|present| present.tls.0 == fingerprint);
        credentials::prepare_folder(self.out, if is_own { &[] } else { &[CERTIFICATE, AUTHORITY, CONFIG] })
    }

    fn present_certificate(&self) -> Option<Vec<u8>> {
        client_files::read_certificate(&self.out.join(CERTIFICATE), None).ok()
    }

    /// Leaves a client.toml as its owner has edited it, and an unchanged certificate with its chain.
    fn update(&self, mut files: Vec<NewFile>, certificate: &[u8]) -> Result<(), CommandError> {
        files.retain(|file| match file.name {
            CONFIG => !self.out.join(CONFIG).exists(),
            CERTIFICATE => self.present_certificate().as_deref() != Some(certificate),
            _ => true,
        });
        files.iter().try_for_each(|file| file.write(self.out))
    }
}

/// Certificates (DER) as a PEM file.
pub(super) fn certificates_pem(certificates: &[Vec<u8>]) -> String {
    certificates.iter().map(|der| to_pem("CERTIFICATE", der)).collect()
}

fn check_level(level: FeatureLevel) -> Result<(), CommandError> {
    if level >= FeatureLevel::SIXTH {
        return Ok(());
    }
    let what = format!("this needs feature level {}, and the group is at level {level}", FeatureLevel::SIXTH);
    Err(CommandError::new(Exit::Refused, what, "upgrade all members"))
}

fn pkcs12_files(
    name: &Name,
    contents: [&[u8]; 3],
    given: Option<Zeroizing<String>>,
) -> Result<Vec<NewFile>, CommandError> {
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
    let bytes =
        client_files::pkcs12(&name.to_string(), contents, &password).map_err(CommandError::unexpected)?;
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
