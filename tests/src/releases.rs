//! What earlier releases wrote, in tests/releases. Every later release has to read it.

use std::path::{Path, PathBuf};

fn dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")
}

/// The file with this name of each release.
pub fn recorded(name: &str) -> Vec<PathBuf> {
    let releases = std::fs::read_dir(dir()).expect("tests/releases is there");
    let files: Vec<_> = releases.map(|release| release.expect("is listed").path().join(name)).collect();
    assert!(!files.is_empty(), "no release is recorded");
    files
}

/// With $KEYRAFT_RECORD_RELEASE, the path at which a test has to write this file of the present version.
pub fn recording(name: &str) -> Option<PathBuf> {
    std::env::var_os("KEYRAFT_RECORD_RELEASE")?;
    let release = dir().join(env!("CARGO_PKG_VERSION"));
    std::fs::create_dir_all(&release).expect("is created");
    Some(release.join(name))
}
