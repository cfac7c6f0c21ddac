//! Runs programs with one group. Clients send requests to them continuously while members fail.

use super::faults::{Fault, TestSetup};
use keyraft_core::clock::Clock;
use keyraft_node::process::{children, is_alive};
use keyraft_tests::clients::{StepRunner, Target, set_user_pin, start};
use keyraft_tests::group::free_port;
use keyraft_tests::requests::{CompletedFault, Requests, ended_since, evaluate};
use keyraft_tests::wall_clock::WallClock;
use keyraft_tests::{Group, TokenKind};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::time::Duration;

/// The user id of www-data in Debian, which the workers of web servers use.
const WWW_DATA: u32 = 33;
/// The number of requests that each program must answer after each fault, so that each of three workers
/// receives at least one.
const ANSWERS_AFTER_FAULT: usize = 12;
/// Pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(100);
/// The timeout of a program for its first answer, and for enough answers after a fault.
const ANSWERS_LIMIT: Duration = Duration::from_secs(40);
/// The timeout of a program for replacing its workers, and for its end.
const SIGNAL_LIMIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A program that runs for months, with its requests.
pub struct Program {
    /// Its name in reports.
    pub name: &'static str,
    /// Required files, with their Debian packages.
    pub needs: &'static [(&'static str, &'static str)],
    /// Creates keys and configuration, and starts the program with [`Site::serve`].
    pub start: fn(&Site<'_>) -> Result<(), String>,
    /// Sends a request for which the program must use a key of the group, and verifies the answer.
    pub job: fn(&Site<'_>) -> Result<(), String>,
    /// The number of concurrent clients.
    pub clients: usize,
    /// The signal that makes the program replace its workers, if it has any.
    pub reload: Option<Signal>,
}

/// A running program with its own directory and port. It is ended when this is dropped.
pub struct Site<'a> {
    program: &'a Program,
    /// A free port of 127.0.0.1 for the program.
    pub port: u16,
    runner: StepRunner<'a>,
    server: Mutex<Option<(Child, Command)>>,
}

impl<'a> Deref for Site<'a> {
    type Target = StepRunner<'a>;

    fn deref(&self) -> &StepRunner<'a> {
        &self.runner
    }
}

impl<'a> Site<'a> {
    /// Starts a program, and waits for its first answer. If there is none, the following requests report it.
    fn open(program: &'a Program, target: &'a Target) -> Self {
        let site =
            Self { program, port: free_port(), runner: StepRunner::new(target), server: Mutex::default() };
        (program.start)(&site).unwrap_or_else(|error| panic!("{}: {error}: {}", program.name, site.log()));
        site.wait_for_answer();
        site
    }

    fn wait_for_answer(&self) {
        let end = Clock.now() + ANSWERS_LIMIT;
        while (self.program.job)(self).is_err() && Clock.now() < end {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Ends the program, and starts it again. Its keys exist already.
    pub fn restart(&self) {
        self.serve(self.end().expect("the program runs"));
        self.wait_for_answer();
    }

    /// The command that runs the program in the foreground. It ends with the test in any case.
    pub fn server(&self, program: &str) -> Command {
        let mut command = self.command("setpriv");
        command.args(["--pdeathsig", "TERM", program]);
        command
    }

    /// Starts the program. Its output is written to its log.
    pub fn serve(&self, mut command: Command) {
        let child = start(&mut command, Path::new(&self.path("out")), Path::new(&self.path("log")));
        *self.server.lock().expect("no thread panics while it has the lock") = Some((child, command));
    }

    /// Creates an EC P-256 key pair for signatures in the group.
    pub fn make_key(&self, label: &str) -> Result<(), String> {
        let Target { module, label: token, pin, .. } = self.target;
        let token = format!("--module {} --token-label {token} --login --pin {pin}", module.display());
        // The labels are unique, so ids that are derived from them are too.
        let id: String = label.bytes().map(|byte| format!("{byte:02x}")).collect();
        let key = format!("--keypairgen --key-type EC:prime256v1 --usage-sign --label {label} --id {id}");
        self.run_line("pkcs11-tool", &format!("{token} {key}")).map(drop)
    }

    /// True if the program can replace its workers.
    pub fn has_workers(&self) -> bool {
        self.program.reload.is_some()
    }

    /// Makes the program replace its workers, and waits until the old ones have ended.
    pub fn replace_workers(&self) {
        let signal = self.program.reload.expect("the program has workers");
        let process = self.process().expect("the program runs");
        let old = children(process);
        self.signal(signal);
        let end = Clock.now() + SIGNAL_LIMIT;
        loop {
            let now = children(process);
            if !now.is_empty() && !now.iter().any(|worker| old.contains(worker)) {
                return;
            }
            assert!(Clock.now() < end, "{} has not replaced its workers: {}", self.program.name, self.log());
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The last lines of the program's log.
    fn log(&self) -> String {
        let log = self.read("log").unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    fn process(&self) -> Option<u32> {
        self.server.lock().ok()?.as_ref().map(|(child, _)| child.id())
    }

    fn signal(&self, signal: Signal) {
        let process = self.process().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        // If the program has already ended, its answers show that.
        let _ = process.map(|process| kill_process(process, signal));
    }

    /// Returns the command that has started it.
    fn end(&self) -> Option<Command> {
        let workers = self.process().map(children).unwrap_or_default();
        self.signal(Signal::TERM);
        let (mut server, command) = self.server.lock().ok()?.take()?;
        let end = Clock.now() + SIGNAL_LIMIT;
        while matches!(server.try_wait(), Ok(None)) && Clock.now() < end {
            std::thread::sleep(POLL_INTERVAL);
        }
        // There is nothing else to do if this fails.
        let _ = server.kill();
        let _ = server.wait();
        for worker in workers.into_iter().filter(|worker| is_alive(*worker)) {
            let worker = i32::try_from(worker).ok().and_then(Pid::from_raw);
            let _ = worker.map(|worker| kill_process(worker, Signal::KILL));
        }
        Some(command)
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

/// Exposes all programs to each fault, one after another. Panics with all problems.
pub fn run(programs: &[Program], faults: &[Fault]) {
    check_installed(programs);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (mut group, clock) = runtime.block_on(create_group());
    let mut target = Target::group("a group whose members fail", &group);
    target.environment.extend(clock.environment());
    let sites: Vec<Site<'_>> = programs.iter().map(|program| Site::open(program, &target)).collect();
    let requests = Requests::default();
    let mut setup = TestSetup { group: &mut group, clock, sites: &sites, requests: &requests };
    let completed: Vec<CompletedFault> = std::thread::scope(|scope| {
        let _stop = requests.stop_on_drop();
        let requests = &requests;
        for site in &sites {
            for _ in 0..site.program.clients {
                scope.spawn(move || requests.repeat(site.program.name, PAUSE, || (site.program.job)(site)));
            }
        }
        faults.iter().map(|fault| runtime.block_on(run_fault(*fault, &mut setup))).collect()
    });
    report(&sites, &requests, &completed);
}

fn check_installed(programs: &[Program]) {
    let needed =
        programs.iter().flat_map(|program| program.needs).chain(&[("/usr/bin/pkcs11-tool", "opensc")]);
    let missing: BTreeSet<&str> =
        needed.filter(|(file, _)| !Path::new(file).is_file()).map(|(_, package)| *package).collect();
    let packages = Vec::from_iter(missing).join(" ");
    assert!(packages.is_empty(), "programs are missing: apt-get install {packages}");
}

/// A group of three with its own clock, which the workers of web servers may use.
async fn create_group() -> (Group, WallClock) {
    let mut group = Group::prepare(&[TokenKind::Embedded; 3]);
    let clock = WallClock::new(&group.path(""));
    group.environment = clock.environment();
    group.allow_user(WWW_DATA);
    group.create_group().await;
    set_user_pin(&group).await;
    (group, clock)
}

/// One fault, followed by requests until every program has answered enough of them.
async fn run_fault(fault: Fault, setup: &mut TestSetup<'_>) -> CompletedFault {
    let begun = Clock.now();
    let all_down = fault.cause(setup).await;
    let repaired = Clock.now();
    let has_enough_answers = || {
        let so_far = setup.requests.so_far();
        let answers = |site: &Site<'_>| ended_since(&so_far, site.program.name, repaired);
        setup.sites.iter().all(|site| answers(site) >= ANSWERS_AFTER_FAULT)
    };
    while !has_enough_answers() && Clock.now() < repaired + ANSWERS_LIMIT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    CompletedFault {
        name: fault.name(),
        begun,
        all_down,
        repaired,
        ended: Clock.now(),
        answers_required: ANSWERS_AFTER_FAULT,
    }
}

fn report(sites: &[Site<'_>], requests: &Requests, faults: &[CompletedFault]) {
    let requests = requests.so_far();
    let mut problems = Vec::new();
    for site in sites {
        let evaluations = faults.iter().map(|fault| evaluate(&requests, site.program.name, fault));
        let before = problems.len();
        for evaluation in evaluations {
            println!("{}", evaluation.row);
            problems.extend(evaluation.problem);
        }
        if problems.len() > before {
            problems.push(format!("--- the end of the log of {}\n{}", site.program.name, site.log()));
        }
    }
    assert!(problems.is_empty(), "requests failed or were missing:\n{}", problems.join("\n"));
}
