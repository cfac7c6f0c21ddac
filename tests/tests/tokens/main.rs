//! Tokens of other makes. The tests in `unstable` and `tpm` are marked as ignored, because they need the system of
//! dev/tokens.sh, which runs them and sets KEYRAFT_IN_TOKENS_ROOT.
