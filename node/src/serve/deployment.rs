//! Finds out how a member is run, so that advice can name the command that starts it.

use crate::cli::global::DEFAULT_CONFIG;
use crate::config::Config;
use keyraft_core::bounded_read;
use keyraft_core::limits::SYSTEM_FILE_MAX_BYTES;
use keyraft_protocol::{Deployment, Launcher};
use std::path::Path;

/// What the machine shows.
#[derive(Default)]
struct Signs {
    /// The directory of the demo that the configuration belongs to.
    demo: Option<String>,
    /// The command line of process 1, with a null character after each word.
    first_process: String,
    is_kubernetes: bool,
    is_podman: bool,
    host_name: String,
    advertise: String,
    /// The path of the member's control group.
    control_group: String,
    /// True if a service manager waits for this process.
    is_notifying: bool,
}

/// For the member in this process.
pub(crate) fn of_this_process(config: &Config) -> Deployment {
    let groups = read("/proc/self/cgroup");
    let of_systemd = groups.lines().find(|line| line.starts_with("0::") || line.contains(":name=systemd:"));
    deployment(config, of_systemd.unwrap_or_default())
}

/// For a member that does not answer. Only the packages' unit uses the default configuration.
pub(crate) fn of_stopped_member(config: &Config) -> Deployment {
    let is_packaged = config.path == Path::new(DEFAULT_CONFIG) && Path::new("/run/systemd/system").is_dir();
    deployment(config, if is_packaged { "/keyraft.service" } else { "" })
}

fn read(path: &str) -> String {
    bounded_read::text(path, SYSTEM_FILE_MAX_BYTES).map(|text| text.to_string()).unwrap_or_default()
}

fn deployment(config: &Config, control_group: &str) -> Deployment {
    let demo = config.path.ancestors().nth(2).filter(|dir| dir.join(crate::demo::RECORD).is_file());
    let signs = Signs {
        demo: demo.map(|dir| dir.display().to_string()),
        first_process: read("/proc/1/cmdline"),
        is_kubernetes: std::env::var_os("KUBERNETES_SERVICE_HOST").is_some(),
        is_podman: Path::new("/run/.containerenv").exists(),
        host_name: read("/proc/sys/kernel/hostname").trim().into(),
        advertise: config.member.advertise.clone(),
        control_group: control_group.into(),
        is_notifying: std::env::var_os("NOTIFY_SOCKET").is_some(),
    };
    Deployment {
        launcher: launcher(signs),
        config: config.path.display().to_string(),
        ..Deployment::default()
    }
}

/// A shell can be inside a container or a unit too. So they count only if they were started for the member.
fn launcher(signs: Signs) -> Launcher {
    let words = || signs.first_process.split('\0');
    let is_container = words().any(|word| word.rsplit('/').next() == Some("keyraft"))
        && words().any(|word| word.trim_start_matches("--") == "serve");
    let unit = signs.control_group.rsplit('/').next().unwrap_or_default();
    let is_unit = unit.ends_with(".service") && (signs.is_notifying || unit.starts_with("keyraft"));
    match signs.demo {
        Some(dir) => Launcher::Demo(dir),
        None if is_container && signs.is_kubernetes => {
            // A pod's name in the DNS is POD.SERVICE.NAMESPACE.svc.
            let labels = Vec::from_iter(signs.advertise.split(['.', ':']));
            let namespace =
                if let [_, _, namespace, "svc", ..] = labels[..] { Some(namespace.into()) } else { None };
            Launcher::Kubernetes { pod: signs.host_name, namespace }
        }
        None if is_container => Launcher::Container {
            runtime: if signs.is_podman { "podman" } else { "docker" }.into(),
            id: signs.host_name,
        },
        None if is_unit => {
            Launcher::Systemd { unit: unit.into(), is_user_unit: signs.control_group.contains("/user@") }
        }
        None => Launcher::Shell,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_or_unit_counts_only_if_it_was_started_for_the_member() {
        let inside = |first_process: &str, is_kubernetes| Signs {
            first_process: first_process.replace(' ', "\0"),
            is_kubernetes,
            host_name: "keys-0".into(),
            advertise: "keys-0.keys.vault.svc.cluster.local:7400".into(),
            ..Signs::default()
        };
        let under = |group: &str, is_notifying| Signs {
            control_group: group.into(),
            is_notifying,
            ..Signs::default()
        };
        let unit = |unit: &str, is_user_unit| Launcher::Systemd { unit: unit.into(), is_user_unit };
        for (signs, expected) in [
            (
                inside("/usr/bin/keyraft setup --serve ", true),
                Launcher::Kubernetes { pod: "keys-0".into(), namespace: Some("vault".into()) },
            ),
            (
                inside("/sbin/docker-init -- keyraft serve ", false),
                Launcher::Container { runtime: "docker".into(), id: "keys-0".into() },
            ),
            (inside("/bin/bash ", true), Launcher::Shell),
            (under("0::/system.slice/keyraft.service", false), unit("keyraft.service", false)),
            (
                under("0::/user.slice/user@1000.service/app.slice/keys.service", true),
                unit("keys.service", true),
            ),
            (under("0::/system.slice/cron.service", false), Launcher::Shell),
            (
                Signs { demo: Some("/trial".into()), ..under("/keyraft.service", true) },
                Launcher::Demo("/trial".into()),
            ),
        ] {
            assert_eq!(launcher(signs), expected);
        }
    }
}
