//! The ends of certificates, and what to do before them.

use super::finding::{Cause, Finding};
use super::printable;
use keyraft_client::clock::UnixMillis;
use keyraft_client::limits::EXPIRY_WARNING;
use keyraft_client::protocol::{CertificateReport, Expiry, ExpiryKind};
use keyraft_client::time_format::format_utc;

/// How many of the certificates of clients the status names. A group can have thousands.
pub const CLIENTS_NAMED_MAX: usize = 20;
const DAY_MS: u64 = 86_400_000;

/// What makes clients refuse a KMIP port now, and the notes.
pub fn findings(report: &CertificateReport) -> (Vec<Finding>, Vec<String>) {
    let (mut problems, mut notes, mut of_clients) = (Vec::new(), Vec::new(), 0);
    for expiry @ Expiry { kind, name, at } in &report.expiries {
        let Some(text) = warning(expiry, report.now) else { continue };
        let stops_port =
            at.0 < report.now.0 && (kind.member().is_some() || *kind == ExpiryKind::KmipAuthority);
        if stops_port {
            problems.push(Cause::Expired(kind.label(), name.clone()).finding(kind.member(), text));
            continue;
        }
        of_clients += usize::from(is_of_client(*kind));
        if !is_of_client(*kind) || of_clients <= CLIENTS_NAMED_MAX {
            notes.push(text);
        }
    }
    let more = of_clients.saturating_sub(CLIENTS_NAMED_MAX);
    notes.extend((more > 0).then(|| {
        format!("{more} more certificates of clients end soon or have ended: see 'keyraft client list'")
    }));
    notes.extend(report.problems.iter().map(|(member, why)| {
        format!("the KMIP port of {member} cannot replace its certificate: {}", printable(why))
    }));
    notes.extend(report.newer_than_backup.iter().take(CLIENTS_NAMED_MAX).map(|client| {
            format!(
                "the last backup lacks the certificate of the client {client}, so a restored group would refuse it: \
                 run 'keyraft backup create FILE'"
            )
        }));
    let more = report.newer_than_backup.len().saturating_sub(CLIENTS_NAMED_MAX);
    notes
        .extend((more > 0).then(|| format!("the last backup lacks the certificates of {more} more clients")));
    (problems, notes)
}

/// True for the kinds that grow with the number of clients.
pub fn is_of_client(kind: ExpiryKind) -> bool {
    matches!(kind, ExpiryKind::Client | ExpiryKind::Overlap | ExpiryKind::OverlapUnused)
}

/// Negative from the moment of its end.
pub fn days_left(expiry: &Expiry, now: UnixMillis) -> i128 {
    (i128::from(expiry.at.0) - i128::from(now.0)).div_euclid(DAY_MS.into())
}

pub fn date(at: UnixMillis) -> String {
    format_utc(at).split('T').next().unwrap_or_default().into()
}

/// What a person has to do, once the end is near.
pub fn warning(Expiry { kind, name, at }: &Expiry, now: UnixMillis) -> Option<String> {
    let when = match at.0.checked_sub(now.0) {
        None => format!("expired on {}", date(*at)),
        Some(left) if u128::from(left) > EXPIRY_WARNING.as_millis() => return None,
        Some(..=DAY_MS) => format!("expires within a day ({})", format_utc(*at)),
        Some(left) => format!("expires in {} days ({})", left.div_ceil(DAY_MS), date(*at)),
    };
    let name = printable(name);
    Some(match kind {
        ExpiryKind::KmipAuthority => format!("the KMIP CA {when}: replace it with 'keyraft kmip-ca create'"),
        ExpiryKind::KmipPort(member) => {
            format!("the KMIP certificate of {member} {when}, and was not renewed: run 'keyraft check' there")
        }
        ExpiryKind::KmipOwn(member) => format!(
            "the KMIP certificate '{name}' of {member} {when}: replace it in the file of member.kmip_certificate, \
             without a restart"
        ),
        ExpiryKind::Client => format!(
            "the certificate of the client {name} {when}: run 'keyraft client renew {name} --out DIR', and install \
             the new one"
        ),
        ExpiryKind::OverlapUnused => format!(
            "the old certificate of the client {name} {when}, and the client has not used its new one: install \
             that, or run 'keyraft client renew {name} --out DIR'"
        ),
        ExpiryKind::Overlap => return None,
    })
}
