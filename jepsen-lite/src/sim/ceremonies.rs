//! The ceremonies of simulated members. The machine of the clients answers them, with a token of its own.

use super::machine;
use super::simulation::{Simulation, send_operator_request};
use crate::limits::{COMMAND_TIMEOUT, OBSERVATION_TIMEOUT};
use crate::nemesis::ceremonies::LockedGroup;
use futures::future::join_all;
use keyraft_core::domain::CeremonyPurpose;
use keyraft_engine::ceremony_answer::answer;
use keyraft_protocol::typed::{self, TypedRequest};
use keyraft_protocol::{BeginCeremony, CeremonyAnswer, LockStatus};
use keyraft_token::{ModelToken, ModuleSource, RecoveryKey, Token, TokenConfig};
use std::sync::Arc;
use std::time::Duration;

/// The recovery key with which all simulated groups are created.
pub fn recovery_key() -> Result<RecoveryKey, String> {
    RecoveryKey::from_der(&ModelToken::recovery_keys().next().unwrap_or_default())
        .map_err(|error| error.to_string())
}

impl Simulation {
    fn ask<T>(&mut self, at: usize, typed: TypedRequest<T>, limit: Duration) -> Result<T, String> {
        let answer = self.operator_request(at, typed.request, limit)?;
        answer.and_then(typed.read).map_err(|failure| format!("member {at}: {failure}"))
    }
}

impl LockedGroup for Simulation {
    type Answer = CeremonyAnswer;

    fn statuses(&mut self) -> Vec<Result<LockStatus, String>> {
        let all = join_all((0..self.machines.len()).map(|at| {
            let typed = typed::lock_status();
            let reply = send_operator_request(self.network.clone(), at, typed.request, OBSERVATION_TIMEOUT);
            async move {
                let status = reply.await.and_then(typed.read);
                status.map(Option::unwrap_or_default).map_err(|failure| format!("member {at}: {failure}"))
            }
        }));
        let statuses =
            self.run_task(all, COMMAND_TIMEOUT).and_then(|all| all.ok_or("no member answers".into()));
        statuses.unwrap_or_else(|why| vec![Err(why)])
    }

    fn request(
        &mut self,
        at: usize,
        purpose: CeremonyPurpose,
        life_seconds: u32,
    ) -> Result<CeremonyAnswer, String> {
        let begin = BeginCeremony { life_seconds: Some(life_seconds), ..purpose.into() };
        let request = self.ask(at, typed::begin_ceremony(begin), OBSERVATION_TIMEOUT)?;
        let config = TokenConfig {
            source: ModuleSource::Model(machine::token(0)?),
            ..self.machines[0].config.token.clone()
        };
        self.complete("answering", async move {
            let scratch = Token::open(config).map_err(|error| error.to_string())?;
            let answered = answer(&request, Arc::new(recovery_key()?), &scratch).await;
            scratch.close().await;
            answered.map_err(|error| error.to_string())
        })
    }

    fn apply(&mut self, at: usize, answer: &CeremonyAnswer, limit: Duration) -> Result<(), String> {
        self.ask(at, typed::apply_ceremony(answer.clone()), limit).map(drop)
    }

    fn cancel(&mut self, at: usize) -> Result<(), String> {
        self.ask(at, typed::cancel_ceremony(), OBSERVATION_TIMEOUT).map(drop)
    }

    fn count_ceremony_keys(&mut self) -> Result<usize, String> {
        Ok(self.machines.iter().map(|machine| machine.token.unwrapping_session_keys()).sum())
    }
}
