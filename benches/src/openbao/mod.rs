//! Three members with embedded tokens, called through the module over TLS or at their HTTP ports, beside three OpenBao
//! servers. Both run all the time, and only one has load.

mod caller; // callers over HTTP
mod cluster; // OpenBao's servers
mod footprint; // memory, and processor time without load
mod kills; // pauses after kill -9
mod rates; // calls per second
pub mod target; // how an application reaches a cluster

use crate::application::{Application, Call, Length, Side};
use crate::members::Group;
use crate::table::{self, print_progress};
use crate::{Fallible, Options};
use cluster::Cluster;
use keyraft_launcher::free_port;
use target::{Routing, Target};

/// The threads of an application under load.
const CALLERS: usize = 8;

/// The two systems that are compared.
struct Systems {
    group: Group,
    /// How an application calls the group.
    side: Side,
    cluster: Cluster,
}

/// Prints the tables.
pub async fn run(options: &Options) -> Fallible<()> {
    print_progress("openbao: starting three members and three OpenBao servers");
    let cluster = Cluster::form(options).await?;
    let group = Group::form(options, "embedded", 3).await?;
    let mut systems = Systems { side: Side::Module(group.add_application().await?), group, cluster };
    // This comes first, because timed rounds give the faster system more keys.
    let mut rows = footprint::measure(options, &systems, 0).await?;
    let each = options.keys.unwrap_or(if options.quick { 400 } else { 5_000 }).div_ceil(CALLERS).max(1);
    print_progress(format!("creating {} keys in both", each * CALLERS));
    for side in [systems.side.clone(), systems.cluster.side(Routing::Active)?] {
        Application::start(side)?.run(Call::Create, CALLERS, Length::Calls(each)).await?;
    }
    rows.extend(footprint::measure(options, &systems, each * CALLERS).await?);
    table::print("An idle server: the least and the most of three", &footprint::COLUMNS, &rows);
    rates::run(options, &systems, &rates::MODULE).await?;
    kills::run(options, &mut systems).await
}

/// Prints the table of the same requests to both.
pub async fn run_http(options: &Options) -> Fallible<()> {
    print_progress("http: starting three members and three OpenBao servers");
    let cluster = Cluster::form(options).await?;
    let mut group = Group::empty(options, "embedded")?;
    let side = Side::Http(start_with_http_ports(&mut group).await?);
    rates::run(options, &Systems { group, side, cluster }, &rates::HTTP).await
}

/// Starts three members of an empty group, with a client and what its calls need.
pub async fn start_with_http_ports(group: &mut Group) -> Fallible<Target> {
    let ports = std::array::from_fn(|_| free_port());
    group.http_ports = ports.to_vec();
    group.start_members(3, &[]).await?;
    for index in 0..3 {
        group.wait_in_sync(index).await?;
    }
    let (active, folder) = (group.primary().await?, group.home(0).join("application"));
    group
        .run(active, &["client", "add", "application", "--kmip", "--out", &folder.display().to_string()])
        .await?;
    let login = group.run(active, &["client", "token", "application"]).await?;
    let token = login["token"].as_str().ok_or("'client token' has printed no token")?.into();
    let target =
        Target { ports, active, authority: folder.join("authority.pem"), token, routing: Routing::Active };
    target.fill()?;
    Ok(target)
}
