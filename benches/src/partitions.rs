//! Signatures through the module in a group with many partitions, compared with a group that has one. Many short
//! rounds alternate, and ratios are taken within a round, so that a busy machine slows both sides alike.

use crate::goals::{Goal, Limit};
use crate::members::{Group, P256, PIN, STEP_LIMIT, write_private};
use crate::table::{self, print_progress};
use crate::{Options, load, programs};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, ObjectClass};
use cryptoki::session::UserType;
use cryptoki::types::AuthPin;
use keyraft_client::objects::NewObject;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Attributes, ClientRole, Name, PartitionChange, PartitionSettings, Principal};
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::objects;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The environment variable of the measuring process.
pub const SIGNER: &str = "KEYRAFT_BENCH_PARTITION_SIGNER";
/// The partition that signs. It is granted last, so a program reads all other labels before it.
const MEASURED: &str = "measured";
/// How long a process signs after its first signature.
const SIGNING: Duration = Duration::from_millis(100);

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let (count, rounds) = if options.quick { (10, 3) } else { (1_000, 300) };
    print_progress(format!("partitions: creating {count}"));
    let (small, large) = (group_with(options, 1).await?, group_with(options, count).await?);
    let sides = [
        (1, 1, folder(&small, "one")),
        (count, 1, folder(&large, "one")),
        (count, count, folder(&large, "all")),
    ];
    print_progress(format!("partitions: {rounds} rounds"));
    let mut results = vec![[[0.0; 2]; 3]; rounds];
    for (round, result) in results.iter_mut().enumerate() {
        // All six orders in turn.
        for side in (0..3).map(|step| (round + step * (1 + round % 2)) % 3) {
            result[side] = run_signer(&sides[side].2).await?;
        }
    }
    let median = |side: usize, at: usize| load::median(results.iter().map(|round| round[side][at]).collect());
    let ratios =
        |side: usize, at: usize| results.iter().map(|round| round[side][at] / round[0][at]).collect();
    let rate = |side| table::rate(median(side, 0));
    let first = |side| table::millis(Duration::from_secs_f64(median(side, 1)));
    let row = |side: usize| {
        let [of_rate, of_first] = [0, 1].map(|at| load::median_with_interval(ratios(side, at)));
        vec![sides[side].0.to_string(), sides[side].1.to_string(), rate(side), of_rate, first(side), of_first]
    };
    table::print(
        &format!(
            "Partitions: one member, one thread over TLS, medians of {rounds} rounds (95 % confidence interval)"
        ),
        &["partitions", "granted", "signatures per second", "ratio", "first signature", "ratio"],
        &[0, 1, 2].map(row),
    );
    Goal {
        what: format!("Signatures, and a new process's first one, with {count} partitions"),
        measured: format!("{} /s, {}", rate(1), first(1)),
        other_side: format!("one partition: {} /s, {}", rate(0), first(0)),
        goal: "within 5 %",
        checks: vec![
            (load::median(ratios(1, 0)), Limit::AtLeast(0.95)),
            (load::median(ratios(1, 1)), Limit::AtMost(1.05)),
        ],
    }
    .record();
    Ok(())
}

fn folder(group: &Group, client: &str) -> PathBuf {
    group.home(0).join(client)
}

/// Each partition has a key and a user of its own. The client "one" has the measured one, and "all" has all.
async fn group_with(options: &Options, count: usize) -> Result<Group, CommandError> {
    let group = Group::form(options, "embedded", 1).await?;
    let [one, all, pin] =
        ["one", "all", "partition-pin"].map(|name| folder(&group, name).display().to_string());
    write_private(pin.as_ref(), PIN)?;
    group.run(0, &["client", "add", "all", "--out", &all]).await?;
    let socket = group.connect(0);
    for number in 1..count {
        let name: Name = format!("p{number}").parse().map_err(CommandError::unexpected)?;
        let operator = objects(&socket, STEP_LIMIT)?;
        operator.change_partition(&name, PartitionChange::Create(PartitionSettings::default())).await?;
        for who in [format!("uid:{}", 100_000 + number), "client:all".into()] {
            operator
                .change_partition(&name, PartitionChange::Grant(Principal(who), ClientRole::User))
                .await?;
        }
        operator
            .in_partition_named(&name)
            .await?
            .create(&NewObject::Generated(P256), &Attributes::new())
            .await?;
    }
    group.run(0, &["partition", "create", MEASURED, "--pin-file", &pin]).await?;
    group.run(0, &["key", "create", "ec:p256", "--label", "key", "--partition", MEASURED]).await?;
    group.run(0, &["client", "add", "one", "--out", &one, "--partition", MEASURED, "--role", "user"]).await?;
    group.run(0, &["client", "grant", "all", "--partition", MEASURED, "--role", "user"]).await?;
    Ok(group)
}

async fn run_signer(folder: &Path) -> Result<[f64; 2], CommandError> {
    let mut command = tokio::process::Command::new(keyraft_node::process::own_path()?);
    command.env(SIGNER, "1").env("KEYRAFT_CONFIG", folder.join("client.toml")).env("XDG_CACHE_HOME", folder);
    let output =
        command.kill_on_drop(true).output().await.map_err(|e| CommandError::io("starting a signer", &e))?;
    serde_json::from_slice(&output.stdout).map_err(|_| {
        CommandError::unexpected(format!("a signer failed: {}", String::from_utf8_lossy(&output.stderr)))
    })
}

/// The measuring process. Prints its signatures per second, and the seconds from loading the module to the first one.
pub fn measure() -> Result<(), Box<dyn std::error::Error>> {
    let begin = Clock.now();
    let module = Pkcs11::new(programs::module())?;
    module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK))?;
    let mut slots = module.get_slots_with_token()?.into_iter();
    let slot = slots.find(|slot| module.get_token_info(*slot).is_ok_and(|token| token.label() == MEASURED));
    let session = module.open_rw_session(slot.ok_or("the partition has no slot")?)?;
    session.login(UserType::User, Some(&AuthPin::new(PIN.into())))?;
    let keys = session.find_objects(&[Attribute::Class(ObjectClass::PRIVATE_KEY)])?;
    let key = *keys.first().ok_or("the partition has no key")?;
    session.sign(&Mechanism::Ecdsa, key, &[7; 32])?;
    let (first, mut count) = (Clock.now(), 0_u32);
    while Clock.now() < first + SIGNING {
        session.sign(&Mechanism::Ecdsa, key, &[7; 32])?;
        count += 1;
    }
    println!(
        "[{}, {}]",
        f64::from(count) / (Clock.now() - first).as_secs_f64(),
        (first - begin).as_secs_f64()
    );
    Ok(())
}
