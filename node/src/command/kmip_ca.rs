//! `kmip-ca`: replaces the CA of the KMIP ports in two steps.

use crate::cli::KmipCaCommand;
use crate::encoding::{hex, to_pem};
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::CommandOutput;
use crate::time_format::format_utc;
use aws_lc_rs::digest::{SHA256, digest};
use keyraft_core::domain::FeatureLevel;
use keyraft_engine::transport::pki;
use keyraft_protocol::{ExpiryKind, KmipAuthorityRequest as Request, typed};
use serde_json::json;

pub(super) async fn run(
    client: Requests<'_>,
    command: &KmipCaCommand,
) -> Result<CommandOutput, CommandError> {
    let (level, needed) =
        (client.request(typed::status_at_read_index()).await?.feature_level, FeatureLevel::SIXTH);
    if level < needed {
        let what = format!("the KMIP CA needs feature level {needed}, and the group is at level {level}");
        return Err(CommandError::new(Exit::Refused, what, "upgrade all members"));
    }
    let request = match command {
        KmipCaCommand::Show => Request::Show,
        KmipCaCommand::Create => Request::Create,
        KmipCaCommand::Activate => {
            let authorities = client.request(typed::kmip_authority(Request::Show)).await?;
            let next = authorities.get(1).ok_or_else(|| {
                let what = "there is no next KMIP CA: none was created since the last activation or removal of a member";
                CommandError::new(Exit::NotFound, what, "run 'keyraft kmip-ca create', and give it to the clients")
            })?;
            Request::Activate(pki::fingerprint(next).map_err(CommandError::unexpected)?)
        }
    };
    let authorities = client.request(typed::kmip_authority(request)).await?;
    let (mut lines, mut json) = (Vec::new(), json!({"next": null}));
    for (role, der) in ["current", "next"].into_iter().zip(&authorities) {
        let end = pki::kmip::expiry(ExpiryKind::KmipAuthority, der).map_err(CommandError::unexpected)?;
        let (expires, sha256) = (format_utc(end.at), hex(digest(&SHA256, der).as_ref()));
        lines.push(format!("{role}: {}, expires {expires}\n  SHA-256 {sha256}", end.name));
        json[role] = json!({"subject": end.name, "expires": expires, "sha256": sha256, "certificate": to_pem("CERTIFICATE", der)});
    }
    let hand_out = "Give all KMIP clients the output of 'keyraft client authority --kmip'";
    if authorities.len() > 1 {
        lines.push(format!("{hand_out}, then run 'keyraft kmip-ca activate'"));
    } else if matches!(command, KmipCaCommand::Activate) {
        lines.push(format!("{hand_out} again, to end their trust in the old CA.\nCreate a backup, because older ones restore the old CA"));
    }
    Ok(CommandOutput { text: lines.join("\n"), json })
}
