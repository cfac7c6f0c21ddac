//! The verdict about a group and its reasons, from what its members report.

pub mod addresses; // who holds a virtual address
pub mod assessment; // the verdict, with all problems and notes
mod causes; // why a member stays out of sync: a name, or a ceremony
pub mod certificates; // when certificates expire
pub mod dependencies; // what depends on some of the members
pub mod dependent_applications; // applications that could use no other member
pub mod finding; // a problem with its cause
pub mod gather; // asks a member for what the verdict needs
pub mod lock; // what a locked group needs
mod machines; // what is not final, and what removed machines know
pub mod member_row; // a member with its report
pub mod member_state; // whether a member is in sync, and why not
pub mod places; // host configurations that depend on one member
pub mod redundancy; // the fault tolerance of a group
mod restores; // suspended clients and rules, and former members
pub mod risks; // what endangers applications although all members are in sync
pub mod scrubs; // damage that members have found
pub mod standing; // what the primary has just confirmed
pub mod vacancies; // the places of former members

use keyraft_client::domain::MemberId;
use keyraft_client::escape::line as printable;

/// `m1, m3`
fn list(members: &[MemberId]) -> String {
    Vec::from_iter(members.iter().map(MemberId::to_string)).join(", ")
}
