//! Signatures and creates in a locked group, compared with an ordinary one. Many short rounds alternate, and ratios
//! are taken within a round, so that a busy machine slows both sides alike.

use crate::goals::{Goal, Limit};
use crate::members::{Group, KeyCreator, P256, STEP_LIMIT};
use crate::table::{self, print_progress};
use crate::{Options, load};
use cryptoki::mechanism::MechanismType;
use keyraft_client::objects::NewObject;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Attributes, Mechanism, ObjectId, UseKind};
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::{delete_all, objects};
use keyraft_protocol::SecretBytes;
use std::cell::RefCell;
use std::time::Duration;

const MEMBERS: usize = 3;
const CALLERS: usize = 8;
/// How long one side signs in a round.
const SIGNING: Duration = Duration::from_millis(50);

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    print_progress("locked: forming both groups");
    let module = options.softhsm.display().to_string();
    let ordinary = Group::form(options, &module, MEMBERS).await?;
    let folder = ordinary.home(0).join("offline").display().to_string();
    ordinary.run(0, &["recovery-key", "create", "--out", &folder]).await?;
    let locked = form_locked(Group::empty(options, &module)?, &folder).await?;
    let sides = [Side::new(&ordinary).await?, Side::new(&locked).await?];
    let shown = locked.run(0, &["key", "show", &sides[1].key.0.to_string()]).await?;
    if shown["lock"] != "locked" {
        return Err(CommandError::unexpected(format!("the measured key is not locked: {shown}")));
    }
    let [short, long] = if options.quick { [1, 1] } else { [12, 32] }.map(Duration::from_secs);
    let mut rows = Vec::new();
    for callers in [1, CALLERS] {
        rows.push(compare("signatures", callers, short, async |side| sides[side].sign(callers).await).await?);
        rows.push(compare("creates", callers, long, async |side| sides[side].create(callers).await).await?);
    }
    table::print(
        "Locked groups: three members with SoftHSM, medians of alternating rounds (95 % confidence interval)",
        &["EC P-256", "callers", "rounds", "ordinary, /s", "locked, /s", "ratio"],
        &rows,
    );
    Ok(())
}

async fn form_locked(mut group: Group, folder: &str) -> Result<Group, CommandError> {
    let [public, private, request, answer] =
        ["recovery.pem", "recovery.key", "request", "answer"].map(|name| format!("{folder}/{name}"));
    group.start_members(MEMBERS, &["--locked", "--recovery-key", &public]).await?;
    let printed = group.run(0, &["ceremony", "request", "--out", &request, "--timeout", "2m"]).await?;
    let mut line = vec!["ceremony", "answer", &request, "--recovery-key", &private, "--out", &answer];
    for receiver in printed["receivers"].as_array().into_iter().flatten() {
        line.extend(["--confirm", receiver["fingerprint"].as_str().unwrap_or_default()]);
    }
    group.run(0, &line).await?;
    group.run(0, &["ceremony", "apply", &answer, "--wait", "--timeout", "2m"]).await?;
    for index in 0..MEMBERS {
        group.wait_in_sync(index).await?;
    }
    Ok(group)
}

/// Measures the `rate` of both sides in turn. Records the goal, and returns the row of the table.
async fn compare(
    what: &str,
    callers: usize,
    time: Duration,
    rate: impl AsyncFn(usize) -> Result<f64, CommandError>,
) -> Result<Vec<String>, CommandError> {
    print_progress(format!("locked: {what}, {callers} at a time"));
    let (end, mut rounds) = (Clock.now() + time, Vec::new());
    while Clock.now() < end {
        for order in [[0, 1], [1, 0]] {
            let mut rates = [0.0; 2];
            for side in order {
                rates[side] = rate(side).await?;
            }
            rounds.push(rates);
        }
    }
    let ratios: Vec<f64> = rounds.iter().map(|[ordinary, locked]| locked / ordinary).collect();
    let [ordinary, locked] =
        [0, 1].map(|side| table::rate(load::median(rounds.iter().map(|rates| rates[side]).collect())));
    let ratio = load::median_with_interval(ratios.clone());
    Goal {
        what: format!("{what} in a locked group, {callers} at a time"),
        measured: format!("{locked}/s: {ratio}"),
        other_side: format!("an ordinary group: {ordinary}/s"),
        goal: "within 5 %",
        checks: vec![(load::median(ratios), Limit::AtLeast(0.95))],
    }
    .record();
    Ok(vec![what.into(), callers.to_string(), rounds.len().to_string(), ordinary, locked, ratio])
}

/// The callers of one group.
struct Side {
    sockets: Vec<SocketClient>,
    key: ObjectId,
}

impl Side {
    async fn new(group: &Group) -> Result<Self, CommandError> {
        let primary = group.primary().await?;
        let sockets: Vec<_> = (0..CALLERS).map(|_| group.connect(primary)).collect();
        let key = KeyCreator::new(&sockets[0], "signs".into())?.create().await?;
        Ok(Self { sockets, key })
    }

    async fn sign(&self, callers: usize) -> Result<f64, CommandError> {
        let mut signers = Vec::new();
        for socket in &self.sockets[..callers] {
            let objects = objects(socket, STEP_LIMIT)?;
            signers.push(async move || {
                let digest = SecretBytes(vec![7; 32].into());
                objects
                    .use_key(self.key, UseKind::Sign, Mechanism::plain(*MechanismType::ECDSA), digest)
                    .await?;
                Ok(())
            });
        }
        Ok(load::for_time(SIGNING, signers).await?.rate())
    }

    async fn create(&self, callers: usize) -> Result<f64, CommandError> {
        let (created, mut creators) = (&RefCell::new(Vec::new()), Vec::new());
        for socket in &self.sockets[..callers] {
            let objects = objects(socket, STEP_LIMIT)?;
            creators.push(async move || {
                let rows = objects.create(&NewObject::Generated(P256), &Attributes::new()).await?;
                created.borrow_mut().extend(rows.iter().map(|row| row.object));
                Ok(())
            });
        }
        let rate = load::for_count(CALLERS, creators).await?.rate();
        // SoftHSM slows down as it fills.
        delete_all(&objects(&self.sockets[0], STEP_LIMIT)?, &created.take()).await?;
        Ok(rate)
    }
}
