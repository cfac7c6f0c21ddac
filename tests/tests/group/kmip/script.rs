//! Groups with KMIP ports, and the scripts that use them with kmip_wire.py.

use keyraft_tests::clients::{finish_within, module, tool};
use keyraft_tests::group::free_port;
use keyraft_tests::{Group, TokenKind};
use std::process::Command;
use std::time::Duration;

/// A group whose members all have a KMIP port.
pub struct KmipGroup {
    pub group: Group,
    ports: Vec<String>,
}

impl KmipGroup {
    /// Starts nothing. `settings` are further lines for the section `member`.
    pub fn prepare(kinds: &[TokenKind], settings: &str) -> Self {
        let group = Group::prepare(kinds);
        let ports: Vec<String> = kinds.iter().map(|_| free_port().to_string()).collect();
        for (member, port) in group.members.iter().zip(&ports) {
            member.edit_config("[token]", &format!("kmip = '127.0.0.1:{port}'\n{settings}\n[token]"));
        }
        Self { group, ports }
    }

    /// A running group with these KMIP clients, whose files are in directories of their names.
    pub async fn form(kinds: &[TokenKind], settings: &str, clients: &[&str]) -> Self {
        let mut kmip = Self::prepare(kinds, settings);
        kmip.group.create_group().await;
        for client in clients {
            kmip.group.json(0, &["client", "add", client, "--kmip", "--out", client]).await;
        }
        kmip.group.wait_applied().await;
        kmip
    }

    /// The command for a script beside this file. It runs in the group's directory.
    pub fn command(&self, script: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(tool("python/bin/python"));
        command
            .arg("-B")
            .arg(format!("{}/tests/group/kmip/{script}", env!("CARGO_MANIFEST_DIR")))
            .args(arguments);
        command.current_dir(self.group.path("")).env("XDG_CACHE_HOME", self.group.path("cache"));
        command.env("KMIP_PROGRAM", &self.group.program).env("KMIP_MODULE", module());
        command.env("KMIP_PORTS", self.ports.join(" "));
        command
    }

    /// Runs a script, which must succeed.
    pub fn run(&self, script: &str, arguments: &[&str]) {
        let output = finish_within(self.command(script, arguments), Duration::from_secs(300)).expect("ends");
        assert_eq!(output.code, 0, "{script} {arguments:?}: {}", output.text());
    }
}
