//! The rate of signatures with one hot key, at a member whose keys are all resident and at one with residency
//! "on-demand", in alternating rounds. A second caller may use cold keys, each of which that member has to import.

use crate::members::{Group, P256, PIN, STEP_LIMIT};
use crate::shares::{Task, run_measurement};
use crate::table::{self, print_progress};
use crate::{Options, load};
use cryptoki::mechanism::MechanismType;
use keyraft_client::objects::NewObject;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Attributes, Mechanism, ObjectClass, ObjectId, UseKind};
use keyraft_core::limits::ON_DEMAND_KEYS_DEFAULT;
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::objects;
use keyraft_protocol::SecretBytes;

/// More than the token holds. They are used in turn, so each one is evicted before its next use.
const COLD_KEYS: usize = 4 * ON_DEMAND_KEYS_DEFAULT as usize;

/// One side of the comparison.
struct Side {
    group: Group,
    cold_keys: Vec<ObjectId>,
}

/// Signatures per second in one round.
#[derive(Clone, Copy)]
struct Rates {
    hot: f64,
    cold: f64,
}

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let (rounds, seconds) = if options.quick { (1, 1) } else { (9, 2) };
    let resident = Side::form(options, None).await?;
    let on_demand = Side::form(options, Some("on-demand")).await?;
    let mut rows = Vec::new();
    for (callers, uses_cold_keys) in [(1, false), (8, false), (1, true), (8, true)] {
        let second_caller = if uses_cold_keys { "cold keys" } else { "none" };
        print_progress(format!("on demand: {callers} callers, second caller: {second_caller}"));
        let (task, mut pairs) = (Task { callers, seconds }, Vec::new());
        for _ in 0..rounds {
            let first = resident.measure(&task, uses_cold_keys).await?;
            pairs.push([first, on_demand.measure(&task, uses_cold_keys).await?]);
        }
        let median = |value: fn(&[Rates; 2]) -> f64| load::median(pairs.iter().map(value).collect());
        rows.push(vec![
            callers.to_string(),
            second_caller.into(),
            table::rate(median(|pair| pair[0].hot)),
            table::rate(median(|pair| pair[1].hot)),
            format!("{:.2}", median(|pair| pair[1].hot / pair[0].hot)),
            table::rate(median(|pair| pair[0].cold)),
            table::rate(median(|pair| pair[1].cold)),
        ]);
    }
    let heading =
        format!("A hot key: ECDSA signatures per second, one member, medians of {rounds} alternating rounds");
    let columns =
        ["callers", "second caller", "resident", "on demand", "ratio", "cold, resident", "cold, on demand"];
    table::print(&heading, &columns, &rows);
    Ok(())
}

impl Side {
    async fn form(options: &Options, residency: Option<&'static str>) -> Result<Self, CommandError> {
        let group = Group::form_with(options, "embedded", 1, None, residency).await?;
        group.set_pin(0, PIN).await?;
        let socket = group.connect(0);
        let (objects, mut cold_keys) = (objects(&socket, STEP_LIMIT)?, Vec::new());
        for _ in 0..COLD_KEYS {
            let pair = objects.create(&NewObject::Generated(P256), &Attributes::default()).await?;
            let private = pair.iter().filter(|row| row.class == ObjectClass::PrivateKey);
            cold_keys.extend(private.map(|row| row.object));
        }
        Ok(Self { group, cold_keys })
    }

    async fn measure(&self, task: &Task, uses_cold_keys: bool) -> Result<Rates, CommandError> {
        let (start, mut cold_uses) = (Clock.now(), 0);
        let hot = tokio::select! {
            measured = run_measurement( &self.group, task, async || Ok(())) => measured?.mean_rate(),
            Err(error) = self.use_cold_keys(&mut cold_uses), if uses_cold_keys => return Err(error),
        };
        Ok(Rates { hot, cold: f64::from(cold_uses) / (Clock.now() - start).as_secs_f64() })
    }

    /// Signs with one cold key after another, until the future is dropped.
    async fn use_cold_keys(&self, uses: &mut u32) -> Result<(), CommandError> {
        let socket = self.group.connect(0);
        let objects = objects(&socket, STEP_LIMIT)?;
        for key in self.cold_keys.iter().cycle() {
            let digest = SecretBytes(vec![7; 32].into());
            objects.use_key(*key, UseKind::Sign, Mechanism::plain(*MechanismType::ECDSA), digest).await?;
            *uses += 1;
        }
        Ok(())
    }
}
