//! Named points between the steps of a change at which a test can stop this process and kill it. They are
//! compiled only with the feature `test-hooks`.

/// Waits while the file `$KEYRAFT_PAUSE_DIR/NAME` exists, and creates `NAME.reached` beside it.
#[cfg(feature = "test-hooks")]
pub async fn point(name: &str) {
    let Some(dir) = std::env::var_os("KEYRAFT_PAUSE_DIR").map(std::path::PathBuf::from) else { return };
    let pause_file = dir.join(name);
    if !pause_file.exists() {
        return;
    }
    if let Err(error) = std::fs::write(dir.join(format!("{name}.reached")), b"") {
        tracing::error!(%error, name, "the file that reports the pause cannot be written");
    }
    while pause_file.exists() {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// Does nothing without the feature `test-hooks`.
#[cfg(not(feature = "test-hooks"))]
pub async fn point(_name: &str) {}

/// True if the file `$KEYRAFT_PAUSE_DIR/NAME` exists. Never without the feature `test-hooks`.
pub fn is_set(name: &str) -> bool {
    cfg!(feature = "test-hooks")
        && std::env::var_os("KEYRAFT_PAUSE_DIR")
            .is_some_and(|dir| std::path::Path::new(&dir).join(name).exists())
}
