//! Three members with embedded tokens, called through the module over TLS, beside the transit engine of three OpenBao
//! servers. Both run all the time, and only one has load.

mod cluster; // OpenBao's servers
mod footprint; // memory, and processor time without load
mod kills; // pauses after kill -9
mod rates; // calls per second
pub mod target; // how an application reaches a cluster
pub mod transit; // OpenBao's callers

use crate::application::{Application, Call, Length, Side};
use crate::members::Group;
use crate::table::{self, print_progress};
use crate::{Fallible, Options};
use cluster::Cluster;
use std::path::PathBuf;
use target::Routing;

/// The threads of an application under load.
const CALLERS: usize = 8;

/// The two systems that are compared.
struct Systems {
    group: Group,
    /// The module's configuration.
    config: PathBuf,
    cluster: Cluster,
}

/// Prints the tables.
pub async fn run(options: &Options) -> Fallible<()> {
    print_progress("openbao: starting three members and three OpenBao servers");
    let cluster = Cluster::form(options).await?;
    let group = Group::form(options, "embedded", 3).await?;
    let mut systems = Systems { config: group.add_application().await?, group, cluster };
    // This comes first, because timed rounds give the faster system more keys.
    let mut rows = footprint::measure(options, &systems, 0).await?;
    let each = options.keys.unwrap_or(if options.quick { 400 } else { 5_000 }).div_ceil(CALLERS).max(1);
    print_progress(format!("creating {} keys in both", each * CALLERS));
    for side in [Side::Module(systems.config.clone()), systems.cluster.side(Routing::Active)?] {
        Application::start(side)?.run(Call::Create, CALLERS, Length::Calls(each)).await?;
    }
    rows.extend(footprint::measure(options, &systems, each * CALLERS).await?);
    table::print("An idle server: the least and the most of three", &footprint::COLUMNS, &rows);
    rates::run(options, &systems).await?;
    kills::run(options, &mut systems).await
}
