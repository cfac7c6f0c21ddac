//! `keyraft dashboard`: a read-only page about the group, on a loopback port. The command is a client of a member,
//! like `status`, so the page can still say what has happened when that member is down.

mod outage; // what the page says about a lost member (pure)
pub mod sentence; // log lines as sentences, and their explanations (pure)
mod server; // HTTP
pub(super) mod snapshot; // asks a member
mod source; // chooses the member
pub(super) mod view; // what the page shows (pure)

use crate::command::prelude::*;
use crate::member_client::MemberClient;
use crate::process;
use crate::serve::http;
use server::{Access, Server};
use snapshot::Snapshot;
use source::Source;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Serve a live, read-only page about the group on a loopback port, and print a one-time link to it
#[derive(Debug, Args)]
pub struct Dashboard {
    /// Port on 127.0.0.1. A free one by default
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    pub port: u16,
}

impl Action for Dashboard {
    const TASK: Task = Task::Everyday(7);
    const EXAMPLES: &[&str] = &["dashboard --port 8400"];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let serve = async { run(Source::connect(global).await?, self, global.json).await };
        runtime(false)?.block_on(serve).map(|()| CommandOutput::default())
    }
}

/// Prints the link, and serves the page until SIGINT or SIGTERM. Ends with an error if nobody opens the link in
/// time.
async fn run(source: Source, options: &Dashboard, json: bool) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, options.port)).await.map_err(|error| {
        let what = format!("cannot listen on 127.0.0.1:{}: {error}", options.port);
        CommandError::usage(what, "choose another --port, or omit it")
    })?;
    let port = listener.local_addr().map_err(|error| CommandError::io("finding the port", &error))?.port();
    let access = Access::new(random()?, random()?, random()?);
    let link = access.link(port);
    let minutes = limits::DASHBOARD_LINK_LIFE.as_secs() / 60;
    let text = format!(
        "Open this link within {minutes} minutes. It works once, for one browser:\n\n  {link}\n\n\
         From another machine, first forward the port: ssh -L {port}:127.0.0.1:{port} THIS-MACHINE\n\
         Press Ctrl-C to stop."
    );
    print(&CommandOutput::new(text, Link { link, port }), json)?;
    let server = Arc::new(Server::new(source, access));
    tokio::select! {
        () = http::serve(&listener, server::router(server.clone())) => Ok(()),
        error = unused_link(&server.access) => Err(error),
        _ = process::stop_signal() => Ok(()),
    }
}

/// What a refresh does once it has chosen its member, for the benchmark.
pub async fn refresh(client: &MemberClient) -> Result<String> {
    Ok(view::escaped(view::view(&Snapshot::fetch(client, Default::default()).await?)).to_string())
}

/// Completes when the link has expired without having been opened.
async fn unused_link(access: &Access) -> CommandError {
    tokio::time::sleep(limits::DASHBOARD_LINK_LIFE).await;
    if !access.revoke_link() {
        return std::future::pending().await;
    }
    CommandError::new(Exit::TryAgain, "the link was not opened in time", "run 'keyraft dashboard' again")
}

fn random() -> Result<[u8; 16]> {
    let mut bytes = [0; 16];
    crate::secret::fill_random(&mut bytes).map(|()| bytes)
}

fields! {
    struct Link { link: String, port: u16 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn link_expires_but_a_session_does_not() {
        let token = "02".repeat(16);
        let unused = Access::new([1; 16], [2; 16], [3; 16]);
        assert_eq!(unused_link(&unused).await.exit, Exit::TryAgain);
        assert_eq!(unused.redeem(&token), None);
        let used = Access::new([1; 16], [2; 16], [3; 16]);
        assert!(used.redeem(&token).is_some());
        assert!(tokio::time::timeout(limits::DASHBOARD_LINK_LIFE * 9, unused_link(&used)).await.is_err());
    }
}
