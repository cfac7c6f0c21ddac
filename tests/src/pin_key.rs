//! Members whose PIN a device seals.

use crate::group::{Member, PIN, SOFTHSM, built_module, create_token, write_private};
use keyraft_launcher::configure_softhsm;
use std::process::Command;

/// The command that seals the PIN of a new token.
pub const SEAL_PIN: [&str; 4] = ["token", "seal-pin", "--domain-secret-file", "domain-secret"];

/// The token `device` of a library.
pub struct Device {
    /// The library.
    pub module: String,
    /// Its environment variables.
    pub environment: Vec<(&'static str, String)>,
}

impl Device {
    /// SoftHSM behind the shim, with the faults of this member.
    pub fn softhsm(member: &Member) -> Self {
        let conf = configure_softhsm(&member.dir.join("softhsm")).expect("configures SoftHSM");
        create_token(&conf, "device");
        let environment = vec![
            ("SOFTHSM2_CONF", conf.display().to_string()),
            ("KEYRAFT_SHIM_MODULE", SOFTHSM.into()),
            ("KEYRAFT_SHIM_RULES", member.dir.join("rules").display().to_string()),
        ];
        let device = Self { module: SOFTHSM.into(), environment };
        device.create_key("first");
        device.create_key("second");
        Self { module: built_module("libkeyraft_shim.so").display().to_string(), ..device }
    }

    /// Runs `pkcs11-tool`, which must succeed.
    pub fn run_tool(&self, arguments: &str) {
        let mut command = Command::new("pkcs11-tool");
        command.args(["--module", &self.module]).args(arguments.split(' ')).envs(self.environment.clone());
        let output = command.output().expect("pkcs11-tool runs: apt-get install opensc");
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Generates an RSA key.
    pub fn create_key(&self, label: &str) {
        let key = format!("--keypairgen --key-type rsa:2048 --usage-decrypt --label {label}");
        self.run_tool(&format!("--token-label device --login --pin {PIN} {key}"));
    }

    /// Puts a key in the place of the member's two secrets. The device's PIN is in its file `device-pin`.
    pub fn configure(&self, member: &Member, label: &str) {
        write_private(&member.dir.join("device-pin"), PIN);
        member.edit_config("\npin_file", "\n# pin_file");
        member.edit_config("\nsecret_file", "\n# secret_file");
        let query = format!("module-path={}&pin-source=file:device-pin", self.module);
        member.set_token_option("pin_key", &format!("'pkcs11:token=device;object={label}?{query}'"));
        let pairs: Vec<_> =
            self.environment.iter().map(|(name, value)| format!("{name} = {value:?}")).collect();
        member.set_token_option("environment", &format!("{{ {} }}", pairs.join(", ")));
    }
}
