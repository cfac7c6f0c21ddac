//! The TLS keys of clients. A name does not say who has a client's key, so the plan looks at who has listed each one.

use super::{Application, Grants, Planned, Planner, Request, Verb, role_in};
use crate::command::client::enrollment::DEFAULT_DAYS;
use crate::command::client::files;
use crate::command::prelude::*;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    CertificateUse, ClientRecord, Feature, Fingerprint, ManagementChange, OperatorRole, Principal, Revoked,
};
use keyraft_core::duration::format_seconds;
use keyraft_core::key_encoding::PublicKey;
use keyraft_engine::transport::client_certificate::{KEY_TYPES, describe, is_accepted_type};
use keyraft_protocol::{CertificateSource, ClientRow, Enrollment, EnrollmentPurpose};

/// For how long a client's replaced TLS key works unless the file says otherwise, as with `client renew`.
const OVERLAP_SECONDS: u32 = 30 * 86_400;

/// A `csr` or a `certificate`.
pub(super) struct OwnKey {
    pub tls: Fingerprint,
    source: CertificateSource,
    expires: Option<UnixMillis>,
}

/// A limited operator can replace a client's key after the plan was made, until the client has the further partition. So
/// the client's record is checked again before and after that grant.
pub(in crate::declared) struct HolderCheck {
    pub client: Name,
    pub partition: Name,
    named_key: Option<String>,
}

impl HolderCheck {
    /// The limited operator that has listed a working key which the file does not name.
    pub fn limited_holder<'a>(&self, record: &'a ClientRecord, now: UnixMillis) -> Option<&'a Principal> {
        let works = |tls: &Fingerprint| {
            !tls.is_placeholder() && record.details.overlaps.get(tls).is_none_or(|end| now < *end)
        };
        let mut issuers = record.origin.issuers.iter();
        let found = issuers
            .find(|(tls, issuer)| issuer.was_limited && works(tls) && self.named_key != Some(hex(&tls.0)));
        found.map(|(_, issuer)| &issuer.who).or(record.limited_login_issuer.as_ref())
    }
}

impl Application<'_> {
    fn ends_old_keys(&self) -> bool {
        self.overlap == Some(0)
    }

    /// The TLS key that the client has according to the file, in hexadecimal.
    fn named_key(&self) -> Option<String> {
        self.own_key.as_ref().map(|key| hex(&key.tls.0)).or_else(|| self.tls_key.clone())
    }

    fn names_key(&self, tls: Fingerprint) -> bool {
        self.named_key() == Some(hex(&tls.0))
    }
}

impl Planner<'_> {
    /// Refuses a TLS key that was revoked, unless the file names it as the one that it replaces. That works only once,
    /// because the unchanged file would otherwise undo every later revocation too.
    pub(super) fn check_not_revoked(&self, client: &Application<'_>) -> Planned {
        let Some(OwnKey { tls, .. }) = &client.own_key else { return Ok(()) };
        let (named, is_new) = (hex(&tls.0), !self.group.clients.contains_key(&client.name));
        let help = "give the client a new key, or take it out of the file";
        let help = match self.group.retired.tls_keys.get(tls) {
            None => return Ok(()),
            Some(Revoked::Once) if is_new && client.table.replaces.as_ref() == Some(&named) => return Ok(()),
            Some(Revoked::Once) if is_new => {
                format!("{help}. To admit the key again, add replaces = \"{named}\"")
            }
            Some(_) => {
                format!("{help}. Only 'keyraft client add' and 'keyraft client renew' admit the key again")
            }
        };
        Err(client.at.refused("this TLS key was revoked", help))
    }

    pub(super) fn enrollment(
        &self,
        client: &Application<'_>,
        key: &OwnKey,
        purpose: EnrollmentPurpose,
    ) -> Planned<Request> {
        if key.expires.is_some_and(|end| end <= self.context.now) {
            return Err(client.at.join("certificate").refused("it has expired", "use a new one"));
        }
        let is_for_kmip = client.table.kmip || client.table.certificate.is_some();
        let used_by = if is_for_kmip { CertificateUse::Kmip } else { CertificateUse::Both };
        Ok(Request::Enroll(Enrollment {
            name: client.name.clone(),
            purpose,
            source: key.source.clone(),
            used_by,
        }))
    }

    pub(super) fn end_old_keys(&mut self, client: &Application<'_>) {
        if client.ends_old_keys()
            && self.group.records.get(&client.name).is_some_and(|it| !it.old_keys.is_empty())
        {
            let change = Verb::Change.of("client", &client.name, "earlier TLS keys end at once");
            self.manage(change, ManagementChange::RevokeOldKeys(client.name.clone()));
        }
    }

    /// Gives an existing client the key of the file, or a later certificate.
    pub(super) fn renew(&mut self, client: &Application<'_>, row: &ClientRow) -> Planned {
        let (present, why) = (hex(&row.tls.0), "the group has another TLS key for this client");
        if client.tls_key.as_ref().is_some_and(|named| *named != present) {
            let help = format!("see 'keyraft client show {}', and find out who has that key", row.name);
            return Err(client.at.join("tls_key").refused(why, help));
        }
        let Some(key) = &client.own_key else { return Ok(()) };
        // An outdated file cannot name the present key, so it cannot bring back one that was revoked.
        if key.tls != row.tls && client.table.replaces.as_ref() != Some(&present) {
            let help = format!(
                "take an outdated csr or certificate out of the file. For a new one, add replaces = \"{present}\""
            );
            return Err(client.at.refused(why, help));
        }
        if key.tls != row.tls {
            self.check_not_revoked(client)?;
        }
        let expires = self.group.records.get(&row.name).and_then(|it| it.details.expires());
        if key.tls != row.tls || key.expires > expires {
            let overlap_seconds = client.overlap.unwrap_or(OVERLAP_SECONDS);
            let end = match overlap_seconds {
                0 => "at once".into(),
                seconds => format!("within {}", format_seconds(seconds.into())),
            };
            let change =
                Verb::Change.of("client", &row.name, format!("new certificate, earlier TLS keys end {end}"));
            self.add(change, self.enrollment(client, key, EnrollmentPurpose::Renew { overlap_seconds })?);
        }
        Ok(())
    }

    /// Refuses a further partition for a client while an operator of other partitions may have one of its keys.
    pub(super) fn check_holders(
        &mut self,
        client: &Application<'_>,
        row: &ClientRow,
        declared: &Grants,
    ) -> Planned {
        let (name, held) = (&row.name, self.group.grants_of(&Principal::of_application(&row.name)));
        let Some((gained, _)) = declared.iter().find(|(partition, _)| role_in(&held, partition).is_none())
        else {
            return Ok(());
        };
        let record = self.group.records.get(name).cloned().unwrap_or_default();
        if let Some(who) = &record.limited_login_issuer {
            let why = format!(
                "{who} of other partitions has given this client an access token or a JWT binding, so it gets no role in {gained}"
            );
            let help = format!(
                "end them with 'keyraft client revoke-token {name} --all' and 'keyraft client unbind-jwt {name}'"
            );
            return Err(client.at.refused(why, help));
        }
        let has_ended = |tls: &Fingerprint| {
            client.ends_old_keys()
                || record.details.overlaps.get(tls).is_some_and(|end| *end <= self.context.now)
        };
        let is_replaced = client.ends_old_keys() && client.own_key.is_some();
        let keys = (!is_replaced).then_some(row.tls).into_iter();
        let keys = keys.chain(record.old_keys.iter().copied().filter(|tls| !has_ended(tls)));
        for tls in keys.filter(|tls| !client.names_key(*tls) && !tls.is_placeholder()) {
            let Some(who) = self.limited_holder(&record, tls, &held) else { continue };
            let why = format!(
                "{who} of other partitions may have a TLS key of this client, so it gets no role in {gained}"
            );
            let help = match tls == row.tls && client.own_key.is_none() {
                true => format!(
                    "give the client another name. If it is the one that you mean, add tls_key = \"{}\"",
                    hex(&tls.0)
                ),
                false => "to end its earlier keys first, add overlap = \"0s\"".into(),
            };
            return Err(client.at.refused(why, help));
        }
        if !client.names_key(row.tls)
            && !row.tls.is_placeholder()
            && !is_replaced
            && held.iter().all(|(it, _)| role_in(declared, it).is_none())
        {
            let by = String::from_iter(record.origin.added_by.map(|who| format!(", was added by {who},")));
            self.plan.warnings.push(format!(
                "{name} exists already{by} and gets its role in {gained} with the TLS key that it has"
            ));
        }
        Ok(())
    }

    /// Adds that check to the client's new grants among the steps from `start` on.
    pub(super) fn check_holders_again(&mut self, client: &Application<'_>, start: usize) {
        let has_origins = self.group.status.supports(Feature::ClientOrigins);
        for step in self.plan.steps[start..]
            .iter_mut()
            .filter(|step| has_origins && step.change.action == Verb::Create)
        {
            if let Request::Manage(ManagementChange::Partition(partition, _)) = &step.request {
                let (partition, named_key) = (partition.clone(), client.named_key());
                step.holders = Some(HolderCheck { client: client.name.clone(), partition, named_key });
            }
        }
    }

    /// The limited operator that has listed a key. Earlier releases have not recorded that, so for their keys, it is any
    /// that can manage the client.
    fn limited_holder(&self, record: &ClientRecord, tls: Fingerprint, held: &Grants) -> Option<Principal> {
        let mut limited = self.group.operators.iter().filter_map(|(name, role)| {
            let partitions = role.partitions().filter(|_| matches!(role, OperatorRole::Full(_)))?;
            Some((Principal::of_operator(name), partitions))
        });
        match record.origin.issuers.get(&tls) {
            Some(issuer) => {
                (issuer.was_limited || limited.any(|(who, _)| who == issuer.who)).then(|| issuer.who.clone())
            }
            None => limited.find(|(_, own)| held.iter().all(|(it, _)| own.contains(it))).map(|(who, _)| who),
        }
    }
}

fn parse_pem<T>(text: &str, select: fn(keyraft_key_file::KeyFile) -> Result<T>) -> Result<T, String> {
    if !text.contains("-----BEGIN") || text.contains("PRIVATE KEY") {
        return Err("expected the text in PEM, and neither a path nor a private key".into());
    }
    let file =
        keyraft_key_file::read_all(text.as_bytes(), &mut || Err(CommandError::usage("it is encrypted", "")));
    file.and_then(select).map_err(|error| error.message)
}

pub(super) fn parse_request(text: &str) -> Result<OwnKey, String> {
    let (public_key, subject) = parse_pem(text, files::only_request)?;
    if !PublicKey::parse(&public_key)
        .is_some_and(|key| key.spki() == public_key && is_accepted_type(key.algorithm()))
    {
        return Err(format!("its key is too weak or not supported: use {KEY_TYPES}"));
    }
    if subject.as_ref().is_some_and(|subject| subject.len() > limits::CLIENT_SUBJECT_MAX_BYTES) {
        return Err(format!("its subject is longer than {} bytes", limits::CLIENT_SUBJECT_MAX_BYTES));
    }
    let tls = Fingerprint::of(&public_key);
    Ok(OwnKey {
        tls,
        source: CertificateSource::Issue { public_key, subject, days: DEFAULT_DAYS },
        expires: None,
    })
}

pub(super) fn parse_certificate(text: &str) -> Result<OwnKey, String> {
    let certificate = parse_pem(text, files::leaf_certificate)?;
    let described = describe(&certificate, CertificateUse::Kmip).map_err(|why| why.to_string())?;
    Ok(OwnKey {
        tls: described.tls,
        source: CertificateSource::Existing(certificate),
        expires: Some(described.expires),
    })
}
