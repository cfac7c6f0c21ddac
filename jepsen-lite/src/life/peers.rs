//! Members that leave, and empty machines that take their places with a join secret.

use super::run::{Check, Checked, Life, NEW_TOKEN};
use super::site::{Action, MACHINES};

impl Life<'_> {
    /// `member leave`, after which the others must have a quorum.
    pub fn leave(&mut self, machine: usize, at: usize) -> Checked {
        let is_listed = self.statuses.get(&at).is_some_and(|status| self.listed(status).contains(&machine));
        let Some(member) = self.machines[machine].member.clone().filter(|_| is_listed && machine != at)
        else {
            return Ok(());
        };
        let was_ok = std::mem::take(&mut self.is_ok);
        match self.command(at, &format!("member leave {member}")) {
            Ok(_) => self.erase(machine),
            Err(error) if was_ok => return Check::Effects.fails(format!("{member} cannot leave: {error}")),
            Err(_) => {
                // It may have been removed before the command failed.
                self.is_damaged = true;
                return Ok(());
            }
        }
        self.check_gone(&member, at)
    }

    /// Restarts the others with a new join secret, takes a member's disk, and lets its machine join by itself.
    pub fn replace_by_peers(&mut self, machine: usize, secret: u32) -> Checked {
        let others = Vec::from_iter(self.members().into_iter().filter(|other| *other != machine));
        // A group that was never used would wait for all machines.
        let has_keys = self.confirmed.get(&machine).is_some_and(|view| !view.state.values().is_empty());
        if !(self.is_ok && self.compares_histories && has_keys && others.len() >= 2) {
            return Ok(());
        }
        let (old, is_locked) =
            (self.machines[machine].member.clone(), !self.statuses[&machine]["lock"].is_null());
        (0..MACHINES).for_each(|one| self.act(one, Action::SetPeers(Some(secret))));
        for other in &others {
            self.act(*other, Action::Stop);
            self.start(&[*other])?;
        }
        self.erase(machine);
        self.install_newest(machine);
        let line = format!("init {NEW_TOKEN} --timeout 120");
        let accept = format!("token accept {}", self.site.name(machine));
        let mut join = || {
            is_locked.then(|| self.attempt(others[0], &accept));
            self.command(machine, &line)
        };
        // The removal of the namesake ends the first acceptance, which only a token with ways out needs.
        let joined = join().or_else(|refusal| if is_locked { join() } else { Err(refusal) });
        (0..MACHINES).for_each(|one| self.act(one, Action::SetPeers(None)));
        self.machines[machine].member =
            joined.or_else(|error| Check::Recovery.fails(error))?["member"].as_str().map(Into::into);
        self.count(if is_locked {
            "members of a locked group replaced by peers"
        } else {
            "members replaced by peers"
        });
        self.start(&[machine])?;
        self.check_gone(&old.unwrap_or_default(), others[0])
    }

    fn check_gone(&mut self, member: &str, at: usize) -> Checked {
        match self.latest_status(at) {
            Some(status) if status.members.iter().any(|row| row.member.to_string() == member) => {
                Check::Effects.fails(format!("{member} is still a member"))
            }
            None if !self.is_interrupted => {
                Check::Effects.fails(format!("the group has no quorum without {member}"))
            }
            _ => Ok(()),
        }
    }
}
