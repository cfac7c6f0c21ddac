//! What earlier releases wrote, in tests/releases. Every later release has to read it.

use std::path::{Path, PathBuf};

fn dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")
}

/// The file with this name of each release that has one.
pub fn recorded(name: &str) -> Vec<PathBuf> {
    let releases = std::fs::read_dir(dir()).expect("tests/releases is there");
    let files = releases.map(|release| release.expect("is listed").path().join(name));
    let files: Vec<_> = files.filter(|file| file.exists()).collect();
    assert!(!files.is_empty(), "no release has recorded {name}");
    files
}

/// The path at which a test has to write this file of the release that $KEYRAFT_RECORD_RELEASE names.
pub fn recording(name: &str) -> Option<PathBuf> {
    let release = dir().join(std::env::var_os("KEYRAFT_RECORD_RELEASE")?);
    assert!(!release.join(name).exists(), "{name} of {} is recorded already", release.display());
    std::fs::create_dir_all(&release).expect("is created");
    Some(release.join(name))
}
