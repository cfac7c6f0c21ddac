//! The operator of a locked group, who takes a ceremony up to a random step before each fault, and does what the
//! status asks for after them. It is the same for all types of runs.

use crate::limits;
use crate::rng::Rng;
use keyraft_core::domain::{CeremonyPurpose, LockedSmkId};
use keyraft_protocol::LockStatus;
use std::time::Duration;

/// The life of a ceremony that is to expire during a fault, and that of the others, seconds.
const LIFE_SECONDS: [u32; 2] = [3, 3_600];

/// A step of the operator, for the history.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct CeremonyStep {
    /// `requested`, `cancelled`, the purpose of an applied answer, or `inspected`.
    pub name: String,
    /// What an inspection has found.
    pub ceremony_keys: usize,
    pub unlocked_keys: u64,
}

/// What the operator can do. An error says why it did not happen.
pub trait LockedGroup {
    /// The answer of the recovery key.
    type Answer;

    /// The status according to each member. That of an ordinary group is empty.
    fn statuses(&mut self) -> Vec<Result<LockStatus, String>>;
    /// Begins a ceremony at a member, and answers it offline.
    fn request(
        &mut self,
        at: usize,
        purpose: CeremonyPurpose,
        life_seconds: u32,
    ) -> Result<Self::Answer, String>;
    /// Applies an answer, and stops waiting after `limit`.
    fn apply(&mut self, at: usize, answer: &Self::Answer, limit: Duration) -> Result<(), String>;
    /// Cancels the running ceremony.
    fn cancel(&mut self, at: usize) -> Result<(), String>;
    /// The one-time transport keys and opened SMKs in all tokens, independent of what members report.
    fn count_ceremony_keys(&mut self) -> Result<usize, String>;
}

/// The operator.
#[derive(derive_new::new)]
pub struct CeremonyOperator<A> {
    rng: Rng,
    /// An answer that is not known to be applied.
    #[new(default)]
    answer: Option<(CeremonyPurpose, A)>,
    /// The locked SMK that the run has to replace.
    #[new(default)]
    first_smk: Option<LockedSmkId>,
    /// The steps that are not recorded yet.
    #[new(default)]
    pub steps: Vec<CeremonyStep>,
}

impl<A> CeremonyOperator<A> {
    /// Locks a healthy group, except with every fourth seed, which does that during faults. `wait` lets time pass,
    /// and returns false when it is over.
    ///
    /// # Errors
    /// The group was not locked in time.
    pub fn start<G: LockedGroup<Answer = A>>(
        group: &mut G,
        seed: u64,
        mut wait: impl FnMut(&mut G) -> bool,
    ) -> Result<Self, String> {
        let mut operator = Self::new(Rng::new(!seed));
        while !seed.is_multiple_of(4) && operator.first_smk.is_none() {
            match operator.finish(group) {
                Ok(smk) => operator.first_smk = smk,
                Err(_) if wait(group) => {}
                Err(why) => return Err(format!("locking the group: {why}")),
            }
        }
        operator.steps.clear();
        Ok(operator)
    }

    /// Takes some steps, any of which may fail. Returns how long the next fault should wait.
    pub fn take_random_steps(&mut self, group: &mut impl LockedGroup<Answer = A>) -> Duration {
        let lead = Duration::from_millis(1 + (self.rng.below(limits::ROTATION_LEAD_MS) >> self.rng.below(6)));
        let statuses = group.statuses().into_iter().enumerate();
        let answering: Vec<_> = statuses.filter_map(|(at, status)| Some((at, status.ok()?))).collect();
        let Some((at, status)) = self.rng.choose(&answering) else { return Duration::ZERO };
        if self.answer.is_none() || status.ceremony.is_none() {
            let life = LIFE_SECONDS[usize::from(self.rng.below(4) > 0)];
            let _ = self.request(group, *at, due(status).unwrap_or(CeremonyPurpose::Rotate), life);
        }
        let result = match self.rng.below(6) {
            0 => self.cancel(group, *at),
            1 | 2 => Ok(()),
            _ => self.apply(group, *at, lead),
        };
        result.map_or(Duration::ZERO, |()| lead)
    }

    /// Takes the next step after all faults have ended. Returns the locked SMK once nothing is left to do.
    ///
    /// # Errors
    /// It has to be called again, for this reason.
    pub fn finish(
        &mut self,
        group: &mut impl LockedGroup<Answer = A>,
    ) -> Result<Option<LockedSmkId>, String> {
        let statuses = group.statuses().into_iter().collect::<Result<Vec<_>, _>>()?;
        let at = self.rng.below(statuses.len() as u64) as usize;
        let status = &statuses[at];
        let is_agreed =
            statuses.iter().all(|other| (other.smk, &other.ceremony) == (status.smk, &status.ceremony));
        let purpose = due(status).or((status.smk == self.first_smk).then_some(CeremonyPurpose::Rotate));
        match (&status.ceremony, purpose) {
            _ if self.answer.is_some() => {
                self.apply(group, at, limits::CEREMONY_STEP_TIMEOUT).inspect_err(|_| self.answer = None)?
            }
            (Some(ceremony), _) if is_agreed && !ceremony.is_applied => self.cancel(group, at)?,
            (None, Some(purpose)) if is_agreed => self.request(group, at, purpose, LIFE_SECONDS[1])?,
            (None, None)
                if is_agreed && statuses.iter().all(|status| status.holds() && status.due.is_empty()) =>
            {
                let (ceremony_keys, unlocked_keys) = (group.count_ceremony_keys()?, status.keys.unlocked);
                self.steps.push(CeremonyStep { name: "inspected".into(), ceremony_keys, unlocked_keys });
                return Ok(status.smk);
            }
            _ => {}
        }
        Err(format!("member {at} sees {status:?}"))
    }

    fn request(
        &mut self,
        group: &mut impl LockedGroup<Answer = A>,
        at: usize,
        purpose: CeremonyPurpose,
        life_seconds: u32,
    ) -> Result<(), String> {
        self.answer = Some((purpose, group.request(at, purpose, life_seconds)?));
        self.record("requested");
        Ok(())
    }

    fn apply(
        &mut self,
        group: &mut impl LockedGroup<Answer = A>,
        at: usize,
        limit: Duration,
    ) -> Result<(), String> {
        let Some((purpose, answer)) = &self.answer else { return Ok(()) };
        group.apply(at, answer, limit)?;
        self.record(&purpose.to_string());
        self.answer = None;
        Ok(())
    }

    /// The answer is kept, so that it arrives late.
    fn cancel(&mut self, group: &mut impl LockedGroup<Answer = A>, at: usize) -> Result<(), String> {
        group.cancel(at).map(|()| self.record("cancelled"))
    }

    fn record(&mut self, name: &str) {
        self.steps.push(CeremonyStep { name: name.into(), ..CeremonyStep::default() });
    }
}

/// The ceremony that a status asks for.
fn due(status: &LockStatus) -> Option<CeremonyPurpose> {
    let asked = [
        (status.smk.is_none(), CeremonyPurpose::Lock),
        (!status.waiting.is_empty(), CeremonyPurpose::Deliver),
        (status.is_rewrapping || status.rotation_due, CeremonyPurpose::Rotate),
    ];
    asked.into_iter().find_map(|(is_asked, purpose)| is_asked.then_some(purpose))
}
