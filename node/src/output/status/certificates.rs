//! The ends of certificates, and what to do before them.

use super::super::{printable, table};
use crate::time_format::format_utc;
use keyraft_core::clock::UnixMillis;
use keyraft_core::limits::EXPIRY_WARNING;
use keyraft_protocol::{CertificateReport, Expiry, ExpiryKind};

const DAY_MS: u64 = 86_400_000;

/// The part of `status` about certificates.
#[derive(Default)]
pub(super) struct CertificateView {
    /// What makes clients refuse a KMIP port now.
    pub problems: Vec<String>,
    pub notes: Vec<String>,
    /// A paragraph with the table. Empty for a group that does not use KMIP.
    pub text: String,
    pub json: Vec<CertificateFields>,
}

impl CertificateView {
    pub fn new(report: &CertificateReport) -> Self {
        let (mut view, mut rows) = (Self::default(), Vec::new());
        for expiry @ Expiry { kind, name, at } in &report.expiries {
            let (warning, member) =
                (warning(expiry, report.now), kind.member().map(|member| member.to_string()));
            let days_left = (i128::from(at.0) - i128::from(report.now.0)).div_euclid(DAY_MS.into());
            view.json.push(CertificateFields::new(expiry, days_left, warning.clone()));
            let stops_port = days_left < 0 && (member.is_some() || *kind == ExpiryKind::KmipAuthority);
            let list = if stops_port { &mut view.problems } else { &mut view.notes };
            list.extend(warning);
            rows.push(vec![kind.label().into(), member.unwrap_or_default(), date(*at), printable(name)]);
        }
        view.notes.extend(report.problems.iter().map(|(member, why)| {
            format!("the KMIP port of {member} cannot replace its certificate: {}", printable(why))
        }));
        view.notes.extend(report.newer_than_backup.iter().map(|client| {
            format!(
                "the last backup lacks the certificate of the client {client}, so a restored group would refuse it: \
                 run 'keyraft backup create FILE'"
            )
        }));
        if report.expiries.iter().any(|expiry| expiry.kind != ExpiryKind::KmipAuthority) {
            view.text =
                format!("\n\n{}", table(&["CERTIFICATE", "AT", "VALID UNTIL", "NAME"], rows.into_iter()));
        }
        view
    }
}

fn date(at: UnixMillis) -> String {
    format_utc(at).split('T').next().unwrap_or_default().into()
}

/// What a person has to do, once the end is near.
fn warning(Expiry { kind, name, at }: &Expiry, now: UnixMillis) -> Option<String> {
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

fields! {
    pub(crate) struct CertificateFields(expiry: &Expiry, days_left: i128, warning: Option<String>) {
        kind: &'static str = expiry.kind.label(),
        name: String = expiry.name.clone(),
        member: Option<String> = expiry.kind.member().map(|member| member.to_string()),
        expires: String = format_utc(expiry.at),
        days_left: Option<i64> = i64::try_from(days_left).ok(),
        warning: Option<String> = warning,
    }
}
