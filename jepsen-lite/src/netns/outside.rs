//! Runs without network namespaces: the released program and module as normal local processes of any user.
//! Only faults of processes are possible.

use crate::nemesis::Fault;
use std::path::Path;

/// The faults that are available in this type of run.
pub const OUTSIDE_FAULTS: &[Fault] = &[Fault::Kill, Fault::Pause];

/// A build with test hooks contains the name of this variable.
const TEST_HOOK: &[u8] = b"KEYRAFT_MUTANT";

/// Checks that a file was built for release, without test hooks.
///
/// # Errors
/// It contains test hooks, or cannot be read.
pub fn check_release_build(file: &Path) -> Result<(), String> {
    let bytes = std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
    if bytes.windows(TEST_HOOK.len()).any(|window| window == TEST_HOOK) {
        return Err(format!(
            "{} is built with test hooks, but --rung outside tests released files: build its package alone \
             with --release, and give its path with --keyraft or --module",
            file.display()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_with_test_hooks_is_refused() {
        let file = |bytes: &[u8]| {
            let file = tempfile::NamedTempFile::new().expect("is created");
            std::fs::write(file.path(), bytes).expect("is written");
            check_release_build(file.path())
        };
        assert_eq!(file(b"as it is shipped"), Ok(()));
        let why = file(&[b"\0\x01", TEST_HOOK, b"\0"].concat()).expect_err("has hooks");
        assert!(why.contains("test hooks") && why.contains("--release"), "{why}");
        let dir = tempfile::tempdir().expect("creates a directory");
        check_release_build(&dir.path().join("missing")).expect_err("is missing");
    }
}
