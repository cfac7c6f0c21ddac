//! A group with a million key pairs, compared with one that has a thousand.

use crate::Options;
use crate::bulk::{CALLERS, catch_up, create_keys, restart};
use crate::goals::{Goal, Limit};
use crate::load::{self, median};
use crate::members::{Group, KeyCreator, STEP_LIMIT};
use crate::table::{self, print_progress};
use cryptoki::mechanism::MechanismType;
use keyraft_core::domain::{AttributeType, AttributeValue, Mechanism, ObjectId, UseKind};
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::{Objects, objects};
use keyraft_protocol::SecretBytes;
use std::cell::Cell;
use std::time::Duration;

const SMALL_KEYS: usize = 1_000;
const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_secs(1);
/// Concurrent callers of each operation.
const MEASURED_CALLERS: usize = 8;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Uses,
    Searches,
    Creates,
}

/// A group, and the private keys that were created in it.
struct Filled {
    group: Group,
    keys: Vec<ObjectId>,
    /// Counts the operations, so that each one takes another key.
    operations: Cell<usize>,
}

/// Records the goals.
pub async fn run(options: &Options, count: usize) -> Result<(), CommandError> {
    let mut large = Filled::new(options, count).await?;
    let small = Filled::new(options, SMALL_KEYS).await?;
    // Creates come last, because they enlarge the small group.
    for operation in [Operation::Uses, Operation::Searches, Operation::Creates] {
        print_progress(format!("{operation:?} in both groups"));
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push((large.rate(operation).await?, small.rate(operation).await?));
        }
        let of = |value: fn(&(f64, f64)) -> f64| median(rounds.iter().map(value).collect());
        let ratio = of(|(large, small)| large / small);
        Goal {
            what: format!("{operation:?} with {count} key pairs, {MEASURED_CALLERS} callers").to_lowercase(),
            measured: format!("{}/s: {ratio:.2}", table::rate(of(|round| round.0))),
            other_side: format!("with {SMALL_KEYS}: {}/s", table::rate(of(|round| round.1))),
            goal: "at least 0.8",
            checks: vec![(ratio, Limit::AtLeast(0.8))],
        }
        .record();
    }
    drop(small);
    let memory = large.group.resident(0)? / 1024;
    print_progress(format!("a member uses {memory} MiB"));
    // The restarted member imports its keys in the background, which would slow down the new one.
    let (caught_up, _) = catch_up(&mut large.group).await?;
    let (restarted, _) = restart(&mut large.group).await?;
    for (what, time, goal, limit) in [
        ("a new member until in sync", caught_up, "at most 3 minutes", 180.0),
        ("restart until in sync", restarted, "at most 20 s", 20.0),
    ] {
        let (what, checks) =
            (format!("{what}, {count} key pairs"), vec![(time.as_secs_f64(), Limit::AtMost(limit))]);
        Goal { what, measured: table::seconds(time), other_side: String::new(), goal, checks }.record();
    }
    Ok(())
}

impl Filled {
    async fn new(options: &Options, count: usize) -> Result<Self, CommandError> {
        let group = Group::form(options, "embedded", 3).await?;
        let (created, keys) = create_keys(&group, count).await?;
        let (rate, longest) = (table::rate(created.rate()), table::millis(created.quantile(1.0)));
        print_progress(format!("created {rate} key pairs a second; the slowest took {longest}"));
        Ok(Self { group, keys, operations: Cell::new(0) })
    }

    async fn rate(&self, operation: Operation) -> Result<f64, CommandError> {
        let primary = self.group.primary().await?;
        let sockets: Vec<_> = (0..MEASURED_CALLERS).map(|_| self.group.connect(primary)).collect();
        let round = if let Operation::Creates = operation {
            let creators = sockets.iter().map(|socket| KeyCreator::new(socket, "more".into()));
            let mut creators = creators.collect::<Result<Vec<_>, _>>()?;
            load::for_time(ROUND, creators.iter_mut().map(|c| async || c.create().await.map(drop)).collect())
                .await?
        } else {
            let clients = sockets.iter().map(|socket| objects(socket, STEP_LIMIT));
            let clients = clients.collect::<Result<Vec<_>, _>>()?;
            load::for_time(
                ROUND,
                clients.iter().map(|client| async || self.read(client, operation).await).collect(),
            )
            .await?
        };
        Ok(round.rate())
    }

    /// Uses or searches one key. The step is a prime, so that the operations are spread over all keys.
    async fn read(&self, client: &Objects<'_>, operation: Operation) -> Result<(), CommandError> {
        let number = self.operations.replace(self.operations.get() + 1) * 7919 % self.keys.len();
        if let Operation::Uses = operation {
            let (ecdsa, digest) = (Mechanism::plain(*MechanismType::ECDSA), SecretBytes(vec![7; 32].into()));
            client.use_key(self.keys[number], UseKind::Sign, ecdsa, digest).await?;
            return Ok(());
        }
        let label = format!("k{}-{}", number % CALLERS, number / CALLERS + 1);
        let template = [(AttributeType::LABEL, AttributeValue::Bytes(label.clone().into()))].into();
        match client.find(&template, None).await?.0.len() {
            2 => Ok(()),
            found => Err(CommandError::new(
                Exit::CheckFailed,
                format!("{found} objects have the label {label}"),
                "",
            )),
        }
    }
}
