//! An application that creates key pairs through the module. It is a process of its own, because the module takes its
//! configuration from the environment.

use crate::load::Round;
use crate::members::Process;
use crate::slot::{log_in, own_module};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::Attribute;
use keyraft_core::clock::Clock;
use keyraft_node::exit::CommandError;
use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The environment variable of that process.
pub const CREATOR: &str = "KEYRAFT_BENCH_CREATOR";

/// The running application. It keeps its login and its connections between rounds.
pub struct Application(Process);

impl Application {
    pub fn start(config: &Path) -> Result<Self, CommandError> {
        let mut command = Command::new(keyraft_node::process::own_path()?);
        command.env(CREATOR, "1").env("KEYRAFT_CONFIG", config);
        command.env("XDG_CACHE_HOME", config.with_extension("cache"));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Ok(Self(Process(child.map_err(|e| CommandError::io("starting an application", &e))?)))
    }

    /// Lets threads create EC P-256 pairs for this time. Blocks.
    pub fn create(&mut self, callers: usize, time: Duration) -> Result<Round, CommandError> {
        let (child, mut line) = (&mut self.0.0, String::new());
        writeln!(child.stdin.as_mut().expect("is a pipe"), "{}", serde_json::json!((callers, time)))
            .and_then(|()| BufReader::new(child.stdout.as_mut().expect("is a pipe")).read_line(&mut line))
            .map_err(|e| CommandError::io("asking the application", &e))?;
        let (latencies, took) = serde_json::from_str(&line)
            .map_err(|_| CommandError::unexpected("the application ended during a round"))?;
        Ok(Round::new(latencies, took))
    }
}

/// The application's process: one round for each line of its input.
pub fn serve() -> Result<(), Box<dyn Error>> {
    let (module, slot, _login) = log_in(&own_module())?;
    let curve = Attribute::EcParams(vec![0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07]);
    for (round, line) in std::io::stdin().lines().enumerate() {
        let ((callers, time), begin): ((usize, Duration), _) = (serde_json::from_str(&line?)?, Clock.now());
        let create = &|caller: usize| {
            let (session, mut latencies) = (module.open_rw_session(slot)?, Vec::new());
            while Clock.now() < begin + time {
                let label = Attribute::Label(format!("{round}-{caller}-{}", latencies.len()).into());
                let public = [Attribute::Token(true), label.clone(), curve.clone()];
                let private =
                    [Attribute::Token(true), label, Attribute::Sensitive(true), Attribute::Sign(true)];
                let start = Clock.now();
                session.generate_key_pair(&Mechanism::EccKeyPairGen, &public, &private)?;
                latencies.push(Clock.now() - start);
            }
            Ok::<_, cryptoki::error::Error>(latencies)
        };
        let latencies: Result<Vec<_>, _> = std::thread::scope(|scope| {
            let running: Vec<_> = (0..callers).map(|caller| scope.spawn(move || create(caller))).collect();
            running.into_iter().map(|thread| thread.join().expect("a caller does not panic")).collect()
        });
        println!("{}", serde_json::json!((latencies?, Clock.now() - begin)));
    }
    Ok(())
}
