//! `init`.

use super::new_member::{CreateToken, NewMember, clear_attempt, created_member_output};
use crate::command::prelude::*;
use crate::config::secrets::Inputs;
use crate::recovery_key::{self, KeyInToken};
use crate::secret::{self, SecretPurpose, SecretSource};
use keyraft::operations::ensure::{Ensured, Origin, existing_member, was_interrupted};
use keyraft_core::domain::Replication;
use keyraft_engine::member::InitGroup;
use keyraft_protocol::SecretBytes;

/// Create a group with this machine's token as its first member. If the configuration has peers, wait for them, and
/// join their group if they have one
#[derive(Debug, Args)]
pub struct Init {
    /// Label of the group's virtual token
    #[arg(long, default_value = "keyraft", value_parser = values::label)]
    pub label: String,
    /// File or pkcs11: URI of an RSA public key. Its private key, which should be kept offline, can decrypt all keys
    /// of the group
    #[arg(long, value_name = "FILE")]
    pub recovery_key: Option<PathBuf>,
    /// Create the group although --recovery-key is missing. It cannot be backed up, and its keys are lost with its
    /// tokens
    #[arg(long, env = "KEYRAFT_NO_RECOVERY_KEY", value_parser = clap::builder::BoolishValueParser::new())]
    pub no_recovery_key: bool,
    /// How keys reach the other tokens: smk (wrapped with a master key that all tokens share) or cloning (the tokens
    /// share no wrapping key). The choice cannot be changed later
    #[arg(long, default_value_t, value_name = "smk|cloning")]
    pub replication: Replication,
    #[command(flatten)]
    pub lock: InitLock,
    #[command(flatten)]
    pub token: CreateToken,
    #[command(flatten)]
    pub pins: GroupPins,
}

/// The options of `init` for a locked group.
#[derive(Clone, Debug, Args, serde::Serialize, serde::Deserialize)]
pub struct InitLock {
    /// Create a locked group, whose locked keys cannot be taken from a suitable HSM. New members and tokens then need
    /// a ceremony with the recovery key. The group cannot be unlocked later
    #[arg(long, requires = "recovery_key")]
    pub locked: bool,
    /// Accept this member's token even if keys can be taken from it, as from the embedded token. NAME is the member's
    /// name. With peers, separate their names by commas
    #[arg(long, value_name = "NAME", requires = "locked")]
    pub accept_token: Option<String>,
}

impl InitLock {
    /// The members whose tokens are accepted. Peers share their options, so they name several.
    pub fn accepted_names(&self, config: &Config) -> Result<Vec<String>> {
        let given = self.accept_token.iter();
        if config.formation.is_some() {
            return Ok(given.flat_map(|names| names.split(',')).map(|name| name.trim().into()).collect());
        }
        self.check_name(&config.member.name).map(|()| given.cloned().collect())
    }

    /// An error if another token is accepted than that of the member with this name.
    pub fn check_name(&self, member: &str) -> Result<()> {
        match &self.accept_token {
            Some(name) if name != member => Err(CommandError::usage(
                format!("--accept-token names '{name}', but this member is '{member}'"),
                "use the member's name",
            )),
            _ => Ok(()),
        }
    }
}

/// The PINs that applications use to log in to the group. Members store only hashes of them.
#[derive(Debug, Args)]
pub struct GroupPins {
    /// File (mode 600) with the user PIN of the group's virtual token
    #[arg(long, value_name = "FILE", group = "group_pin")]
    pub group_pin_file: Option<PathBuf>,
    /// Environment variable with this PIN
    #[arg(long, value_name = "NAME", group = "group_pin")]
    pub group_pin_env: Option<String>,
    /// systemd credential with this PIN
    #[arg(long, value_name = "NAME", group = "group_pin")]
    pub group_pin_credential: Option<String>,
    /// File (mode 600) with the security officer's PIN of the group's virtual token
    #[arg(long, value_name = "FILE", group = "group_so_pin")]
    pub group_so_pin_file: Option<PathBuf>,
    /// Environment variable with this PIN
    #[arg(long, value_name = "NAME", group = "group_so_pin")]
    pub group_so_pin_env: Option<String>,
    /// systemd credential with this PIN
    #[arg(long, value_name = "NAME", group = "group_so_pin")]
    pub group_so_pin_credential: Option<String>,
}

impl Action for Init {
    const TASK: Task = Task::SetUp(3);
    const EXAMPLES: &[&str] = &[
        "init --label production --recovery-key recovery.pem",
        "init --locked --recovery-key recovery.pem",
        "init --create-token --token-so-pin-file token-so-pin --no-recovery-key",
    ];

    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let config = self.prepare_offline(global)?;
        // Another member in the data directory is reported before its port, which is in use.
        if config.formation.is_none() {
            was_interrupted(&config.member.dir, false)?;
        }
        let mut inputs = Inputs::default();
        let peers = inputs.take(config.read_formation()).flatten();
        let member = NewMember::read(&config, self.token.read_so_pin(), &mut inputs);
        let accepted_tokens = inputs.take(self.lock.accepted_names(&config)).unwrap_or_default();
        let recovery_key = inputs.take(initial_recovery_key(self, &config)).flatten();
        let (user_pin, so_pin) = group_pins(&self.pins, &mut inputs);
        let member = inputs.finish(member)?;
        let group = InitGroup {
            label: self.label.clone(),
            recovery_key,
            replication: self.replication,
            user_pin,
            so_pin,
            locked: self.lock.locked,
            accepted_tokens,
            ..InitGroup::default()
        };
        if let Some(peers) = peers {
            return member.bring_up(global, Origin::Peers(peers, Some(group))).map(formed);
        }
        let recoverable = group.recovery_key.is_some();
        let created = member.bring_up(global, Origin::NewGroup(group))?;
        let pins = &self.pins;
        if pins.group_pin_file.is_none()
            && pins.group_pin_env.is_none()
            && pins.group_pin_credential.is_none()
        {
            eprintln!(
                "note: no --group-pin-file was specified: applications cannot log in until you set a PIN with \
             'keyraft pin set --role user'"
            );
        }
        if let Err(problem) = recovery_key::files::check_absent(&config.path) {
            eprintln!("warning: {}", problem.message);
        }
        let text = format!(
            "created group {} '{}' with this member as {}: start it with 'keyraft serve'",
            created.group, self.label, created.member
        );
        print(&created_member_output(text, &created, recoverable), global.json)?;
        clear_attempt(&config).map(|()| CommandOutput::default())
    }
}

fn formed(Ensured { group, member, existed, .. }: Ensured) -> CommandOutput {
    if existed {
        eprintln!("note: the member exists, so its group keeps its label, PINs, recovery key and locking");
    }
    let text = format!(
        "this is {member} of group {group}: start it with 'keyraft serve'. Its peers may wait for that"
    );
    CommandOutput::new(text, Formed { group: group.to_string(), member: member.to_string() })
}

fields! {
    struct Formed { group: String, member: String }
}

fn initial_recovery_key(options: &Init, config: &Config) -> Result<Option<Vec<u8>>> {
    let Some(key) = &options.recovery_key else {
        let only_joins = config.formation.as_ref().is_some_and(|peers| peers.only_join);
        if options.no_recovery_key || only_joins || existing_member(&config.member.dir).is_ok() {
            return Ok(None);
        }
        return Err(CommandError::usage(
            "a new group needs a recovery key for its backups",
            "run 'keyraft recovery-key create --out DIR' on another machine, and give its recovery.pem as \
             --recovery-key. A group with --no-recovery-key has no backups",
        ));
    };
    let what = match options.replication {
        Replication::Cloning if options.lock.locked => "cannot be locked",
        Replication::Cloning if KeyInToken::parse(key)?.is_some() => {
            "cannot be restored with a recovery key in a token"
        }
        _ => return recovery_key::read_public(key).map(Some),
    };
    Err(CommandError::usage(format!("a group that replicates by cloning {what}"), "omit --replication"))
}

/// The user's and the security officer's PIN of the group, if they are specified.
fn group_pins(pins: &GroupPins, inputs: &mut Inputs) -> (Option<SecretBytes>, Option<SecretBytes>) {
    let mut read = |source: Option<SecretSource>, purpose| {
        source.and_then(|source| inputs.take(secret::group_pin(&source, purpose)))
    };
    let user = secret::first_source(
        pins.group_pin_file.as_ref(),
        pins.group_pin_env.as_ref(),
        pins.group_pin_credential.as_ref(),
    );
    let so = secret::first_source(
        pins.group_so_pin_file.as_ref(),
        pins.group_so_pin_env.as_ref(),
        pins.group_so_pin_credential.as_ref(),
    );
    (read(user, SecretPurpose::GroupPin), read(so, SecretPurpose::GroupSoPin))
}
