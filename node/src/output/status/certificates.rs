//! The table and the fields of certificates.

use super::super::{printable, table};
use crate::time_format::format_utc;
use keyraft::operations::status::certificates::{CLIENTS_NAMED_MAX, date, days_left, is_of_client, warning};
use keyraft_protocol::{CertificateReport, Expiry, ExpiryKind};

/// The part of `status` about certificates.
#[derive(Default)]
pub(super) struct CertificateView {
    /// A paragraph with the table. Empty for a group that does not use KMIP.
    pub text: String,
    pub json: Vec<CertificateFields>,
}

impl CertificateView {
    pub fn new(report: &CertificateReport) -> Self {
        let (mut view, mut rows, mut of_clients) = (Self::default(), Vec::new(), 0);
        for expiry @ Expiry { kind, name, at } in &report.expiries {
            let (warning, member) =
                (warning(expiry, report.now), kind.member().map(|member| member.to_string()));
            view.json.push(CertificateFields::new(expiry, days_left(expiry, report.now), warning));
            of_clients += usize::from(is_of_client(*kind));
            if !is_of_client(*kind) || of_clients <= CLIENTS_NAMED_MAX {
                rows.push(vec![kind.label().into(), member.unwrap_or_default(), date(*at), printable(name)]);
            }
        }
        if report.expiries.iter().any(|expiry| expiry.kind != ExpiryKind::KmipAuthority) {
            view.text =
                format!("\n\n{}", table(&["CERTIFICATE", "AT", "VALID UNTIL", "NAME"], rows.into_iter()));
        }
        if of_clients > CLIENTS_NAMED_MAX {
            let more = of_clients - CLIENTS_NAMED_MAX;
            view.text += &format!("\n{more} certificates of clients end later: see 'keyraft client list'");
        }
        view
    }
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
