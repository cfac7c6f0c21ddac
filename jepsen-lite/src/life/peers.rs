//! How a group begins or is restored, and machines that join it with a join secret, leave it, and come back.

use super::model::Model;
use super::operator::{Check, Checked, Life, NEW_TOKEN};
use super::revocations::is_made_but_not_final;
use super::site::{Action, MACHINES};
use keyraft_core::domain::{Feature, FeatureLevel, Release};
use std::time::Duration;

/// What a machine loses before it joins again.
#[derive(Clone, Copy)]
pub enum Loss {
    Disk,
    Membership,
}

impl Life<'_> {
    /// `release` is `current` or `previous`.
    pub fn init(&mut self, members: usize, is_locked: bool, release: &str) -> Checked {
        if self.model.state().is_some() {
            return Ok(());
        }
        let age = u16::from(release != "current");
        let level = FeatureLevel(Release::BUILT.newest_level.0 - age);
        (0..MACHINES).for_each(|machine| self.act(machine, Action::Install(level)));
        let lock =
            if is_locked { format!("--locked --accept-token {}", self.site.name(0)) } else { String::new() };
        let created = self.command(0, &format!("init --recovery-key @recovery.pem {NEW_TOKEN} {lock}"));
        self.machines[0].member =
            created.or_else(|error| Check::Effects.fails(error))?["member"].as_str().map(Into::into);
        self.model.begin_epoch(Model::initial());
        self.start(&[0])?;
        if !level.supports(Feature::Finality) {
            // As the `setup` of those releases did.
            self.command(0, "partition set default --keep-deleted 7d --timeout 30")
                .or_else(|error| Check::Effects.fails(error))?;
        }
        self.bring_to_ok(members).map(drop)
    }

    /// Begins a life with machines that all start at once.
    pub fn form(&mut self, peers: usize, is_locked: bool) -> Checked {
        if self.model.state().is_some() {
            return Ok(());
        }
        (0..MACHINES).for_each(|machine| self.act(machine, Action::Install(Release::BUILT.newest_level)));
        for machine in 0..peers {
            self.act(machine, Action::ExpectGroup { peers, is_locked });
            self.act(machine, Action::Start);
        }
        self.wait_for_peers(peers, |_| {})?;
        self.model.begin_epoch(Model::initial());
        self.bring_to_ok(peers).map(drop)
    }

    /// Gives up all members, and restores a backup on the first of the peers, which the others join by themselves.
    pub fn restore_peers(&mut self, peers: usize, number: u32) -> Checked {
        let Some(is_locked) = self.backups.get(&number).map(|backup| backup.is_locked) else { return Ok(()) };
        self.members().into_iter().for_each(|member| self.erase(member));
        for machine in 0..peers {
            self.install_newest(machine);
            self.act(machine, Action::ExpectGroup { peers, is_locked });
        }
        (1..peers).for_each(|machine| self.act(machine, Action::Start));
        self.restore(0, number)?;
        // A restore ends the acceptance of tokens, and keeps the rule that guards invitations.
        self.wait_for_peers(peers, |life| {
            let waiting = Vec::from_iter((1..peers).filter(|at| life.machines[*at].member.is_none()));
            waiting.into_iter().for_each(|machine| life.admit_peer(machine, 0, is_locked));
        })?;
        self.act(0, Action::SetPeers(None));
        self.count(if is_locked {
            "locked groups restored with peers"
        } else {
            "groups restored with peers"
        });
        Ok(())
    }

    fn has_rule(&self) -> bool {
        self.model.state().is_some_and(|state| !state.rules.is_empty())
    }

    /// Does at one member what a waiting peer needs from an operator.
    fn admit_peer(&mut self, machine: usize, at: usize, is_locked: bool) {
        self.has_rule().then(|| self.approve_all(at));
        is_locked.then(|| self.attempt(at, &format!("token accept {}", self.site.name(machine))));
    }

    /// Waits until the first machines have members. `admit` does what they need from an operator.
    fn wait_for_peers(&mut self, peers: usize, admit: impl Fn(&mut Self)) -> Checked {
        let end = self.site.now() + self.patience(60);
        while self.members().len() < peers {
            if self.site.now() > end {
                return Check::Recovery.fails("the peers do not form a group");
            }
            admit(self);
            self.pause(Duration::from_millis(200))?;
            let found = Vec::from_iter((0..peers).filter_map(|at| Some((at, self.latest_status(at)?))));
            // The process that has found the group ends, which that of a member must not.
            self.check_processes()?;
            for (at, status) in found {
                self.machines[at].member = Some(status.answered_by.to_string());
                self.act(at, Action::SetPeers(None));
            }
        }
        Ok(())
    }

    /// `member leave`, after which the others must have a quorum.
    pub fn leave(&mut self, machine: usize, at: usize) -> Checked {
        let is_listed = self.statuses.get(&at).is_some_and(|status| self.listed(status).contains(&machine));
        let Some(member) = self.machines[machine].member.clone().filter(|_| is_listed && machine != at)
        else {
            return Ok(());
        };
        let was_ok = std::mem::take(&mut self.is_ok);
        match self.command(at, &format!("member leave {member}")) {
            Ok(_) => self.check_removed_machine(machine).map(|()| self.erase(machine))?,
            Err(error) if was_ok => return Check::Effects.fails(format!("{member} cannot leave: {error}")),
            Err(error) if is_made_but_not_final(&error) => self.erase(machine),
            Err(_) => {
                // It may have been removed before the command failed.
                self.is_damaged = true;
                return Ok(());
            }
        }
        self.check_gone(&member, at)
    }

    /// Restarts the others with a new join secret, and lets a machine join by itself after a loss.
    pub fn rejoin(&mut self, machine: usize, secret: u32, loss: Loss) -> Checked {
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
        match loss {
            Loss::Disk => self.erase(machine),
            Loss::Membership => {
                self.bring_to_ok(others.len() + 1)?;
                let line = format!("member leave {} --timeout 60", self.site.name(machine));
                self.command(others[0], &line).or_else(|error| Check::Effects.fails(error))?;
                self.act(machine, Action::Kill);
                self.forget_member(machine);
            }
        }
        self.install_newest(machine);
        let line = format!("init {NEW_TOKEN} --timeout 120");
        let has_rule = self.has_rule();
        let mut join = || {
            self.admit_peer(machine, others[0], is_locked);
            self.command(machine, &line)
        };
        // The removal of the namesake ends the first acceptance, which only a token with ways out needs.
        // Under a rule, the peer waits for the approval of that removal, and then of its invitation.
        let repetitions = usize::from(is_locked) + 2 * usize::from(has_rule);
        let joined = (0..repetitions).fold(join(), |result, _| result.or_else(|_| join()));
        (0..MACHINES).for_each(|one| self.act(one, Action::SetPeers(None)));
        self.machines[machine].member =
            joined.or_else(|error| Check::Recovery.fails(error))?["member"].as_str().map(Into::into);
        if self.machines[machine].member == old {
            return Check::Effects.fails(format!("m{machine} has kept the id of its removed member"));
        }
        self.count(match loss {
            Loss::Membership => "removed members that have returned",
            Loss::Disk if is_locked => "members of a locked group replaced by peers",
            Loss::Disk => "members replaced by peers",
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
