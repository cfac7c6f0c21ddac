//! `status`, the dashboard and a login in a group of ten times the usual size, at rest and during a rotation. Both
//! groups run side by side, and are measured in turn. The same for the dashboard and a search with a hundred times the keys.

use crate::bulk::create_keys;
use crate::goals::{Goal, Limit};
use crate::load::{self, Round};
use crate::members::{Group, P256, PIN, STEP_LIMIT, write_private};
use crate::table::{self, print_progress};
use crate::{Options, programs};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, ObjectClass};
use cryptoki::session::UserType;
use cryptoki::types::AuthPin;
use futures::future::try_join_all;
use keyraft_client::objects::NewObject;
use keyraft_core::clock::Clock;
use keyraft_core::domain::Attributes;
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::{Requests, objects};
use std::cell::Cell;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

/// The environment variable of an application's process.
pub const APPLICATION: &str = "KEYRAFT_BENCH_SCALE_APPLICATION";
const KEYS_EACH_PARTITION: usize = 100;
const PROCESSES_EACH_PARTITION: usize = 10;
const CREATORS: usize = 25;
/// Often enough to keep a process connected, and counted by `status`.
const SIGNING_INTERVAL: Duration = Duration::from_secs(20);
/// Leaves most of the processor time to the rotation.
const SAMPLE_PAUSE: Duration = Duration::from_millis(30);
const SEARCH_SAMPLES: usize = 100;
const AT_REST: &str = "at rest";
const MEASURED: [&str; 3] = ["`keyraft status`", "a refresh of the dashboard", "C_Login"];

/// A time for each of [`MEASURED`].
type Sample = [Duration; 3];

/// Prints the tables, and records the goals.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let (partitions, count) = if options.quick { (1, 10) } else { (10, 60) };
    // The large group's processes also slow the usual group down, so that is first measured without them.
    let (mut usual, mut alone) = (Side::new(options, partitions).await?, Vec::new());
    for _ in 0..count {
        alone.push(usual.probes.sample(&usual.group).await?);
    }
    let mut sides = [usual, Side::new(options, 10 * partitions).await?];
    for side in &mut sides {
        side.warm_up().await?;
    }
    print_progress("scale: at rest");
    let [mut resting, mut rotating]: [[Vec<Sample>; 2]; 2] = Default::default();
    for at in (0..2).cycle().take(2 * count) {
        resting[at].push(sides[at].probes.sample(&sides[at].group).await?);
    }
    print_progress("scale: during rotations");
    let mut rotations = [Vec::new(), Vec::new()];
    while let Some(at) = (0..2).filter(|at| rotating[*at].len() < count).min_by_key(|at| rotating[*at].len())
    {
        rotations[at].push(sides[at].rotate(&mut rotating[at]).await?);
    }
    let mut rows = Vec::new();
    for (side, rotations) in sides.iter().zip(rotations) {
        let sizes = [KEYS_EACH_PARTITION, 1, PROCESSES_EACH_PARTITION].map(|each| each * side.partitions);
        let times = [quantile(rotations, 0.5), side.back_up().await?].map(table::seconds);
        rows.push(sizes.iter().map(usize::to_string).chain(times).collect());
    }
    table::print(
        "Scale: two groups of three members, with a client over TLS for each partition",
        &["key pairs", "partitions", "processes", "`smk rotate --wait`", "`backup create`"],
        &rows,
    );
    let mut rows = Vec::new();
    for (when, samples) in [(AT_REST, &resting), ("during a rotation", &rotating)] {
        rows.extend((0..MEASURED.len()).map(|at| compare(at, when, samples, &alone)));
    }
    table::print(
        &format!("Scale: median (p90) of at least {count}"),
        &["what", "usual size", "ten times", "ratio", "ratio to the usual group alone, at rest"],
        &rows,
    );
    Ok(())
}

/// Times what somebody on call does, in a group of 1,000 key pairs and in a large one. Neither has a backup.
pub async fn run_search(options: &Options) -> Result<(), CommandError> {
    let sizes = [1_000, options.keys.unwrap_or(if options.quick { 2_000 } else { 100_000 })];
    let mut groups = Vec::new();
    for size in sizes {
        let group = Group::form(options, "embedded", 3).await?;
        create_keys(&group, size).await?;
        groups.push(group);
    }
    let mut rows = compare_searches(&groups, sizes, "all members in sync").await?;
    for group in &mut groups {
        let follower = usize::from(group.primary().await? == 0);
        group.kill(follower).await?;
    }
    rows.extend(compare_searches(&groups, sizes, "one member down").await?);
    let [small, large] = sizes.map(|size| format!("{size} key pairs"));
    table::print(&format!("Search: median of {SEARCH_SAMPLES}"), &["what", &small, &large, "ratio"], &rows);
    Ok(())
}

/// Records the goals for the present state of both groups, and returns their rows.
async fn compare_searches(
    groups: &[Group],
    sizes: [usize; 2],
    when: &str,
) -> Result<Vec<Vec<String>>, CommandError> {
    let mut sockets = Vec::new();
    for group in groups {
        sockets.push(group.connect(group.primary().await?));
    }
    let mut samples: [Vec<Sample>; 2] = Default::default();
    for at in (0..2).cycle().take(2 * SEARCH_SAMPLES) {
        tokio::time::sleep(SAMPLE_PAUSE).await;
        // Both texts fill the answer in both groups. Labels are like `k3-17`.
        let search = async |text: &str| match Requests::new(&sockets[at], STEP_LIMIT)
            .find_objects(text, None)
            .await?
        {
            found if found.more => Ok(()),
            found => Err(CommandError::unexpected(format!("'{text}' finds only {} keys", found.rows.len()))),
        };
        let refresh = timed(keyraft_node::status::dashboard::refresh(&sockets[at])).await?;
        samples[at].push([refresh, timed(search("K1")).await?, timed(search("1")).await?]);
    }
    let row = |(at, what)| {
        let [small, large] =
            samples.each_ref().map(|all| quantile(all.iter().map(|one: &Sample| one[at]).collect(), 0.5));
        let (what, ratio) = (format!("{what}, {when}"), large.div_duration_f64(small));
        Goal {
            what: format!("With {} key pairs: {what}", sizes[1]),
            measured: table::millis(large),
            other_side: format!("with {}: {}", sizes[0], table::millis(small)),
            goal: "at most twice the time",
            checks: vec![(ratio, Limit::AtMost(2.0))],
        }
        .record();
        vec![what, table::millis(small), table::millis(large), format!("{ratio:.2}")]
    };
    Ok((0_usize..)
        .zip([MEASURED[1], "a search by a name's beginning", "a search by a later word"])
        .map(row)
        .collect())
}

fn quantile(times: Vec<Duration>, share: f64) -> Duration {
    Round::new(vec![times], Duration::ZERO).quantile(share)
}

/// Records the goal for one of [`MEASURED`], and returns its row.
fn compare(at: usize, when: &str, [usual, large]: &[Vec<Sample>; 2], alone: &[Sample]) -> Vec<String> {
    let time = |samples: &[Sample], share| quantile(samples.iter().map(|sample| sample[at]).collect(), share);
    let cell = |samples: &[Sample]| {
        format!("{} ({})", table::millis(time(samples, 0.5)), table::millis(time(samples, 0.9)))
    };
    let ratio = |other: &[Sample]| time(large, 0.5).div_duration_f64(time(other, 0.5));
    let what = format!("{}, {when}", MEASURED[at]);
    Goal {
        what: format!("At ten times the size: {what}"),
        measured: table::millis(time(large, 0.5)),
        other_side: format!("usual size: {}", table::millis(time(usual, 0.5))),
        goal: "at most twice the time",
        checks: vec![(
            if when == AT_REST { ratio(usual).max(ratio(alone)) } else { ratio(usual) },
            Limit::AtMost(2.0),
        )],
    }
    .record();
    vec![what, cell(usual), cell(large), format!("{:.2}", ratio(usual)), format!("{:.2}", ratio(alone))]
}

/// A group with its applications.
struct Side {
    probes: Probes,
    _other_processes: Vec<Child>,
    group: Group,
    partitions: usize,
}

impl Side {
    async fn new(options: &Options, partitions: usize) -> Result<Self, CommandError> {
        print_progress(format!("scale: creating {partitions} partitions with their keys and processes"));
        let mut group = Group::empty(options, "embedded")?;
        let recovery_key = group.create_recovery_key().await?;
        group.start_members(3, &["--recovery-key", &recovery_key]).await?;
        try_join_all((0..group.len()).map(|index| group.wait_in_sync(index))).await?;
        let (mut processes, mut others) = (Vec::new(), Vec::new());
        for number in 0..partitions {
            let mut started = add_partition(&group, &format!("p{number}")).await?;
            processes.extend(started.pop());
            for mut process in started {
                (process.stdin, process.stdout) = (None, None);
                others.push(process);
            }
        }
        let status = group.run(0, &["status"]).await?;
        let clients = status["service"]["clients"].as_array().into_iter().flatten();
        let counted: u64 = clients.filter_map(|client| client["processes"].as_u64()).sum();
        if counted != (partitions * PROCESSES_EACH_PARTITION) as u64 {
            return Err(CommandError::unexpected(format!("the group counts {counted} processes")));
        }
        let primary = group.primary().await?;
        let probes = Probes { primary, dashboard: group.connect(primary), processes };
        Ok(Self { probes, _other_processes: others, group, partitions })
    }

    /// Starting the processes may overload the machine and cause an election. A new primary hashes each PIN once,
    /// whatever the size.
    async fn warm_up(&mut self) -> Result<(), CommandError> {
        let mut times = Vec::new();
        for process in &mut self.probes.processes {
            times.push(log_in_again(process).await?);
        }
        let (term, median) = (self.group.status(0).await?.term, table::millis(quantile(times, 0.5)));
        print_progress(format!("scale: warm-up in term {term}, with logins of {median}"));
        self.probes.primary = self.group.primary().await?;
        self.probes.dashboard = self.group.connect(self.probes.primary);
        Ok(())
    }

    /// Takes samples until the old generation is retired. Returns the time of the rotation.
    async fn rotate(&mut self, samples: &mut Vec<Sample>) -> Result<Duration, CommandError> {
        let is_done = Cell::new(false);
        let rotation = async {
            let took = timed(self.group.run(0, &["smk", "rotate", "--wait", "--timeout", "5m"])).await;
            is_done.set(true);
            took
        };
        let sampling = async {
            while !is_done.get() {
                samples.push(self.probes.sample(&self.group).await?);
            }
            Ok::<_, CommandError>(())
        };
        Ok(tokio::try_join!(rotation, sampling)?.0)
    }

    async fn back_up(&self) -> Result<Duration, CommandError> {
        let file = self.group.home(0).join("backup").display().to_string();
        timed(self.group.run(0, &["backup", "create", &file])).await
    }
}

/// The callers that are timed. Operators ask the primary, which does the work of a rotation.
struct Probes {
    primary: usize,
    dashboard: SocketClient,
    /// One of each partition. They log in by turns.
    processes: Vec<Child>,
}

impl Probes {
    async fn sample(&mut self, group: &Group) -> Result<Sample, CommandError> {
        tokio::time::sleep(SAMPLE_PAUSE).await;
        self.processes.rotate_left(1);
        Ok([
            timed(group.run(self.primary, &["status"])).await?,
            // Over HTTP, most answers would come from the dashboard's cache.
            timed(keyraft_node::status::dashboard::refresh(&self.dashboard)).await?,
            log_in_again(&mut self.processes[0]).await?,
        ])
    }
}

async fn timed<T>(work: impl Future<Output = Result<T, CommandError>>) -> Result<Duration, CommandError> {
    let begin = Clock.now();
    work.await.map(|_| Clock.now() - begin)
}

/// Creates a partition with its keys and its client, and returns the client's processes.
async fn add_partition(group: &Group, name: &str) -> Result<Vec<Child>, CommandError> {
    let [folder, pin] = [name, "partition-pin"].map(|file| group.home(0).join(file).display().to_string());
    write_private(pin.as_ref(), PIN)?;
    group.run(0, &["partition", "create", name, "--pin-file", &pin]).await?;
    group.run(0, &["client", "add", name, "--out", &folder, "--partition", name, "--role", "user"]).await?;
    let (socket, name) = (group.connect(0), name.parse().map_err(CommandError::unexpected)?);
    let partition = objects(&socket, STEP_LIMIT)?.in_partition_named(&name).await?;
    let create = async || -> Result<(), CommandError> {
        partition.create(&NewObject::Generated(P256), &Attributes::new()).await?;
        Ok(())
    };
    load::for_count(KEYS_EACH_PARTITION, vec![create; CREATORS]).await?;
    try_join_all((0..PROCESSES_EACH_PARTITION).map(|_| start_application(folder.as_ref()))).await
}

async fn start_application(folder: &Path) -> Result<Child, CommandError> {
    let mut command = Command::new(keyraft_node::process::own_path()?);
    command.env(APPLICATION, "1").env("KEYRAFT_CONFIG", folder.join("client.toml"));
    command.env("XDG_CACHE_HOME", folder).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut process = command.spawn().map_err(|e| CommandError::io("starting an application", &e))?;
    log_in_again(&mut process).await.map(|_| process)
}

async fn log_in_again(process: &mut Child) -> Result<Duration, CommandError> {
    let (input, output) = process.stdin.as_mut().zip(process.stdout.as_mut()).expect("has its pipes");
    let (mut line, failed) = (String::new(), |e| CommandError::io("asking an application", &e));
    input.write_all(b"\n").await.map_err(failed)?;
    BufReader::new(output).read_line(&mut line).await.map_err(failed)?;
    line.trim()
        .parse()
        .map(Duration::from_nanos)
        .map_err(|_| CommandError::unexpected("an application failed"))
}

/// An application's process. It signs now and then. For each line of its input, it logs in again and prints the nanoseconds.
pub fn run_application() -> Result<(), Box<dyn std::error::Error>> {
    let module = Pkcs11::new(programs::module())?;
    module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK))?;
    let session =
        module.open_rw_session(*module.get_slots_with_token()?.first().ok_or("there is no slot")?)?;
    let log_in = || session.login(UserType::User, Some(&AuthPin::new(PIN.into())));
    log_in()?;
    let (sender, requests) = std::sync::mpsc::channel();
    // The clone keeps the channel open after the end of the input.
    let lines = sender.clone();
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|_| lines.send(())));
    loop {
        let keys = session.find_objects(&[Attribute::Class(ObjectClass::PRIVATE_KEY)])?;
        session.sign(&Mechanism::Ecdsa, *keys.first().ok_or("the partition has no key")?, &[7; 32])?;
        if requests.recv_timeout(SIGNING_INTERVAL).is_ok() {
            session.logout()?;
            let begin = Clock.now();
            log_in()?;
            println!("{}", (Clock.now() - begin).as_nanos());
        }
    }
}
