//! `option`.

use super::prelude::*;
use crate::output::options::option_warning;
use crate::output::{list_options, option_json};
use keyraft_core::domain::{
    DirectChanges, GroupOption, OPTIONS, OptionInfo, PartialKeys, ServiceMode, WeakKeys,
};

/// Show or set the options of the group
#[derive(Debug, Subcommand)]
#[command(after_help = option_table())]
pub enum Options {
    /// List the options with their values and meanings
    List,
    /// Print the value of one option, as 'keyraft option set' accepts it
    #[command(after_help = option_table())]
    Get {
        /// Name of the option
        name: String,
    },
    /// Set an option
    #[command(after_help = option_table())]
    Set {
        /// Name of the option
        name: String,
        /// Value of the option
        #[arg(allow_hyphen_values = true)]
        value: String,
    },
}

impl Action for Options {
    const TASK: Task = Task::ManageGroup(2);
    const EXAMPLES: &[&str] = &["option list", "option get smk_rotation", "option set smk_rotation 90d"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Get { name } => Ok(show_option(find_option(name)?, &client.status().await?)),
            Self::List => Ok(list_options(&client.status().await?)),
            Self::Set { name, value } => {
                let option = parse_option(name, value)?;
                let group = client.status().await?;
                if shortens_audit_log(option, &group.options) && global.should_ask() {
                    confirm(&format!(
                        "This deletes each member's audit records beyond {value} MiB. That cannot be undone."
                    ))?;
                }
                client.change(ClientRequest::SetOption(option)).await?;
                let text = format!("{name} is {value}{}", option_note(option));
                let warning = option_warning(option, group.options, group.members.len()).map(String::from);
                Ok(CommandOutput::done(text).with_warnings(warning.as_slice()))
            }
        }
    }
}

/// True if members may delete audit records because of this change.
pub(crate) fn shortens_audit_log(option: GroupOption, before: &keyraft_core::domain::Options) -> bool {
    let kept = before.audit_keep_mib.0;
    matches!(option, GroupOption::AuditKeepMib(limit) if limit.0 != 0 && (kept == 0 || limit.0 < kept))
}

/// The consequence of an option that its name does not reveal.
fn option_note(option: GroupOption) -> &'static str {
    match option {
        GroupOption::AllowInmemoryImport(true) => {
            ": new keys of types that some member's token cannot unwrap (on SoftHSM 2.6.1: Ed25519, \
             Ed448, X25519, X448, and secrets whose length is not a multiple of 8 bytes; on the embedded \
             token: post-quantum keys) \
             are in clear text in the memory of every member's process while they are created and imported. \
             Their encrypted envelope contains the key's value, which the group's storage master key (SMK) \
             does not protect. All other keys are created as before"
        }
        GroupOption::AllowInmemoryImport(false) => {
            ": new keys no longer pass through the members' memory. Existing keys that did are kept, and new \
             members import them too"
        }
        GroupOption::DirectChanges(DirectChanges::Adopt) => {
            ": the next 'keyraft synchronize' adds objects that were created in a member's own slot to the \
             group. Objects that were deleted there are deleted in the whole group"
        }
        GroupOption::PartialKeys(PartialKeys::Refuse) => {
            ": a member that has joined without some keys cannot rejoin after its next absence. 'keyraft status' names \
             such members"
        }
        GroupOption::AuditUses(true) => {
            ": each use adds about 600 bytes to a member's audit log, whose oldest records are deleted beyond \
             audit_keep_mib"
        }
        GroupOption::WeakKeys(WeakKeys::Allow) => {
            ": RSA keys of 1,024 to 2,047 bits can be created from now on. They can be factored with enough \
             effort: use them only for old systems that support nothing longer"
        }
        GroupOption::WeakKeys(WeakKeys::Refuse) => {
            ": new RSA keys below 2,048 bits are refused. Existing ones can still be used"
        }
        GroupOption::ServiceMode(ServiceMode::ActivePassive) => {
            ": only the primary uses keys. While there is none, the first reachable member in election order does"
        }
        GroupOption::ServiceMode(ServiceMode::Distributed) => {
            ": members distribute the calls of applications that know one address. Applications that know \
             several select members themselves, as before"
        }
        _ => "",
    }
}

pub(crate) fn find_option(name: &str) -> Result<&'static OptionInfo> {
    keyraft::operations::find_option(name).map_err(|(what, help)| CommandError::usage(what, help))
}

pub(crate) fn parse_option(name: &str, value: &str) -> Result<GroupOption> {
    keyraft::operations::parse_option(name, value).map_err(|(what, help)| CommandError::usage(what, help))
}

/// The options of a group with their values and meanings.
fn option_table() -> String {
    let entries = OPTIONS.iter().map(|option| {
        let (default, meaning) = ((option.value)(&Default::default()), option.meaning.replace('`', "'"));
        format!("\n  {}: {} [default: {default}]\n      {meaning}", option.name, option.values)
    });
    format!("Options of the group:{}", entries.collect::<String>())
}

fn show_option(option: &OptionInfo, status: &GroupStatus) -> CommandOutput {
    let value = (option.value)(&status.options);
    CommandOutput::new(value.to_string(), BTreeMap::from([(option.name, option_json(value))]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::AutoRecovery;

    #[test]
    fn options_are_parsed_by_name() {
        assert_eq!(parse_option("partial_keys", "allow"), Ok(GroupOption::PartialKeys(PartialKeys::Allow)));
        assert_eq!(parse_option("allow_inmemory_import", "true"), Ok(GroupOption::AllowInmemoryImport(true)));
        for (name, value, remedy) in [
            ("partial_keys", "maybe", "refuse or allow"),
            ("allow_inmemory_import", "1", "true or false"),
            ("isolated_service", "x", "serve or fence"),
            ("primary_override", "yes", "true or false"),
            ("uptime_margin_s", "86401", "from 0s to 86400s"),
            ("direct_changes", "keep", "undo or adopt"),
            ("weak_keys", "true", "refuse or allow"),
            ("service_mode", "passive", "balanced, active-passive or distributed"),
            ("x", "y", "partial_keys"),
        ] {
            let problem = parse_option(name, value).expect_err(name);
            assert!(problem.help.contains(remedy), "{problem}");
        }
    }

    #[test]
    fn recovery_mode_is_parsed_from_numbers() {
        let expected = |retries, interval_seconds| Some(AutoRecovery { retries, interval_seconds });
        assert_eq!(AutoRecovery::parse("-1"), expected(-1, 1));
        assert_eq!(AutoRecovery::parse("0"), expected(0, 1));
        assert_eq!(AutoRecovery::parse("5,60"), expected(5, 60));
        for invalid in ["", "x", "-2", "501", "5,", "5,0", "5,x", "5,60,7", "5,86401"] {
            assert_eq!(AutoRecovery::parse(invalid), None, "{invalid}");
        }
    }
}
