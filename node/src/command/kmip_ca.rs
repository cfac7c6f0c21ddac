//! `kmip-ca`: replaces the CA of the KMIP and HTTP ports in two steps.

use super::prelude::*;
use crate::encoding::to_pem;
use keyraft_core::domain::Fingerprint;
use keyraft_engine::transport::pki;
use keyraft_protocol::{ExpiryKind, KmipAuthorityRequest as Request};

/// Show or replace the CA that KMIP and HTTP clients trust
#[derive(Debug, Subcommand)]
pub enum KmipCaCommand {
    /// Show the current CA, and the next one if there is one
    Show,
    /// Create the next CA, so that clients can get it in advance. The ports keep using the current CA
    Create,
    /// Switch all KMIP and HTTP ports to the next CA. Clients that do not trust that CA can no longer connect
    Activate,
}

impl Action for KmipCaCommand {
    const TASK: Task = Task::ManageGroup(9);
    const EXAMPLES: &[&str] = &["kmip-ca show", "kmip-ca create", "kmip-ca activate"];

    fn question(&self) -> Option<String> {
        matches!(self, Self::Activate)
            .then(|| "locks out all KMIP and HTTP clients that lack the new CA".into())
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let request = match self {
            Self::Show => Request::Show,
            Self::Create => Request::Create,
            Self::Activate => {
                let authorities = client.request(typed::kmip_authority(Request::Show)).await?;
                let next = authorities.get(1).ok_or_else(|| {
                let what = "there is no next KMIP CA: none was created since the last activation or removal of a member";
                CommandError::new(Exit::NotFound, what, "run 'keyraft kmip-ca create', and give it to the clients")
            })?;
                Request::Activate(pki::fingerprint(next).map_err(CommandError::unexpected)?)
            }
        };
        let authorities = client.request(typed::kmip_authority(request)).await?;
        let (mut lines, mut shown) = (Vec::new(), Vec::new());
        for (role, der) in ["current", "next"].into_iter().zip(&authorities) {
            let end = pki::kmip::expiry(ExpiryKind::KmipAuthority, der).map_err(CommandError::unexpected)?;
            let (expires, sha256) = (format_utc(end.at), hex(&Fingerprint::of(der).0));
            lines.push(format!("{role}: {}, expires {expires}\n  SHA-256 {sha256}", end.name));
            shown.push(Authority {
                subject: end.name,
                expires,
                sha256,
                certificate: to_pem("CERTIFICATE", der),
            });
        }
        let hand_out =
            "Give all KMIP and HTTP clients the output of 'keyraft client authority --kmip' or '--http'";
        if authorities.len() > 1 {
            lines.push(format!("{hand_out}, then run 'keyraft kmip-ca activate'"));
        } else if matches!(self, Self::Activate) {
            lines.push(format!("{hand_out} again, to end their trust in the old CA.\nCreate a backup, because older ones restore the old CA"));
        }
        let mut shown = shown.into_iter();
        Ok(CommandOutput::new(lines.join("\n"), Authorities { current: shown.next(), next: shown.next() }))
    }
}

fields! {
    struct Authorities { current: Option<Authority>, next: Option<Authority> }
    struct Authority { subject: String, expires: String, sha256: String, certificate: String }
}
