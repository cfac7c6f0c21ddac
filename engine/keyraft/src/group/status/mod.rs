//! The status of a group: one report, which every view only formats.
//!
//! # Three steps
//!
//! 1. [`gather`] asks one member. That member answers from its own state, and asks the others for what only they know,
//!    such as the health of their tokens. It waits half a second for a silent one, and then says that it is silent.
//! 2. [`StatusReport::new`] judges the answers. It is pure, so a test describes a group by its answers alone.
//! 3. A view formats the report. Serialized, the report is `keyraft status --json`. The text of that command, the
//!    dashboard and [`Status`](crate::Status) select from it, and decide nothing, so they cannot disagree.
//!
//! The metrics are a member's own view, because a scrape must not depend on other members. They are formatted from the
//! answers that this member gives to step 1, so a number that is in both comes from one function.
//!
//! # Why the caller judges
//!
//! The status is needed most when the group is in trouble or in the middle of an upgrade. So no request needs a quorum,
//! and there is no request for a finished report: a member of the previous release could not send one, and would judge
//! by its older rules. Members report facts, and the newest rules apply to them as soon as the caller is upgraded.
//!
//! # What a verdict means
//!
//! A *finding* needs a person now, and any finding makes the group `DEGRADED`, or `DOWN` if no key can be used. An item of
//! *attention* needs a person although the group works. It shows in the first line, but not in the verdict, for which
//! scripts wait. A *note* is only a remark. Without findings the group is `OK` only if it also survives the loss of any
//! one member. That covers the quorum, the keys and mechanisms that only some tokens have, and the applications that know
//! only one member. Otherwise the verdict is `OK, no redundancy`.
//!
//! A member's own state says only what was true when it last heard of a primary. So `OK` also needs the member's
//! *standing*: a primary with a quorum has just confirmed that the member has applied all changes, and no others. For the
//! same reason a member that does not answer never counts as serving, although without a quorum nobody can record that
//! it has left the in-sync set.
//!
//! At a copy of a member, at a removed member and at a member whose history conflicts with the group's, the state is not
//! the group's. The report then says only that, because all other findings would follow from it. A member that is
//! starting has the state from before its start, so only what the members have just said about themselves counts.
//!
//! # Adding a fact
//!
//! If the members do not send it yet, ask for it in `gather.rs`. One line in [`Facts`] puts it into the JSON. If it needs
//! a person, a rule in `problems.rs` or `attention.rs` makes it a finding or an item, which the text, the JSON, the
//! library and the dashboard all show without further code. The command of its step comes from [`Installation`].
//!
//! A metric is one row in `engine/src/telemetry/status.rs`. Add the fact and its metric to the comparison in
//! `node/src/status/tests/agreement.rs`.

mod attention; // what needs a person although the group works
mod callers; // who is connected, and who has called lately
mod dependencies; // the keys and applications that depend on some of the members
mod facts; // what the report states without judging it
pub mod gather; // asks a member
mod installation; // commands that fit the caller and the members
mod members; // each member with its health, their quorum, and findings
mod problems; // the rules for findings and notes
mod report; // the verdict, and whether a member can stop
mod service; // which members, addresses and sites serve
mod steps; // what to do about findings

pub use attention::{Attention, AttentionKind};
pub use callers::{CallerConnections, CallerError, CallerRow};
pub use dependencies::*;
pub use facts::*;
pub use installation::{DEFAULT_CONFIG, Installation, Invocation};
pub use members::*;
pub use report::*;
pub use service::*;
pub use steps::{REQUEST_COMMAND, ROTATE_COMMAND, Step};
