//! Sets up pages with one group, and repeats their checks while members fail.

use super::machine::Machine;
use super::page::Page;
use keyraft_core::clock::Clock;
use keyraft_tests::clients::{PROGRAM_LIMIT, set_user_pin};
use keyraft_tests::group::write_private;
use keyraft_tests::member_faults::MemberFault;
use keyraft_tests::network::{Network, PORT, member_address};
use keyraft_tests::requests::{CompletedFault, Request, Requests, ended_since, evaluate};
use keyraft_tests::{Group, POLL_INTERVAL, TokenKind};
use std::fmt::Write as _;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The first line of the measured table.
const TABLE_HEADER: &str = "| fault | checks | while the member was away | failed | longest check |\n";
/// The faults with their names in the tables, and the minimum time for which a member is away. That of the
/// stopped primary is longer than the module's request timeout, and than an election.
const FAULTS: [(&str, Option<MemberFault>, Duration); 5] = [
    ("none", None, Duration::from_secs(3)),
    ("primary killed (SIGKILL)", Some(MemberFault::PrimaryKilled), Duration::from_secs(5)),
    ("primary stopped (SIGSTOP)", Some(MemberFault::PrimaryStopped), Duration::from_secs(8)),
    ("two of three killed", Some(MemberFault::OneSurvivor), Duration::from_secs(5)),
    ("each restarted in turn", Some(MemberFault::RollingRestart), Duration::from_secs(1)),
];
/// The port of each member for `/ready`.
const MONITORING_PORT: u16 = 9464;
/// The KMIP port of each member.
const KMIP_PORT: u16 = 5696;
/// What the pages for MongoDB and Barbican ask of that port.
const KMIP_SETTINGS: &str = "kmip_names = ['localhost']\nkmip_tls12 = true\n";
/// How long the first check is repeated while a server starts.
const START_LIMIT: Duration = Duration::from_secs(30);
/// Minimum and maximum of the pause between two checks of a page. Within them, it is as long as the page's
/// first check took, so that expensive programs leave processor time for the members.
const PAUSE: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(2);

/// The measured table of a page, if there were faults, or its problems.
pub type Outcome = Result<Option<String>, String>;

/// A fault, and the periods in which a member was away.
struct Phase {
    fault: CompletedFault,
    absences: Vec<Range<Instant>>,
}

/// Returns the outcome of each page. A page that cannot be set up does not hold up the others.
pub fn run(pages: &[Page], source: &Path, with_faults: bool) -> Vec<Outcome> {
    let runtime = Runtime::new().expect("a runtime");
    let (mut group, mut network) = runtime.block_on(create_group());
    let start = |(index, page)| {
        runtime.block_on(Machine::start(page, &group, network.add_application_host(index), source))
    };
    let machines: Vec<Machine<'_>> = pages.iter().enumerate().map(start).collect();
    let pauses: Vec<Result<Duration, String>> = std::thread::scope(|scope| {
        let threads: Vec<_> = machines.iter().map(|machine| scope.spawn(|| set_up(machine))).collect();
        threads.into_iter().map(|thread| thread.join().expect("setting up does not panic")).collect()
    });
    let working: Vec<(&Machine<'_>, Duration)> = machines
        .iter()
        .zip(&pauses)
        .filter_map(|(machine, pause)| Some((machine, *pause.as_ref().ok()?)))
        .collect();
    let named = |name| working.iter().find(|(machine, _)| machine.page.name == name);
    if let (Some((nginx, _)), Some((ca, _))) = (named("nginx"), named("openssl")) {
        check_separation(nginx, ca);
    }
    let measured =
        (with_faults && !working.is_empty()).then(|| check_during_faults(&runtime, &mut group, &working));
    let outcome = |(machine, pause): (&Machine<'_>, Result<Duration, String>)| {
        let table = |(requests, phases): &(Vec<_>, Vec<_>)| table(machine.page.name, requests, phases);
        let outcome = pause.and_then(|_| measured.as_ref().map(table).transpose());
        outcome.map_err(|problem| format!("{problem}\n{}", machine.logs()))
    };
    machines.iter().zip(pauses).map(outcome).collect()
}

/// nginx does not see the CA's key, even with the CA's PIN. Neither of them can delete its own key.
fn check_separation(nginx: &Machine<'_>, ca: &Machine<'_>) {
    let tool = "pkcs11-tool --module /usr/lib/x86_64-linux-gnu/pkcs11/libkeyraft_pkcs11.so";
    let pin = ca.run("cat /srv/ca/pin").expect("the CA has a PIN");
    let in_ca = format!("{tool} --token-label ca --login --pin {pin}");
    let as_ca = format!("KEYRAFT_CONFIG=/srv/ca/client/client.toml {in_ca}");
    assert!(ca.run(&format!("{as_ca} -O")).expect("lists").contains("root-ca"));
    nginx.run(&format!("{in_ca} -O")).expect_err("nginx has no such token");
    let as_nginx = format!("{tool} --login --pin $(cat /etc/keyraft/web-pin)");
    let seen = nginx.run(&format!("{tool} -L; {as_nginx} -O")).expect("lists");
    assert_eq!(seen.matches("token label").count(), 1, "{seen}");
    assert!(seen.contains("nginx") && !seen.contains("root-ca"), "{seen}");
    for (machine, tool, key) in [(nginx, as_nginx, "nginx"), (ca, as_ca, "root-ca")] {
        let error = machine
            .run(&format!("{tool} --delete-object --type privkey --label {key}"))
            .expect_err("is a user");
        assert!(error.contains("CKR_TOKEN_WRITE_PROTECTED"), "{error}");
    }
    let refusal = ca.run("! keyraft key delete root-ca --partition ca --yes 2>&1").expect("is refused");
    assert!(refusal.contains("protected"), "{refusal}");
}

/// A group of three on a network of its own, with the label that `keyraft setup` chooses.
async fn create_group() -> (Group, Network) {
    let mut group = Group::prepare_as_shipped(&[TokenKind::Embedded; 3]);
    group.label = "keyraft";
    let network = Network::for_group(&mut group);
    for (index, member) in group.members.iter().enumerate() {
        let [metrics, kmip] = [MONITORING_PORT, KMIP_PORT]
            .map(|port| member_address(index).replace(&format!(":{PORT}"), &format!(":{port}")));
        let path = member.dir.join("keyraft.toml");
        let text = std::fs::read_to_string(&path).expect("is there");
        write_private(
            &path,
            &text.replace(
                "[token]",
                &format!("metrics = {metrics:?}\nkmip = {kmip:?}\n{KMIP_SETTINGS}[token]"),
            ),
        );
    }
    group.create_group().await;
    set_user_pin(&group).await;
    (group, network)
}

/// Runs a page until its first successful check, and returns the pause between its checks.
fn set_up(machine: &Machine<'_>) -> Result<Duration, String> {
    let begun = Clock.now();
    machine.prepare()?;
    let end = Clock.now() + START_LIMIT;
    loop {
        let check_begun = Clock.now();
        match machine.check() {
            Ok(()) => {
                println!("{} works after {:.0?}", machine.page.name, Clock.now() - begun);
                return Ok((Clock.now() - check_begun).clamp(PAUSE.start, PAUSE.end));
            }
            Err(error) if check_begun > end => return Err(format!("'Check' has never passed: {error}")),
            Err(_) => std::thread::sleep(PAUSE.end),
        }
    }
}

/// Causes each fault while all pages repeat their checks.
fn check_during_faults(
    runtime: &Runtime,
    group: &mut Group,
    machines: &[(&Machine<'_>, Duration)],
) -> (Vec<Request>, Vec<Phase>) {
    let requests = Requests::default();
    let names: Vec<&str> = machines.iter().map(|(machine, _)| machine.page.name).collect();
    let mut phases = Vec::new();
    // Each phase begins where the previous one ends, so that every check counts for one of them.
    let mut begun = Clock.now();
    std::thread::scope(|scope| {
        let _stop = requests.stop_on_drop();
        for (machine, pause) in machines {
            scope.spawn(|| requests.repeat(machine.page.name, *pause, || machine.check()));
        }
        for (name, fault, minimum) in FAULTS {
            let mut absences = Vec::new();
            let mut repaired = begun;
            if let Some(fault) = fault {
                let lasts = async || absences.push(wait_for_checks(&requests, &names, minimum).await);
                runtime.block_on(fault.cause(group, lasts));
                repaired = Clock.now();
            }
            let minimum = if fault.is_some() { Duration::ZERO } else { minimum };
            let ended = runtime.block_on(wait_for_checks(&requests, &names, minimum)).end;
            let fault = CompletedFault {
                name: name.into(),
                begun,
                all_down: None,
                repaired,
                ended,
                answers_required: 1,
            };
            phases.push(Phase { fault, absences });
            begun = ended;
        }
    });
    phases.last_mut().expect("there are faults").fault.ended = Clock.now();
    (requests.so_far(), phases)
}

/// Waits for at least `minimum`, and until each page has begun and ended a check. Returns that period.
async fn wait_for_checks(requests: &Requests, names: &[&str], minimum: Duration) -> Range<Instant> {
    let begun = Clock.now();
    tokio::time::sleep(minimum).await;
    // The check in progress and the next one both end within their time limit, unless their thread has panicked.
    let end = Clock.now() + 3 * PROGRAM_LIMIT;
    loop {
        let so_far = requests.so_far();
        if names.iter().all(|name| ended_since(&so_far, name, begun) > 0) || Clock.now() > end {
            return begun..Clock.now();
        }
        tokio::time::sleep(4 * POLL_INTERVAL).await;
    }
}

/// The table of a page. It is an error if a check failed, or if none ran completely while a member was away.
fn table(name: &str, requests: &[Request], phases: &[Phase]) -> Result<String, String> {
    let mut table = format!("{TABLE_HEADER}| --- | ---: | ---: | ---: | ---: |\n");
    let mut problems = Vec::new();
    for Phase { fault, absences } in phases {
        let checks_within = |period: &Range<Instant>| {
            let is_within = |request: &&Request| period.start <= request.begun && request.ended <= period.end;
            requests.iter().filter(|request| request.program == name).filter(is_within).count()
        };
        let while_away: Vec<usize> = absences.iter().map(checks_within).collect();
        if while_away.contains(&0) {
            problems.push(format!("{name}, {}: no check ran while the member was away", fault.name));
        }
        let evaluation = evaluate(requests, name, fault);
        let _ = writeln!(
            table,
            "| {} | {} | {} | {} | {:.1} s |",
            fault.name,
            evaluation.requests,
            while_away.iter().sum::<usize>(),
            evaluation.failed,
            evaluation.longest.as_secs_f64()
        );
        problems.extend(evaluation.problem);
    }
    if problems.is_empty() { Ok(table) } else { Err(format!("{}\n{table}", problems.join("\n"))) }
}

/// A member is away from the second to the fifth of ten seconds.
#[test]
fn page_needs_a_check_while_the_member_is_away_and_no_failed_one() {
    let start = Clock.now();
    let at = |seconds: u64| start + Duration::from_secs(seconds);
    let fault = CompletedFault {
        name: "killed".into(),
        begun: at(0),
        all_down: None,
        repaired: at(6),
        ended: at(10),
        answers_required: 1,
    };
    let phases = [Phase { fault, absences: vec![at(2)..at(5)] }];
    let table_with = |begun, ended, outcome| {
        let after = Request { program: "nginx", begun: at(7), ended: at(8), outcome: Ok(()) };
        table(
            "nginx",
            &[Request { program: "nginx", begun: at(begun), ended: at(ended), outcome }, after],
            &phases,
        )
    };
    assert!(table_with(2, 4, Ok(())).is_ok_and(|table| table.ends_with("| killed | 2 | 1 | 0 | 2.0 s |\n")));
    assert!(table_with(3, 6, Ok(())).is_err(), "it was answered only after the repair");
    assert!(table_with(1, 3, Ok(())).is_err(), "it may have been answered before the fault");
    assert!(table_with(2, 4, Err("refused".into())).is_err());
}
