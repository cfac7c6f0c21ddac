//! The steps of the demo.

use std::collections::BTreeSet;

use keyraft::operations::Cipher;
use keyraft_client::objects::{NamedMechanism, NewObject, Purpose};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Curve, KeyAlgorithm, MemberId, ObjectClass, ObjectId, UseKind};
use keyraft_core::limits;
use keyraft_protocol::{CoverageState, GroupStatus, ObjectRow};
use zeroize::Zeroizing;

use super::arguments::Demo;
use super::group::{CHECK_INTERVAL, Group, HTTP_CLIENT, STEP_LIMIT, TokenKind};
use super::lasting::record;
use super::report::{DemoReport, format_time};
use super::signature_check;
use crate::command::client::enrollment::certificates_pem;
use crate::command::diagnose::coverage::coverage;
use crate::command::key::lookup::with_label;
use crate::command::key::operations::{KeyOperation, public_key_object};
use crate::exit::{CommandError, Exit, Result};
use crate::files::text_file::create_file;
use crate::mechanism;
use crate::member_client::{Requests, delete_all};

/// Runs all steps. A failed check ends the demo.
pub(super) async fn run_steps(
    options: &Demo,
    kind: &TokenKind,
    group: &mut Group,
    report: &mut DemoReport,
) -> Result<()> {
    let count = group.members.len();
    report.print_step(format!("{count} members, each a process with its own token ({})", kind.module()));
    let members = create_group(options, group, report).await?;
    let keys = create_each_key_type(group, report).await?;
    check_coverage(group, report, 0, count).await?;
    for at in 0..count {
        use_all_at(group, report, &keys, &members, at).await?;
    }
    report
        .add_summary_line("keys on every token", format!("{} keys on {count} of {count} tokens", keys.len()));

    let lost = position(&members, primary(group, 0).await?)?;
    let mut new_keys = lose_primary(group, report, lost, &members, &keys).await?;
    let new_key_count = new_keys.len();
    report.print_step(format!("member {} is started again", group.members[lost].name));
    let restarted = Clock.now();
    group.start(lost).await?;
    wait_in_sync(group, other_index(lost), count).await?;
    report
        .print_step(format!("it is in sync again {} after its start", format_time(Clock.now() - restarted)));
    check_coverage(group, report, lost, count).await?;
    new_keys.extend(keys.iter().cloned());
    use_all_at(group, report, &new_keys, &members, lost).await?;
    report.add_summary_line(
        "keys created while it was down",
        format!("{new_key_count} of {new_key_count} used on it after its return"),
    );

    delete(group, report, &keys, count).await?;
    let verified = report.verified;
    report.add_summary_line("signatures verified outside the tokens", format!("{verified} of {verified}"));
    Ok(())
}

fn other_index(index: usize) -> usize {
    usize::from(index == 0)
}

fn position(members: &[MemberId], member: MemberId) -> Result<usize> {
    members
        .iter()
        .position(|m| *m == member)
        .ok_or_else(|| CommandError::unexpected(format!("{member} is not a member of the demo")))
}

async fn group_status(group: &Group, index: usize) -> Result<GroupStatus> {
    Ok(group.members[index].requests().status().await?)
}

async fn primary(group: &Group, index: usize) -> Result<MemberId> {
    let end = Clock.now() + STEP_LIMIT;
    loop {
        if let Some(primary) = group_status(group, index).await?.primary {
            return Ok(primary);
        }
        if Clock.now() >= end {
            return Err(CommandError::new(Exit::TryAgain, "the group has no primary", ""));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn wait_in_sync(group: &Group, index: usize, count: usize) -> Result<()> {
    let end = Clock.now() + STEP_LIMIT;
    loop {
        let now = group_status(group, index).await?;
        let in_sync = now.members.iter().filter(|m| m.in_sync).count();
        let voters = now.members.iter().filter(|m| m.voter).count();
        if in_sync == count && voters >= count.min(limits::VOTERS_MAX) {
            return Ok(());
        }
        if Clock.now() >= end {
            let what =
                format!("only {in_sync} of {count} members are in sync after {} s", STEP_LIMIT.as_secs());
            return Err(CommandError::new(Exit::CheckFailed, what, ""));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Step 1: creates the group. Returns the members' ids, ordered by name.
pub(super) async fn create_group(
    options: &Demo,
    group: &mut Group,
    report: &mut DemoReport,
) -> Result<Vec<MemberId>> {
    let so_pin = group.dir().join("so-pin").display().to_string();
    let token = ["--create-token", "--token-so-pin-file", &so_pin];
    let pin = group.pin_file().display().to_string();
    let pins = ["--group-pin-file", &pin, "--group-so-pin-file", &so_pin];
    let mut arguments = [&["init", "--label", &options.settings.label][..], &token, &pins].concat();
    let recovery = group.recovery_dir().display().to_string();
    let recovery_key = format!("{recovery}/recovery.pem");
    if options.is_lasting() {
        record(group, options, false)?;
        group.run(0, &["recovery-key", "create", "--out", &recovery]).await?;
        arguments.extend(["--recovery-key", &recovery_key]);
    } else {
        arguments.push("--no-recovery-key");
    }
    let created = group.run(0, &arguments).await?;
    report.print_step(format!(
        "member a creates its token, the SMK in it, and group {}",
        text(&created, "group")
    ));
    group.start(0).await?;
    let mut members = vec![group_status(group, 0).await?.answered_by];
    for index in 1..group.members.len() {
        let invitation = group.run(0, &["invite"]).await?;
        let path = group.dir().join(format!("invitation-{index}"));
        std::fs::write(&path, text(&invitation, "invitation"))
            .map_err(|e| CommandError::io("saving an invitation", &e))?;
        group.run(index, &[&["join", &path.display().to_string()][..], &token].concat()).await?;
        std::fs::remove_file(&path).map_err(|e| CommandError::io("deleting a used invitation", &e))?;
        group.start(index).await?;
        let joined = group_status(group, index).await?.answered_by;
        report.print_step(format!(
            "member {} creates its token, proves that it knows the cloning domain and joins as {joined}",
            group.members[index].name
        ));
        members.push(joined);
    }
    let count = group.members.len();
    wait_in_sync(group, 0, count).await?;
    let distinct: BTreeSet<&MemberId> = members.iter().collect();
    report.check(distinct.len() == count, format!("{count} of {count} members are in sync"))?;
    if options.settings.http {
        group.run(0, &["client", "add", HTTP_CLIENT, "--http"]).await?;
        let authorities = group.members[0].requests().kmip_authorities().await?;
        create_file(&group.http_authority(), &certificates_pem(&authorities))?;
    }
    if options.is_lasting() {
        record(group, options, true)?;
    }
    Ok(members)
}

fn text(value: &serde_json::Value, key: &str) -> String {
    value[key].as_str().unwrap_or_default().to_string()
}

async fn supported_key_types(
    group: &Group,
    report: &DemoReport,
    index: usize,
) -> Result<Vec<(&'static str, KeyAlgorithm)>> {
    let kinds = [
        ("payments", KeyAlgorithm::Ec(Curve::P256)),
        ("ledger", KeyAlgorithm::Ec(Curve::P384)),
        ("documents", KeyAlgorithm::Rsa { bits: 2048 }),
        ("shell", KeyAlgorithm::Ed25519),
        ("vault", KeyAlgorithm::Aes { bits: 256 }),
        ("tokens", KeyAlgorithm::GenericSecret { bytes: 32 }),
    ];
    let now = group_status(group, index).await?;
    let mut supported = Vec::new();
    for (label, algorithm) in kinds {
        let unsupported = now.members.iter().find_map(|m| {
            m.cannot.iter().find(|(kind, _)| *kind == algorithm).map(|(_, why)| format!("{}: {why}", m.name))
        });
        match unsupported {
            None => supported.push((label, algorithm)),
            Some(why) => {
                report.print_step(format!("no {algorithm} key in this group, because of member {why}"))
            }
        }
    }
    Ok(supported)
}

async fn create(client: Requests<'_>, label: String, algorithm: KeyAlgorithm) -> Result<DemoKey> {
    let rows = client.objects()?.create(&NewObject::Generated(algorithm), &with_label(&label)).await?;
    Ok(DemoKey { label, algorithm, rows })
}

/// Step 2: creates a key of each type, at alternating members.
async fn create_each_key_type(group: &Group, report: &mut DemoReport) -> Result<Vec<DemoKey>> {
    let mut keys = Vec::new();
    for (turn, (label, algorithm)) in supported_key_types(group, report, 0).await?.into_iter().enumerate() {
        let member = &group.members[turn % group.members.len()];
        let start = Clock.now();
        let key = create(member.requests(), label.to_string(), algorithm).await?;
        let took = format_time(Clock.now() - start);
        report.print_step(format!(
            "key '{}' ({algorithm}), created through member {}: {took}",
            key.label, member.name
        ));
        keys.push(key);
    }
    Ok(keys)
}

/// Step 3: checks with the members that every key is on every token.
async fn check_coverage(group: &Group, report: &mut DemoReport, index: usize, count: usize) -> Result<()> {
    let rows = coverage(group.members[index].requests(), true).await?;
    let complete = rows
        .iter()
        .filter(|row| {
            row.members.len() == count && row.members.iter().all(|c| c.state == CoverageState::Present)
        })
        .count();
    let what = format!("coverage: {complete} of {} objects are on {count} of {count} tokens", rows.len());
    report.check(complete == rows.len() && !rows.is_empty(), what)
}

/// Step 5: the primary dies, and the others continue. Returns the keys that were created without it.
async fn lose_primary(
    group: &mut Group,
    report: &mut DemoReport,
    lost: usize,
    members: &[MemberId],
    keys: &[DemoKey],
) -> Result<Vec<DemoKey>> {
    let survivor = other_index(lost);
    report.print_step(format!(
        "kill -9 of member {}, the primary ({})",
        group.members[lost].name, members[lost]
    ));
    let killed = Clock.now();
    group.kill(lost);
    use_all_at(group, report, keys, members, survivor).await?;
    report.print_step(format!(
        "existing keys need no primary: all were used {} after the kill",
        format_time(Clock.now() - killed)
    ));
    let mut new_keys = Vec::new();
    let socket = group.members[survivor].requests();
    let (first, elected) =
        tokio::try_join!(create(socket, "while away 1".into(), KeyAlgorithm::Ec(Curve::P256)), async {
            loop {
                let primary = primary(group, survivor).await?;
                if primary != members[lost] {
                    return Ok((primary, Clock.now()));
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        })?;
    let first_key_time = Clock.now() - killed;
    let (primary, elected_at) = elected;
    report
        .print_step(format!("{primary} is the primary {} after the kill", format_time(elected_at - killed)));
    report.print_step(format!(
        "the first key without the old primary was created {} after the kill",
        format_time(first_key_time)
    ));
    report.add_summary_line("time without a primary", format_time(elected_at - killed));
    report.add_summary_line("from kill -9 to the next created key", format_time(first_key_time));
    report.check(primary != members[lost], format!("{primary} took over from {}", members[lost]))?;
    new_keys.push(first);
    for (label, algorithm) in supported_key_types(group, report, survivor).await?.into_iter().take(2) {
        new_keys.push(
            create(group.members[survivor].requests(), format!("{label} while away"), algorithm).await?,
        );
    }
    report.print_step(format!("{} keys are created while it is down", new_keys.len()));
    for at in (0..members.len()).filter(|at| *at != lost) {
        use_all_at(group, report, &new_keys, members, at).await?;
    }
    Ok(new_keys)
}

/// Step 6: a deleted key is gone on all members.
async fn delete(group: &Group, report: &mut DemoReport, keys: &[DemoKey], count: usize) -> Result<()> {
    let Some(key) = keys.first() else { return Ok(()) };
    let client = group.members[0].requests();
    let ids = key.ids();
    delete_all(&client.objects()?, &ids).await?;
    report.print_step(format!("key '{}' is deleted", key.label));
    let named = mechanism::default_for(Some(key.algorithm), Purpose::Sign)?;
    let mut refused = 0;
    for member in &group.members {
        let result = key_operation(key, UseKind::Sign, named, None)?.run(member.requests()).await;
        refused += usize::from(result.is_err_and(|problem| problem.exit == Exit::NotFound));
    }
    report.check(refused == count, format!("{refused} of {count} members refuse to use it"))?;
    let rows = coverage(client, true).await?;
    report.check(!rows.iter().any(|row| ids.contains(&row.object)), "it is gone from coverage")?;
    check_coverage(group, report, 0, count).await?;
    report.add_summary_line("deleted key", format!("gone from {count} of {count} members"));
    Ok(())
}

// Uses each key of the demo at a member. Signatures are verified outside of the tokens. Ciphertexts and MACs
// of one token are checked by another one.

const DATA: &[u8] = b"data of keyraft demo";

/// Whether a check has passed, and its description.
type Checked = Result<(bool, String)>;

/// A key of the demo: the secret or private key, and the public key.
#[derive(Clone)]
pub(super) struct DemoKey {
    pub label: String,
    pub algorithm: KeyAlgorithm,
    pub rows: Vec<ObjectRow>,
}

impl DemoKey {
    pub(super) fn ids(&self) -> Vec<ObjectId> {
        self.rows.iter().map(|row| row.object).collect()
    }

    /// The private or secret key.
    fn private_object(&self) -> Result<ObjectId> {
        let inner = self.rows.iter().find(|row| row.class != ObjectClass::PublicKey);
        inner
            .map(|row| row.object)
            .ok_or_else(|| CommandError::unexpected("a key pair was returned without its two objects"))
    }
}

/// Uses all keys at one member, through its own socket. The input for a check by this member's token comes
/// from that of the next running member.
pub(super) async fn use_all_at(
    group: &Group,
    report: &mut DemoReport,
    keys: &[DemoKey],
    members: &[MemberId],
    at: usize,
) -> Result<()> {
    let client = group.members[at].requests();
    let count = members.len();
    let next = (1..count).map(|step| (at + step) % count).find(|other| group.members[*other].is_running());
    let (this_member, other_member) = (members[at], members[next.unwrap_or(at)]);
    for key in keys {
        let (is_correct, description) = match key.algorithm {
            KeyAlgorithm::Aes { .. } => check_encryption(client, key, other_member, this_member).await?,
            KeyAlgorithm::GenericSecret { .. } => check_mac(client, key, other_member, this_member).await?,
            _ => {
                report.verified += 1;
                check_signature(client, key, this_member).await?
            }
        };
        report.check(is_correct, description)?;
    }
    Ok(())
}

/// An operation with a key on the demo's data.
pub(super) fn key_operation(
    key: &DemoKey,
    kind: UseKind,
    named: NamedMechanism,
    at: Option<MemberId>,
) -> Result<KeyOperation> {
    let mechanism = named.mechanism(&[], &[]);
    let data = Zeroizing::new(named.token_input(DATA.to_vec()));
    Ok(KeyOperation { object: key.private_object()?, kind, mechanism, data, at })
}

async fn check_signature(client: Requests<'_>, key: &DemoKey, at: MemberId) -> Checked {
    let named = mechanism::default_for(Some(key.algorithm), Purpose::Sign)?;
    let (signature, by) = key_operation(key, UseKind::Sign, named, Some(at))?.run(client).await?;
    let public = public_key_object(&key.rows).ok_or_else(|| {
        CommandError::unexpected(format!("'{}' was returned without a public key", key.label))
    })?;
    // The answer to a creation may lack attributes, so the object is requested separately.
    let public = client.objects()?.read(public.object).await?;
    let is_valid = signature_check::is_valid_signature(&public, named, DATA, &signature)
        && !signature_check::is_valid_signature(&public, named, b"something else", &signature);
    let name = named.name();
    Ok((
        by == at && is_valid,
        format!("signed by {by} with '{}' ({name}), verified outside the tokens", key.label),
    ))
}

async fn check_encryption(client: Requests<'_>, key: &DemoKey, from: MemberId, to: MemberId) -> Checked {
    let (object, named) = (key.private_object()?, NamedMechanism::AesGcm);
    let encryption = Cipher::encryption(object, named, DATA.to_vec().into(), b"")?;
    let (sealed, encrypted_by) = encryption.run(&client.objects()?.at(Some(from))).await?;
    let decryption = Cipher::decryption(object, named, sealed.0.clone(), b"");
    let decryption = decryption.ok_or_else(|| CommandError::unexpected("the ciphertext is too short"))?;
    let (plaintext, decrypted_by) = decryption.run(&client.objects()?.at(Some(to))).await?;
    let is_correct = encrypted_by == Some(from)
        && decrypted_by == Some(to)
        && plaintext.0.as_slice() == DATA
        && !sealed.0[named.prefix_bytes()..].starts_with(DATA);
    Ok((is_correct, format!("encrypted by {from} with '{}', decrypted by {to}", key.label)))
}

async fn check_mac(client: Requests<'_>, key: &DemoKey, from: MemberId, to: MemberId) -> Checked {
    let (mac, signed_by) =
        key_operation(key, UseKind::Sign, NamedMechanism::HmacSha256, Some(from))?.run(client).await?;
    let verify = key_operation(key, UseKind::Verify(mac.to_vec()), NamedMechanism::HmacSha256, Some(to))?;
    let verified = verify.run(client).await;
    let is_correct = signed_by == from && verified.is_ok_and(|(_, by)| by == to);
    Ok((is_correct, format!("MAC by {from} with '{}', verified by {to}", key.label)))
}
