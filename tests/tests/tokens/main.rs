//! Tokens of other makes. The tests in `unstable` and `tpm` are marked as ignored, because they need the system of
//! dev/tokens.sh, which runs them and sets KEYRAFT_IN_TOKENS_ROOT.

mod dialects; // tokens that deviate in one way each
mod keys; // uses keys at one member, and verifies the results with openssl
mod life; // what each token goes through
mod makes; // the tokens, and what is expected of each
mod tpm; // a TPM seals the PIN

use makes::Make;

/// The tests of one make.
macro_rules! tests_of {
    ($name:ident, $make:expr $(, $ignore:meta)?) => {
        mod $name {
            use crate::{Make, life};

            #[tokio::test]
            $(#[$ignore])?
            async fn token_check_finds_its_role() {
                life::check_token($make).await;
            }

            #[tokio::test]
            $(#[$ignore])?
            async fn goes_through_a_whole_life() {
                life::with_smk($make).await;
            }

            #[tokio::test]
            $(#[$ignore])?
            async fn replicates_by_cloning() {
                life::with_cloning($make).await;
            }

            #[tokio::test]
            $(#[$ignore])?
            async fn lives_in_a_locked_group() {
                life::in_locked_group($make).await;
            }
        }
    };
}

tests_of!(nss, Make::Nss);
tests_of!(softhsm_2_6, Make::SoftHsm);
tests_of!(softhsm_2_7, Make::SoftHsm27, ignore = "needs its library in KEYRAFT_SOFTHSM_2_7");

mod unstable {
    tests_of!(nss_newest, Make::NewNss, ignore = "dev/tokens.sh runs it");
    tests_of!(nss_fips, Make::NssFips, ignore = "dev/tokens.sh runs it");
    tests_of!(opencryptoki, Make::OpenCryptoki, ignore = "dev/tokens.sh runs it");
    tests_of!(p11_kit_proxy, Make::Proxy, ignore = "dev/tokens.sh runs it");
}

mod emulated {
    tests_of!(luna7, Make::Profile("luna7"));
    tests_of!(luna7_export, Make::Profile("luna7-export"));
    tests_of!(cloudhsm, Make::Profile("cloudhsm"));
    tests_of!(azure, Make::Profile("azure"));
    tests_of!(nshield, Make::Profile("nshield"));
    tests_of!(securosys, Make::Profile("securosys"));
    tests_of!(utimaco, Make::Profile("utimaco"));

    #[tokio::test]
    async fn three_vendors_form_one_group() {
        crate::life::together(&["luna7", "cloudhsm", "nshield"].map(crate::Make::Profile)).await;
    }
}
