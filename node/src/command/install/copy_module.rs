//! `copy-module`, for the init containers of an image that has no `cp`.

use crate::command::prelude::*;
use keyraft_core::staged_file::{StagedFile, directory_of};
use std::fs::{self, File};
use std::io;

/// Copy the PKCS#11 modules out of the container image
#[derive(Debug, Args)]
pub struct CopyModule {
    /// Directory for the copies, such as a volume that the application's container mounts too
    dir: PathBuf,
    /// Directory with the modules
    #[arg(long, value_name = "DIR", default_value = "/usr/lib/keyraft/modules")]
    from: PathBuf,
}

impl Action for CopyModule {
    const TASK: Task = Task::SetUp(11);
    const EXAMPLES: &[&str] = &["copy-module /modules"];

    fn start(&self, _: &Global) -> Result<CommandOutput> {
        let found = files_below(&self.from, Path::new("")).map_err(|error| error.to_string());
        let names =
            found.and_then(|names| if names.is_empty() { Err("it is empty".into()) } else { Ok(names) });
        let names = names.map_err(|why| {
            let what = format!("cannot read the modules in {}: {why}", self.from.display());
            CommandError::new(Exit::NotFound, what, "run this in keyraft's image, or add --from")
        })?;
        // The application may run as another user.
        rustix::process::umask(rustix::fs::Mode::from_bits_truncate(0o022));
        let mut files = Vec::new();
        for name in names {
            let (from, to) = (self.from.join(&name), self.dir.join(name));
            copy(&from, &to).map_err(|e| {
                CommandError::io(format_args!("copying {} to {}", from.display(), to.display()), &e)
            })?;
            files.push(to.display().to_string());
        }
        Ok(CommandOutput::new(files.join("\n"), Copied { files }))
    }
}

/// Their paths are relative to `root`.
fn files_below(root: &Path, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(root.join(dir))? {
        let entry = entry?;
        let name = dir.join(entry.file_name());
        names.extend(if entry.file_type()?.is_dir() { files_below(root, &name)? } else { vec![name] });
    }
    names.sort();
    Ok(names)
}

/// Renames a new file, because writing to a module would crash the programs that have loaded it.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(directory_of(to))?;
    let new = StagedFile::new(to, 0o755)?;
    io::copy(&mut File::open(from)?, &mut new.file())?;
    new.replace().map(drop)
}

fields! {
    struct Copied { files: Vec<String> }
}
