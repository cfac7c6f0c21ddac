//! What the page says if the member at which the dashboard was started does not answer. Pure.

use super::snapshot::Snapshot;
use crate::exit::{CommandError, Exit};
use keyraft::operations::status::{Installation, StatusReport, Step};
use keyraft_core::domain::{GroupId, LeaveReason, MemberId};
use serde_json::{Value, json};

/// Why the home member is not asked.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Absence {
    Stopped,
    /// Its socket accepts connections, and stays silent.
    Hangs,
    Starting,
    /// With the reason why its last process has ended.
    Restarting(String),
    /// It answers, but knows less than another.
    CutOff,
}

impl Absence {
    fn words(&self) -> &'static str {
        match self {
            Self::Stopped => "is not running",
            Self::Hangs => "does not answer",
            Self::Starting => "is starting",
            Self::Restarting(_) => "is restarting",
            Self::CutOff => "no primary confirms",
        }
    }
}

/// What stays true about a group while nobody answers.
#[derive(Clone)]
pub(super) struct Remembered {
    pub id: GroupId,
    pub home: MemberId,
    /// The id, the name for sentences and the address of each member.
    members: Vec<(MemberId, String, String)>,
    installation: Installation,
}

impl Remembered {
    pub fn of(report: &StatusReport, home: MemberId) -> Self {
        let rows = report.facts.members.iter();
        let members =
            rows.map(|row| (row.member.member, row.display_name(), row.member.address.clone())).collect();
        Self { id: report.facts.status.group, home, members, installation: report.installation.clone() }
    }

    fn name(&self, member: MemberId) -> String {
        let row = self.members.iter().find(|(id, ..)| *id == member);
        row.map_or_else(|| member.to_string(), |(_, name, _)| name.clone())
    }

    /// Says that the page is from another member.
    pub fn explain_detour(&self, absence: &Absence, snapshot: &mut Snapshot) {
        let (home, other) = (self.name(self.home), self.name(snapshot.report.facts.status.answered_by));
        let mut text = format!(
            "The dashboard was started at {home}, which {}. This page is from {other}.",
            absence.words()
        );
        if snapshot.is_limited {
            text +=
                " It was asked as this machine's application, which learns only which members are in sync.";
            // The report cannot know how the members are run.
            let members = snapshot.report.facts.status.members.iter();
            let lost =
                members.filter(|row| row.reason == Some(LeaveReason::Unreachable)).map(|row| row.member);
            snapshot.report.steps = self.steps(absence, &Vec::from_iter(lost));
        }
        snapshot.detour = Some(text);
    }

    /// How to get the home member and the lost ones back, and how to see the group meanwhile.
    fn steps(&self, absence: &Absence, lost: &[MemberId]) -> Vec<Step> {
        let home = self.name(self.home);
        let own = match absence {
            Absence::Stopped => Some(self.start(self.home)),
            Absence::Hangs => Some(step(
                format!("The process of {home} exists. Check its machine and its log, then restart it."),
                None,
            )),
            Absence::Restarting(reason) => Some(step(
                format!("{home} is started again by itself. Its last attempt ended with: {reason}"),
                None,
            )),
            Absence::CutOff => Some(step(
                format!("See what {home} says about itself, and check its network."),
                Some(self.installation.keyraft("status")),
            )),
            Absence::Starting => None,
        };
        let (lost, others): (Vec<_>, Vec<_>) =
            self.members.iter().filter(|(id, ..)| *id != self.home).partition(|(id, ..)| lost.contains(id));
        let others = others.into_iter().take(OTHERS_NAMED_MAX).map(|(id, name, address)| {
            let text = format!("{name} at {address} may still serve. See the status on its machine.");
            step(text, Some(self.installation.on_machine(*id, "status")))
        });
        own.into_iter().chain(lost.into_iter().map(|(id, ..)| self.start(*id))).chain(others).collect()
    }

    fn start(&self, member: MemberId) -> Step {
        match self.installation.start(member) {
            Some(command) => step(format!("Start {} on its machine.", self.name(member)), Some(command)),
            None => step(format!("Start the program that contains {}.", self.name(member)), None),
        }
    }
}

/// How many other members the advice names.
const OTHERS_NAMED_MAX: usize = 4;

fn step(text: String, command: Option<String>) -> Step {
    Step { text, command: command.unwrap_or_default(), event: None }
}

/// Nobody has answered.
pub(super) struct Outage {
    pub error: CommandError,
    /// None with an operator's folder, which has no home member.
    pub absence: Option<Absence>,
    pub group: Remembered,
}

impl Outage {
    pub fn view(&self) -> Value {
        let Self { error, absence, group } = self;
        let (title, reason, steps) = match absence {
            _ if error.exit == Exit::Refused => {
                let text =
                    "On a member's machine, see whether this operator was removed or suspended.".into();
                let steps =
                    vec![step(text, Some(group.installation.on_machine(group.home, "operator list")))];
                ("The group refuses this dashboard's operator".into(), Some(&error.message), steps)
            }
            Some(absence) => {
                let reason = (*absence == Absence::Hangs).then_some(&error.message);
                (format!("{} {}", group.name(group.home), absence.words()), reason, group.steps(absence, &[]))
            }
            None => {
                let text = |(_, name, address): &(MemberId, String, String)| format!("{name} at {address}");
                let all = Vec::from_iter(group.members.iter().map(text)).join(", ");
                let network = step(format!("Check the network from here to {all}."), None);
                let starts = group.members.iter().take(OTHERS_NAMED_MAX).map(|(id, ..)| group.start(*id));
                (
                    "No member answers".into(),
                    Some(&error.message),
                    std::iter::once(network).chain(starts).collect(),
                )
            }
        };
        json!({"title": title, "reason": reason, "steps": steps})
    }
}
