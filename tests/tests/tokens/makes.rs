//! Prepares tokens with the tools of their makers, and says what is expected of each.

use keyraft_tests::clients::{check_success, finish};
use keyraft_tests::group::{Member, SOFTHSM, write_private};
use keyraft_tests::{Group, TokenKind};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Every token has to hold these.
pub const COMMON_TYPES: [&str; 7] =
    ["aes:128", "aes:192", "aes:256", "secret:32", "rsa:2048", "ec:p256", "ec:p384"];
/// A token holds exactly those that [`Make::further_types`] lists.
pub const FURTHER_TYPES: [&str; 6] =
    ["ec:p521", "secret:33", "ed25519", "ml-dsa:65", "ml-kem:768", "slh-dsa:sha2-128f"];

/// openCryptoki takes at most eight characters, and NSS in FIPS mode wants three kinds of them.
const PIN: &str = "pIn-1234";
const SO_PIN: &str = "so-56789";
const OPENCRYPTOKI_FACTORY_PIN: &str = "87654321";
/// The next of the blank slots that dev/tokens.sh provides.
static OPENCRYPTOKI_SLOT: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Make {
    Embedded,
    SoftHsm,
    SoftHsm27,
    /// SoftHSM behind p11-kit-proxy, beside another token.
    Proxy,
    /// That of Debian 12, whose standard entry points have no FIPS mode.
    Nss,
    NewNss,
    NssFips,
    OpenCryptoki,
    /// A profile of the shim. The SoftHSM behind it limits its key types.
    Profile(&'static str),
}

impl Make {
    /// What it holds beyond [`COMMON_TYPES`], without `allow_inmemory_import`.
    pub fn further_types(self) -> &'static [&'static str] {
        match self {
            Self::Embedded | Self::SoftHsm27 => &["ec:p521", "secret:33", "ed25519"],
            Self::Nss => &["ec:p521", "secret:33"],
            Self::NewNss | Self::NssFips => &["ec:p521", "secret:33", "ed25519", "ml-dsa:65", "ml-kem:768"],
            Self::OpenCryptoki => &["ec:p521", "secret:33", "ml-dsa:65"],
            Self::Profile("azure") => &[],
            Self::SoftHsm | Self::Proxy | Self::Profile(_) => &["ec:p521"],
        }
    }

    /// False if its role is `importing`.
    pub fn exports_private_keys(self) -> bool {
        self != Self::Profile("luna7")
    }

    /// True if a locked group finds no way to take a key from it.
    pub fn keeps_keys_locked(self) -> bool {
        matches!(self, Self::SoftHsm | Self::Proxy | Self::Profile("securosys"))
    }

    fn is_nss(self) -> bool {
        matches!(self, Self::Nss | Self::NewNss | Self::NssFips)
    }

    fn kind(self) -> TokenKind {
        match self {
            Self::Embedded => TokenKind::Embedded,
            Self::Profile(_) => TokenKind::Shim,
            _ => TokenKind::SoftHsm,
        }
    }

    /// The library that stores its keys.
    fn library(self) -> String {
        let system = |name| format!("/usr/lib/{}-linux-gnu/{name}", std::env::consts::ARCH);
        match self {
            Self::Embedded => "embedded".into(),
            Self::SoftHsm | Self::Profile(_) => SOFTHSM.into(),
            Self::SoftHsm27 => std::env::var("KEYRAFT_SOFTHSM_2_7").expect("KEYRAFT_SOFTHSM_2_7 is set"),
            Self::Proxy => system("p11-kit-proxy.so"),
            Self::Nss | Self::NewNss | Self::NssFips => system("libsoftokn3.so"),
            Self::OpenCryptoki => system("opencryptoki/libopencryptoki.so.0"),
        }
    }

    fn create_token(self, member: &Member) {
        // Elsewhere these would use the machine's own tokens, or another version.
        if matches!(self, Self::Proxy | Self::NewNss | Self::NssFips | Self::OpenCryptoki) {
            assert!(std::env::var_os("KEYRAFT_IN_TOKENS_ROOT").is_some(), "run this with dev/tokens.sh");
        }
        match self {
            Self::Profile(name) => member.set_shim_variable("KEYRAFT_SHIM_PROFILE", name),
            _ => member.set_token_option("module", &format!("{:?}", self.library())),
        }
        write_private(&member.dir.join("pin"), PIN);
        self.initialize(member);
    }

    /// Gives a stopped member an empty token.
    pub fn replace_token(self, member: &Member) {
        tool(member, "rm -rf softhsm cert9.db key4.db pkcs11.txt");
        tool(member, "mkdir softhsm replaced");
        self.initialize(member);
    }

    fn initialize(self, member: &Member) {
        match self {
            Self::Embedded => {}
            Self::Nss | Self::NewNss | Self::NssFips => create_nss(member, self == Self::NssFips),
            Self::OpenCryptoki => create_opencryptoki(member),
            Self::Proxy => {
                ["other".into(), self.label(member)].iter().for_each(|l| create_softhsm(member, l))
            }
            Self::SoftHsm | Self::SoftHsm27 | Self::Profile(_) => create_softhsm(member, &self.label(member)),
        }
        member.set_token_option("label", &format!("{:?}", self.label(member)));
    }

    fn label(self, member: &Member) -> String {
        match self {
            Self::Nss | Self::NewNss => "NSS Certificate DB".into(),
            Self::NssFips => "NSS FIPS 140-2 Certificate DB".into(),
            // All groups see all tokens of openCryptoki.
            _ => {
                let group = member.dir.iter().nth_back(1).expect("is in the group's directory");
                let suffix = if member.dir.join("replaced").exists() { "2" } else { "" };
                format!("{}-{}{suffix}", group.display(), member.name)
            }
        }
    }

    /// Stores the key pair in the member's files LABEL.key and LABEL.pem as sensitive and extractable, without keyraft.
    pub fn store_key_pair(self, member: &Member, label: &str) {
        if self.is_nss() {
            tool(member, &format!("openssl req -x509 -key {label}.key -subj /CN={label} -out crt"));
            let pair = format!("-inkey {label}.key -in crt -name {label}");
            tool(member, &format!("openssl pkcs12 -export {pair} -passout file:pin -out p12"));
            tool(member, "pk12util -i p12 -d sql:. -k pin -w pin");
            tool(member, &format!("certutil -D -n {label} -d sql:. -f pin"));
        } else {
            let token = format!("--module {} --token-label {}", self.library(), self.label(member));
            let id = data_encoding::HEXLOWER.encode(label.as_bytes());
            let write =
                format!("pkcs11-tool {token} --login --pin {PIN} --label {label} --id {id} --usage-sign");
            tool(member, &format!("{write} --write-object {label}.key --type privkey --extractable"));
            tool(member, &format!("{write} --write-object {label}.pem --type pubkey"));
        }
    }
}

/// The directories and fresh tokens of a group. Members generate their own RSA keys.
pub fn prepare(makes: &[Make]) -> Group {
    let mut group = Group::prepare(&makes.iter().map(|make| make.kind()).collect::<Vec<_>>());
    group.has_test_keys = false;
    for (make, member) in makes.iter().zip(&group.members) {
        make.create_token(member);
    }
    group
}

fn create_softhsm(member: &Member, label: &str) {
    tool(member, &format!("softhsm2-util --init-token --free --label {label} --pin {PIN} --so-pin {SO_PIN}"));
}

/// The token objects of a member's SoftHSM, as OpenSC sees them.
pub fn list_softhsm(member: &Member) -> String {
    tool(
        member,
        &format!("pkcs11-tool --module {} --login --pin {PIN} --list-objects", Make::SoftHsm.library()),
    )
}

fn create_nss(member: &Member, is_fips: bool) {
    tool(member, "certutil -N -d sql:. -f pin");
    member.set_token_option("initialize_args", &format!("\"configDir='sql:{}'\"", member.dir.display()));
    if is_fips {
        member.set_token_option("environment", "{ NSS_FIPS = \"1\" }");
    }
}

fn create_opencryptoki(member: &Member) {
    let (make, slot) = (Make::OpenCryptoki, OPENCRYPTOKI_SLOT.fetch_add(1, Ordering::Relaxed));
    for arguments in [
        format!("--init-token --label {} --so-pin {OPENCRYPTOKI_FACTORY_PIN}", make.label(member)),
        format!(
            "--login --login-type so --so-pin {OPENCRYPTOKI_FACTORY_PIN} --change-pin --new-pin {SO_PIN}"
        ),
        format!("--login --login-type so --so-pin {SO_PIN} --init-pin --new-pin {PIN}"),
    ] {
        tool(member, &format!("pkcs11-tool --module {} --slot {slot} {arguments}", make.library()));
    }
}

/// Runs a command line in a member's directory. It must succeed.
pub fn tool(member: &Member, line: &str) -> String {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().expect("names a program"));
    command.args(words).current_dir(&member.dir).env("SOFTHSM2_CONF", member.dir.join("softhsm2.conf"));
    let output = finish(command).and_then(check_success);
    output.unwrap_or_else(|e| panic!("{line}, at {}: {e}", member.name)).stdout
}
