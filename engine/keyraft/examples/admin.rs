//! `admin NAME SOCKET...` sets up an application with its credentials in the folder NAME, and writes NAME.backup.

use keyraft::{ClientRole, blocking::Group};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("usage: admin NAME SOCKET...")?;
    let admin = Group::connect(std::env::args().skip(2))?.admin();
    println!("{}", admin.status()?.summary);
    admin.create_partition(&name)?;
    admin.add_client(&name, &name, ClientRole::Officer)?.write_folder(&name)?;
    admin.set_certificate_login(&name, true)?;
    let backup = admin.backup_to_file(format!("{name}.backup"))?;
    backup.warnings.iter().for_each(|warning| eprintln!("{warning}"));
    Ok(())
}
