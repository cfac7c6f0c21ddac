//! `key`: the commands for the keys of one partition.

mod adopt; // `key adopt`
mod cipher; // `key encrypt`, `decrypt`, `encapsulate` and `decapsulate`
pub(super) mod copy; // `key copy` and `key move`
pub(crate) mod creation; // `key create`, and what `key import` shares with it
mod csr; // `key csr`
pub(super) mod deletion; // `key delete`, `key restore` and `key purge`
pub(crate) mod existence; // whether a partition already has an object
mod import; // `key import`
mod lock; // `key lock`
pub(crate) mod lookup; // finds a key by id or label, with the objects that belong to it
pub(crate) mod operations; // what the uses of a key share
mod protection; // `key protect`, `unprotect`, `restrict`, `trust` and `distrust`
mod release; // `key release`
mod ring_import; // `key import` of a transit key
pub(crate) mod show; // `key show` and `key list`
pub(crate) mod signature; // `key sign` and `key verify`
mod token_import; // `key import` of a SoftHSM token

use super::prelude::*;
use crate::cli::help::Help;

/// Create, use and delete keys
#[derive(Debug, Args)]
pub struct KeyCommand {
    /// The partition of the keys. Without it, 'default'
    #[arg(long, global = true, value_name = "NAME")]
    pub partition: Option<Name>,
    #[command(subcommand)]
    pub action: Key,
}

commands! {
    /// The verbs of `key`.
    pub enum Key {
        Create(creation::KeyCreate),
        Import(import::KeyImport),
        Adopt(adopt::KeyAdopt),
        List(show::KeyList),
        Show(show::KeyShow),
        Delete(deletion::KeyDelete),
        Restore(deletion::KeyRestore),
        Purge(deletion::KeyPurge),
        Lock(lock::KeysToLock),
        Protect(protection::KeyProtect),
        Unprotect(protection::KeyUnprotect),
        Restrict(protection::KeyRestrict),
        Trust(protection::KeyTrust),
        Distrust(protection::KeyDistrust),
        Move(copy::KeyMove),
        Copy(copy::KeyCopy),
        Release(release::KeyRelease),
        Csr(csr::KeyCsr),
        Sign(signature::KeySign),
        Verify(signature::KeyVerify),
        Encrypt(cipher::KeyEncrypt),
        Decrypt(cipher::KeyDecrypt),
        Encapsulate(cipher::KeyEncapsulate),
        Decapsulate(cipher::KeyDecapsulate),
    }
}

impl Action for KeyCommand {
    const TASK: Task = Task::Everyday(2);
    const EXAMPLES: &[&str] = &[
        "key create ec:p256 --label web --if-absent",
        "key import web.p12 --label web --password-file password",
        "key list --partition ca",
    ];

    fn verbs() -> Vec<Help> {
        Key::verbs()
    }

    fn scope(&self) -> Scope {
        self.action.scope()
    }

    fn question(&self) -> Option<String> {
        self.action.question()
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if let Key::Verify(verify) = &self.action {
            signature::check_verified_inputs(verify.input.as_deref(), &verify.signature)?;
        }
        self.at_member(global)
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let global = Global { partition: self.partition.clone(), ..global.clone() };
        self.action.run(client.in_partition(&global.partition()).await?, &global).await
    }
}
