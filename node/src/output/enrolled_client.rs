//! What an operator enters in a product after `client add` and `client renew`.

use super::{CommandOutput, name_value_table, printable};
use crate::time_format::format_utc;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{CertificateUse, ClientDetails, LoginMethod};
use keyraft_protocol::{Enrollment, EnrollmentPurpose};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// A client that has got a certificate.
pub struct EnrolledClient<'a> {
    /// What the group was asked for.
    pub enrollment: Enrollment,
    /// The client's record afterwards.
    pub details: ClientDetails,
    /// Its folder.
    pub folder: &'a Path,
    /// The files there, each with its meaning.
    pub files: Vec<(&'static str, PathBuf)>,
    /// The addresses of the members.
    pub members: Vec<String>,
    /// Those of their KMIP ports.
    pub kmip_servers: Vec<String>,
}

/// `client add` and `client renew`.
pub fn enrolled_client(client: &EnrolledClient<'_>) -> CommandOutput {
    let EnrolledClient {
        enrollment: Enrollment { name, purpose, used_by, .. },
        details,
        folder,
        files,
        members,
        kmip_servers,
    } = client;
    let mut lines: Vec<_> =
        files.iter().map(|(meaning, path)| (*meaning, path.display().to_string())).collect();
    let paths: Value =
        lines.iter().map(|(meaning, path)| (meaning.to_lowercase().replace(' ', "_"), &**path)).collect();
    let json =
        json!({"client": name, "folder": folder.display().to_string(), "members": members, "files": paths});
    let mut json = with_details(json, Some(details));
    json["kmip_servers"] = json!(kmip_servers);
    let now = Clock.unix();
    let mut text = match (purpose, details.end_of_key_in_use().or(details.overlap_end(now))) {
        (EnrollmentPurpose::Add(new), _) => {
            let partition = new.partition.as_ref().unwrap_or(name);
            json["partition"] = json!(partition);
            let login = match new.login {
                LoginMethod::Certificate => "none is needed, and any is accepted",
                LoginMethod::Pin => "any user, and the partition's user PIN",
            };
            lines.push(("user and password", login.into()));
            format!(
                "the client {name} was added as {} of the partition {partition}, with {} keys",
                new.role, new.keys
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
    text.extend(details.expires().map(|end| format!("The certificate expires at {}. ", format_utc(end))));
    text.push_str("Earlier backups do not know this certificate: run 'keyraft backup create'");
    if *used_by == CertificateUse::Kmip && kmip_servers.is_empty() {
        let warning = "no member that has answered has a KMIP port: add kmip = \"0.0.0.0:5696\" to [member] in each \
                       keyraft.toml, and restart the members one by one";
        text.push_str(&format!("\nwarning: {warning}"));
        json["warning"] = warning.into();
    }
    CommandOutput { text, json }
}

/// Adds a client's record to its JSON object.
pub(super) fn with_details(mut json: Value, details: Option<&ClientDetails>) -> Value {
    json["keys"] = json!(details.and_then(|it| it.keys).map(|keys| keys.to_string()));
    json["expires"] = json!(details.and_then(ClientDetails::expires).map(format_utc));
    json["overlap_ends"] = json!(details.and_then(|it| it.overlap_end(Clock.unix())).map(format_utc));
    json
}
