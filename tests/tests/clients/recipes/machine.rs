//! The namespaces in which a page runs, as if it had a machine of its own with keyraft installed.

use super::page::{Page, System};
use keyraft_node::process::children;
use keyraft_tests::Group;
use keyraft_tests::clients::{PIN, PROGRAM_LIMIT, check_success, finish_within, module};
use keyraft_tests::group::{CommandOutput, program, write_private};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The time limit of `Install` and of `Set up`, which download and compile while all other pages do the same.
const PREPARATION_LIMIT: Duration = Duration::from_secs(600);
/// The number of lines of a failed section that are shown.
const OUTPUT_LINES: usize = 40;
/// The programs of the system take precedence over those of the user, such as another Python.
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// Variables of the caller that would influence the recipes.
const REMOVED_VARIABLES: [&str; 10] = [
    "KEYRAFT_CONFIG",
    "KEYRAFT_OPERATOR",
    "KEYRAFT_SOCKET",
    "OPENSSL_CONF",
    "SSH_AUTH_SOCK",
    "DISPLAY",
    "TMPDIR",
    "XDG_CACHE_HOME",
    "XDG_CONFIG_HOME",
    "LD_LIBRARY_PATH",
];
/// Precedes `Install`. Packages of the system's own release come from dev/deps.sh, once for all runs.
const APT_GET: &str = r#"apt-get() {
    if [[ $1 != install || " $* " == *" -t "* ]]; then command apt-get "$@"; return; fi
    local package
    for package in "${@:2}"; do
        [[ $package == -* || $(dpkg-query -Wf '${db:Status-Status}' "$package") == installed* ]] && continue
        echo "$package is not installed: add it to dev/deps.sh, and run 'make deps-long'" >&2
        return 1
    done
}
"#;
/// Prints the end of the logs that the page's servers have written.
const LOGS: &str = "find /run/overlays/var/upper/log /srv/recipe -maxdepth 2 -type f -name '*.log' -size +0 \
                    ! -name '*access*' ! -name dpkg.log ! -path '*/apt/*' -exec tail -v -n 15 {} +";

/// The namespaces of a page. All of their processes and mounts end when this is dropped, or when the test is
/// killed.
pub struct Machine<'a> {
    /// The page.
    pub page: &'a Page,
    /// `unshare`, whose child is the first process in the namespaces.
    holder: Child,
    network_namespace: String,
    source: PathBuf,
}

impl<'a> Machine<'a> {
    /// Creates the namespaces, and a client certificate for them. `source` has keyraft's source code.
    pub async fn start(page: &'a Page, group: &Group, network_namespace: String, source: &Path) -> Self {
        let dir = group.path(&format!("recipe-{}", page.name));
        fs::create_dir_all(dir.join("work")).expect("creates a directory");
        let client = dir.join("client");
        group.json(0, &["client", "add", page.name, "--out", &client.display().to_string()]).await;
        write_private(&client.join("user-pin"), PIN);

        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--uts", "--ipc", "--pid", "--kill-child", "--mount-proc"]);
        unshare.args(["bash", "-euc", include_str!("machine.sh"), "machine.sh"]);
        unshare.args([&dir, &program(), &module(), &group.members[0].dir, &root_of(page.system)]);
        let holder = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare starts");
        let mut machine = Self { page, holder, network_namespace, source: source.to_path_buf() };
        let mut line = String::new();
        let output = machine.holder.stdout.take().expect("is a pipe");
        BufReader::new(output).read_line(&mut line).expect("reads from a pipe");
        assert_eq!(line, "ready\n", "the namespaces of {} were not created: see standard error", page.name);
        machine
    }

    /// Runs `Install` and `Set up`.
    pub fn prepare(&self) -> Result<(), String> {
        let install = self.shell(None, &format!("{APT_GET}{}", self.page.install));
        let set_up = self.shell(Some(&self.network_namespace), &self.page.set_up);
        for (section, command) in [("Install", install), ("Set up", set_up)] {
            let output =
                finish_within(command, PREPARATION_LIMIT).map_err(|error| format!("{section}: {error}"))?;
            if output.code != 0 {
                return Err(format!("'{section}' ended with {}:\n{}", output.code, last_lines(&output)));
            }
        }
        Ok(())
    }

    /// Runs `Check` once.
    pub fn check(&self) -> Result<(), String> {
        self.run(&self.page.check).map(drop)
    }

    /// Runs commands that must succeed, and returns their standard output.
    pub fn run(&self, script: &str) -> Result<String, String> {
        let command = self.shell(Some(&self.network_namespace), script);
        check_success(finish_within(command, PROGRAM_LIMIT)?).map(|output| output.stdout)
    }

    /// The end of the servers' logs.
    pub fn logs(&self) -> String {
        finish_within(self.shell(None, LOGS), PROGRAM_LIMIT)
            .map_or_else(|error| error, |output| output.stdout)
    }

    fn shell(&self, network_namespace: Option<&str>, script: &str) -> Command {
        let first = *children(self.holder.id()).first().expect("the namespaces exist");
        let mut command = Command::new("nsenter");
        command.args(["--target", &first.to_string(), "--mount", "--uts", "--ipc", "--pid"]);
        command.args(network_namespace.map(|name| format!("--net=/run/netns/{name}")));
        // Commands such as `grep -q` fail without a message.
        let report = r#"trap 'echo "failed: ${BASH_COMMAND%%$'\''\n'\''*}" >&2' ERR"#;
        command.args([
            "bash",
            "-euo",
            "pipefail",
            "-c",
            &format!("cd /srv/recipe; umask 022; {report}\n{script}"),
        ]);
        for name in REMOVED_VARIABLES {
            command.env_remove(name);
        }
        command.env("PATH", format!("{SYSTEM_PATH}:{}", std::env::var("PATH").unwrap_or_default()));
        command.env("KEYRAFT_MEMBER_CONFIG", "/etc/keyraft/keyraft.toml").env("KEYRAFT_SOURCE", &self.source);
        command.env("LC_ALL", "C.UTF-8").env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null());
        command
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        // This closes the standard input of the first process. There is nothing else to do if it fails.
        let _ = self.holder.wait();
    }
}

fn root_of(system: System) -> PathBuf {
    let root = match system {
        System::Own => PathBuf::from("/"),
        System::Debian13 => Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("tools/debian13"),
    };
    assert!(root.is_dir(), "{} is missing: run 'make deps-long'", root.display());
    root
}

fn last_lines(output: &CommandOutput) -> String {
    let text = output.text();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(OUTPUT_LINES)..].join("\n")
}
