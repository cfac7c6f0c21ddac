//! Searches and reads that no primary has confirmed. Their member may have missed acknowledged changes, so all others
//! are asked, including those that were down a moment ago.

use super::GroupCallError;
use super::io::Io;
use super::pending_call::{PendingCall, UnconfirmedAnswer};
use super::servers::{NextStep, Servers};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, FailureKind};
use std::collections::VecDeque;

impl<I: Io> Servers<I> {
    /// Asks the members that were not `asked` yet. Returns the first confirmed result, or else that of the newest
    /// state. An empty one counts only if every other member has answered, or is out of reach. `best` names its
    /// member if that is one of these.
    pub(super) async fn confirm_answer(
        &self,
        mut best: (Option<usize>, Answer),
        asked: &[usize],
        call: &mut PendingCall,
    ) -> Result<(Option<usize>, Answer), GroupCallError> {
        let Some(mut newest) = UnconfirmedAnswer::of(&call.request, &best.1) else { return Ok(best) };
        let others = (0..self.count()).filter(|member| Some(*member) != best.0 && !asked.contains(member));
        let (mut connected, mut waiting): (Vec<_>, Vec<_>) =
            others.partition(|member| self.selector.has_answered(*member));
        // Programs search many times in a row, and a site that is cut off must not wait each time.
        let pause = if newest.is_empty { limits::SILENT_MIN } else { limits::SILENT_MAX };
        let may_wait = self.greetings_missed.lock().is_none_or(|missed| Clock.now() >= missed + pause);
        let (mut until, mut obstacle) = (None, None);
        while !call.time_left().is_zero() {
            let member = match connected.pop() {
                Some(member) => member,
                None => {
                    let wait = self.request_timeout * u32::from(may_wait);
                    let until = *until.get_or_insert_with(|| Clock.now() + wait);
                    let Some(member) = self.next_greeting(&mut waiting, until, call).await else { break };
                    member
                }
            };
            let sent = self.selector.begin(member, call.class);
            match self.attempt_with_hedge(sent, call, &mut VecDeque::new()).await {
                NextStep::End(Ok(answer)) => match UnconfirmedAnswer::of(&call.request, &answer) {
                    None => return Ok((Some(member), answer)),
                    Some(other) if other.index > newest.index => {
                        (newest, best) = (other, (Some(member), answer))
                    }
                    Some(_) => {}
                },
                // It may know this application by another name. That must not end the login.
                NextStep::End(Err(error)) => obstacle = Some(error),
                NextStep::Retry(error) | NextStep::RetryWithinBudget(error) if error.is_busy() => {
                    obstacle = Some(error);
                }
                NextStep::Retry(_) | NextStep::RetryWithinBudget(_) => {}
            }
        }
        if call.time_left().is_zero() {
            obstacle = obstacle.or(Some(GroupCallError::Unreachable));
        } else if may_wait && !waiting.is_empty() {
            *self.greetings_missed.lock() = Some(Clock.now());
            // The kernel would repeat these connection attempts less and less often.
            waiting.iter().for_each(|member| self.io.close(*member));
        }
        match obstacle.filter(|_| newest.is_empty) {
            None => Ok(best),
            Some(error) => {
                let text = format!(
                    "a member without a quorum has found nothing, and another one has not searched: {error}"
                );
                Err(GroupCallError::Failed(ApiError::new(FailureKind::NoQuorum, text)))
            }
        }
    }
}
