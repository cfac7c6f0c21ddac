//! `step-down`.

use super::member_lookup::find_optional_member;
use super::prelude::*;

/// Transfer the role of the primary to another member
#[derive(Debug, Args)]
pub struct StepDown {
    /// Name or id of the new primary. The best candidate by default
    #[arg(long, value_name = "MEMBER")]
    to: Option<MemberName>,
}

impl Action for StepDown {
    const TASK: Task = Task::ManageGroup(11);
    const EXAMPLES: &[&str] = &["step-down --to berlin"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let to = find_optional_member(client, self.to.as_ref()).await?;
        let primary = client.step_down(to).await?.primary.map(|m| m.to_string());
        let text = primary
            .as_ref()
            .map_or("the primary has stepped down".into(), |m| format!("the primary is now {m}"));
        Ok(CommandOutput::done(text).with(NewPrimary { primary }))
    }
}

fields! {
    struct NewPrimary { primary: Option<String> }
}
