//! Hedged requests: a use of a key whose member is silent is also sent to another member, long before the silent
//! one counts as dead. The first attempt stays open. If the second one fails, the call continues with the first,
//! so it reaches a third member only when it is known whether the first two were lost.

use super::io::Hedge;
use super::pending_call::PendingCall;
use super::servers::{NextStep, Servers};
use super::{AttemptEnd, Io};
use crate::health::{Call, CallOutcome};
use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

/// A hedged request that has ended.
struct EndedHedge {
    call: PendingCall,
    outcome: CallOutcome,
    next: NextStep,
}

impl<I: Io> Servers<I> {
    /// One attempt at a member, which is already registered. It may be hedged at one of `others`, which is
    /// removed from them if it is down.
    pub(super) async fn attempt_with_hedge(
        &self,
        sent: Call,
        call: &mut PendingCall,
        others: &mut VecDeque<usize>,
    ) -> NextStep {
        self.prepare_attempt(&sent, call);
        let candidates = &*others.make_contiguous();
        let delay = || self.selector.hedge_delay(&sent, candidates, self.request_timeout);
        let mut ended = None;
        let result = match call.may_hedge().then(delay).flatten() {
            Some(delay) => {
                let attempt = pin!(async {
                    ended = Box::pin(self.hedge(&sent, call, candidates, delay)).await;
                    ended.as_ref().is_some_and(|hedge| matches!(hedge.next, NextStep::End(_)))
                });
                self.send(&sent, call, call.may_resend(), Some(Hedge { delay, attempt })).await
            }
            None => self.send(&sent, call, call.may_resend(), None).await,
        };
        let Some(hedge) = ended else { return self.finish_attempt(&sent, result, call).1 };
        call.answer_lost |= hedge.call.answer_lost;
        call.members_lost = hedge.call.members_lost;
        if matches!(hedge.outcome, CallOutcome::Lost | CallOutcome::Silent) {
            others.retain(|other| Some(*other) != hedge.call.last_member);
        }
        let is_superseded = matches!(result.end, AttemptEnd::Superseded);
        let (_, next) = self.finish_attempt(&sent, result, call);
        if !is_superseded {
            return next;
        }
        call.last_member = hedge.call.last_member;
        hedge.next
    }

    /// Sends a call to a second member, after the first one has been silent for `delay`. None if no member can take
    /// it, or if the retry budget is used up.
    async fn hedge(
        &self,
        first: &Call,
        call: &PendingCall,
        others: &[usize],
        delay: Duration,
    ) -> Option<EndedHedge> {
        let sent = self.selector.begin_hedge(first, call.class, others)?;
        if self.selector.suspect(first.member, self.request_timeout.saturating_sub(delay)) {
            // The result of an earlier probe must not be taken for a sign of life.
            self.io.close(first.member);
        }
        self.io.report_problem(first.member, &"silent: the call is hedged at another member");
        let mut call = call.copy_for_hedge();
        self.prepare_attempt(&sent, &mut call);
        // The member must send a greeting first. If both addresses lead to the silent one, its loss would count twice.
        let result = self.send(&sent, &call, false, None).await;
        let (outcome, next) = self.finish_attempt(&sent, result, &mut call);
        Some(EndedHedge { call, outcome, next })
    }
}
