//! `lock`.

use super::request::{RequestOptions, begin_ceremony, plan_ceremony};
use crate::command::prelude::*;
use crate::files::text_file::check_creatable;
use crate::recovery_key::files::check_absent;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, CeremonyPurpose, ObjectClass};
use std::collections::BTreeSet;

const WHAT_IS_KNOWN: &str = "\
Keys that derive or are extractable stay unlocked until 'keyraft key lock'.

No device is known to keep locked keys. Emulations keep them only because they run on SoftHSM 2.6.1,
whose PKCS#11 calls give none away. SoftHSM 2.7.0 can be a full member, but derives from locked
keys. Run 'keyraft token check', and ask your vendor:
  - Does the device enforce CKA_UNWRAP_TEMPLATE and CKA_ALLOWED_MECHANISMS of an unwrapped AES key?
  - Can either be changed later?
  - Does every derivation respect CKA_DERIVE?
  - Does one of the vendor's own functions, or the security officer, export keys?";

/// Lock the group for good, so that locked keys cannot be taken from a suitable HSM. Begins a ceremony
#[derive(Debug, Args)]
#[command(after_help = WHAT_IS_KNOWN)]
pub struct Lock {
    #[command(flatten)]
    pub request: RequestOptions,
    /// Accept the token of the member with this name, even if keys can be taken from that token. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub accept_token: Vec<String>,
}

impl Action for Lock {
    const TASK: Task = Task::Dangerous(1);
    const EXAMPLES: &[&str] = &["lock --out request"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        check_absent(&global.config)?;
        check_creatable(&self.request.out)?;
        let mut plan = plan_ceremony(client, CeremonyPurpose::Lock, &self.request).await?;
        plan.accept.extend(self.accept_token.iter().cloned());
        let unlockable = count_unlockable(client).await?;
        let keys = format!(
            "Keys that stay UNLOCKED because they are extractable, readable or may derive, as EC keys do by \
         default: {unlockable}. So do those that are replicated by value. Afterwards, run \
         'keyraft key lock --all --dry-run' in each partition."
        );
        if global.should_ask() {
            confirm(&format!(
                "This locks the group: every new member and every new token will need the private recovery key. Once \
             the answer is applied, that cannot be undone.\n{keys}"
            ))?;
        }
        let mut view = begin_ceremony(client, plan, &self.request.out).await?;
        view.text = format!("{keys}\n\n{}", view.text);
        Ok(view.with(Unlockable { unlockable_keys: unlockable }))
    }
}

/// The number of keys whose attributes do not permit a lock.
async fn count_unlockable(client: Requests<'_>) -> Result<usize> {
    let mut keys = BTreeSet::new();
    for row in client.partition_rows().await? {
        let objects = Requests { partition: row.id, ..client }.objects()?;
        for class in [ObjectClass::SecretKey, ObjectClass::PrivateKey] {
            for (attribute, value) in [(A::SENSITIVE, false), (A::EXTRACTABLE, true), (A::DERIVE, true)] {
                let template = [(A::CLASS, V::Number(class.number())), (attribute, V::Bool(value))];
                let (template, mut after) = (template.into(), None);
                loop {
                    let (found, more) = objects.find(&template, after).await?;
                    after = found.last().copied().filter(|_| more);
                    keys.extend(found);
                    if after.is_none() {
                        break;
                    }
                }
            }
        }
    }
    Ok(keys.len())
}

fields! {
    struct Unlockable { unlockable_keys: usize }
}
