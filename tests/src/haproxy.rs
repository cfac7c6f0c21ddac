//! HAProxy in TCP mode, with the configuration from docs/how-to/recipes/haproxy.md.

use crate::group::{Group, write_private};
use std::process::{Child, Command};

/// The path of HAProxy in Debian.
pub const HAPROXY: &str = "/usr/sbin/haproxy";

/// A running HAProxy. It ends when this is dropped.
pub struct HaProxy(Child);

impl HaProxy {
    /// Starts it with a command for [`HAPROXY`]. It listens at `address`, and checks each member at its monitoring port.
    pub async fn start(mut command: Command, group: &Group, address: &str, monitoring: &[u16]) -> Self {
        let document = include_str!("../../docs/how-to/recipes/haproxy.md");
        let (_, example) = document.split_once("<<'END'\n").expect("has a configuration");
        let (general, _) = example.split_once("    server ").expect("has servers");
        let mut config = general.replace("bind :7410", &format!("bind {address}"));
        for member in group.status(0).await.members {
            let index = group.members.iter().position(|other| other.id == member.member).expect("is known");
            let port = monitoring[index];
            config.push_str(&format!("    server {} {} check port {port}\n", member.member, member.address));
        }
        let path = group.path("haproxy.cfg");
        write_private(&path, &config);
        let log = std::fs::File::create(group.path("haproxy.log")).expect("creates the log");
        Self(
            command
                .arg("-db")
                .arg("-f")
                .arg(&path)
                .stderr(log)
                .spawn()
                .expect("starts: apt-get install haproxy"),
        )
    }
}

impl Drop for HaProxy {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
