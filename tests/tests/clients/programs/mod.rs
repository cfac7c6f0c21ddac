//! Unmodified programs that run for months use a group whose members fail. No request fails once a member is
//! running, and no program has to be reloaded or restarted. jepsen-lite/README.md explains how to add a
//! program.

mod apache; // Apache httpd
mod faults; // the faults
mod harness; // runs programs and their clients
mod knot; // Knot DNS
mod nginx; // nginx
mod ssh_agent; // ssh-agent
mod tls; // the common part of web servers

use faults::Fault;

/// All programs run at the same time, and are exposed to every fault.
#[test]
fn programs_survive_member_faults() {
    if !keyraft_tests::root("a web server whose workers run as another user") {
        return;
    }
    harness::run(
        &[nginx::PROGRAM, apache::PROGRAM, ssh_agent::PROGRAM, knot::PROGRAM],
        &[
            Fault::None,
            Fault::PrimaryKilled,
            Fault::PrimaryStopped,
            Fault::OneSurvivor,
            Fault::RestartWithOneSurvivor,
            Fault::AllDown,
            Fault::Silence { hours: 25 },
            Fault::Silence { hours: 40 * 24 },
        ],
    );
}
