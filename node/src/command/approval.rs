//! `approval`: the rules that demand several operators, and the requests that wait for them.

use super::prelude::*;
use crate::output::approval as view;
use crate::recovery_key::read_private;
use keyraft_client::operator_folder::OperatorFolder;
use keyraft_core::domain::{
    Approval, ApprovalId, ApprovalRequest, ApprovalRule, ManagementChange, RuleScope,
};
use keyraft_token::RecoveryKey;

/// Demand several operators for dangerous commands
#[derive(Debug, Subcommand)]
pub enum ApprovalCommand {
    /// Demand approval for the commands that can lose or release a key, or widen access. Such a command then opens a
    /// request, and runs when it is repeated after the approval
    Set {
        /// How many of the approvers must approve
        #[arg(long, value_name = "M", value_parser = clap::value_parser!(u8).range(1..))]
        required: u8,
        /// Up to 16 operators, separated by commas
        #[arg(long, value_name = "NAMES", value_delimiter = ',', required = true)]
        approvers: Vec<Name>,
        /// Set the rule of this partition instead of the group's
        #[arg(long, value_name = "NAME")]
        partition: Option<Name>,
        /// The time in which a request must be approved and run, up to 30d
        #[arg(long, value_name = "DURATION", default_value = "1d",
            value_parser = values::seconds::<u64>(limits::APPROVAL_LIFE_SECONDS))]
        within: u64,
    },
    /// Remove a rule. This needs approval too
    Reset {
        /// Remove the rule of this partition instead of the group's
        #[arg(long, value_name = "NAME")]
        partition: Option<Name>,
    },
    /// List the rules and the open requests
    List,
    /// Show what a request will do, and who has approved it
    Show {
        /// Number of the request
        request: u64,
    },
    /// Approve a request, by signing it with the key in the folder of --operator
    Approve {
        /// Number of the request
        request: u64,
        /// Approve in place of all operators, with the private recovery key: a file (mode 600) or a pkcs11: URI. For a
        /// split key, repeat the option with the file of each share
        #[arg(long, value_name = "KEY")]
        recovery_key: Vec<PathBuf>,
    },
    /// Drop your own request, or take back your approval of another one
    Cancel {
        /// Number of the request
        request: u64,
    },
}

impl Action for ApprovalCommand {
    const TASK: Task = Task::ManageGroup(3);
    const EXAMPLES: &[&str] = &[
        "approval set --required 2 --approvers ann,bob,eve --partition ca",
        "approval list",
        "approval approve 7 --operator bob/",
        "approval show 7",
        "approval cancel 7",
        "approval reset --partition ca",
    ];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        crate::process::harden_process()?;
        self.at_member(global)
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let scope =
            |partition: &Option<Name>| partition.clone().map_or(RuleScope::Group, RuleScope::Partition);
        match self {
            Self::Set { required, approvers, partition, within } => {
                let operators = approvers.iter().cloned().collect();
                set(
                    client,
                    global,
                    scope(partition),
                    ApprovalRule { required: *required, operators, life_seconds: *within },
                )
                .await
            }
            Self::Reset { partition } => {
                client.manage(ManagementChange::SetApprovalRule(scope(partition), None)).await?;
                Ok(CommandOutput::done(format!("{} has no approval rule of its own", scope(partition))))
            }
            Self::List => {
                let (mut rows, mut last) = (Vec::new(), ApprovalId(0));
                while let Some(row) = client.request(typed::approval_after(last)).await? {
                    last = row.status.request.id;
                    rows.push(*row);
                }
                Ok(view::list(&client.request(typed::approval_rules()).await?, &rows))
            }
            Self::Show { request } => Ok(view::request(&client.approval(ApprovalId(*request)).await?)),
            Self::Approve { request, recovery_key } => {
                let row = client.approval(ApprovalId(*request)).await?;
                let approval = sign(&row.status.request, recovery_key, global)?;
                if global.should_ask() {
                    confirm(&format!("{}\nThis approves the request.", view::request(&row).text))?;
                }
                let row = client.request(typed::approve(ApprovalId(*request), approval)).await?;
                Ok(view::request(&row))
            }
            Self::Cancel { request } => Ok(CommandOutput::done(
                match client.request(typed::cancel_approval(ApprovalId(*request))).await? {
                    None => format!("request {request} was cancelled"),
                    Some(row) => format!("your approval was taken back\n{}", view::request(&row).text),
                },
            )),
        }
    }
}

async fn set(
    client: Requests<'_>,
    global: &Global,
    scope: RuleScope,
    rule: ApprovalRule,
) -> Result<CommandOutput> {
    let (required, count) = (usize::from(rule.required), rule.operators.len());
    if required > count {
        let what = format!("{required} approvals cannot come from {count} different operators");
        return Err(CommandError::usage(what, "name more --approvers, or lower --required"));
    }
    if global.should_ask() {
        confirm(&format!("This demands {rule} for {scope}. Only they or the recovery key can undo that."))?;
    }
    client.manage(ManagementChange::SetApprovalRule(scope.clone(), Some(rule.clone()))).await?;
    let warnings = [
        (required == 1).then_some("one approver can act alone"),
        (required == count).then_some("if one approver loses its key, only the recovery key can approve"),
    ];
    let text = format!(
        "dangerous commands in {scope} need the approval of {rule}. Applications keep their roles, so protect the keys \
         that they must not delete"
    );
    let warnings = output::names(warnings.into_iter().flatten());
    Ok(CommandOutput::new(text, view::Rule::new(&scope, &rule)).with_warnings(&warnings))
}

fn sign(request: &ApprovalRequest, recovery_key: &[PathBuf], global: &Global) -> Result<Approval> {
    if !recovery_key.is_empty() {
        return sign_with_recovery_key(request, &read_private(recovery_key)?);
    }
    let folder = global.operator.as_deref().ok_or_else(|| {
        CommandError::refused(
            "a user of a member's machine is no approver",
            "add --operator with your own folder",
        )
    })?;
    let unusable = |why: String| CommandError::new(Exit::Config, why, "");
    let credentials = OperatorFolder::read(folder).map_err(unusable)?.credentials;
    keyraft_client::approval::sign(request, credentials.certificate())
        .map_err(|why| unusable(format!("the key in {} cannot sign: {why}", folder.display())))
}

/// The approval that stands for those of all operators.
pub(crate) fn sign_with_recovery_key(request: &ApprovalRequest, key: &RecoveryKey) -> Result<Approval> {
    let signature = key.sign(&request.signed_bytes().map_err(CommandError::unexpected)?).map_err(|why| {
        let what = format!("the recovery key did not sign: {why}");
        CommandError::new(
            Exit::Token,
            what,
            "set CKA_SIGN for it in its token, or restore the group from a backup",
        )
    })?;
    Ok(Approval { public_key: key.public().to_vec(), signature })
}
