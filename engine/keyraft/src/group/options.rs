//! The options of a group, under the names and with the values of `keyraft option`.

use super::Admin;
use crate::Error;
use crate::calls::Call;
use keyraft_client::domain::{GroupOption, OPTIONS, OptionInfo};
use keyraft_client::protocol::ClientRequest;
use keyraft_macros::interface;

/// # Options
///
/// ```
/// # doc_group::run(async |group| {
/// let admin = group.admin();
/// assert_eq!(admin.option("isolated_service").await?, "serve");
/// admin.set_option("isolated_service", "fence").await?;
/// assert_eq!(admin.option("isolated_service").await?, "fence");
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// The value of an option of the group. `keyraft option --help` and `docs/reference/configuration.md` explain them.
    ///
    /// # Errors
    /// [`Error::Refused`] lists the options if there is none with this name, or see [`Error`].
    pub async fn option(&self, call: &Call, name: &str) -> Result<String, Error> {
        let option = find_option(name).map_err(refused)?;
        Ok((option.value)(&call.of_operator()?.status().await?.options).to_string())
    }

    /// Sets an option of the group.
    ///
    /// # Errors
    /// [`Error::Refused`] lists the valid names or values, or see [`Error`].
    pub async fn set_option(&self, call: &Call, name: &str, value: &str) -> Result<(), Error> {
        let option = parse_option(name, value).map_err(refused)?;
        Ok(call.of_operator()?.change(ClientRequest::SetOption(option)).await?)
    }
}

fn refused((what, help): (String, String)) -> Error {
    Error::Refused(format!("{what}: {help}"))
}

/// The option with this name. An error says what is wrong, and what helps.
#[doc(hidden)]
pub fn find_option(name: &str) -> Result<&'static OptionInfo, (String, String)> {
    OPTIONS.iter().find(|option| option.name == name).ok_or_else(|| {
        let names: Vec<&str> = OPTIONS.iter().map(|option| option.name).collect();
        (format!("there is no option '{name}'"), format!("the options are {}", names.join(", ")))
    })
}

/// The same, with a value.
#[doc(hidden)]
pub fn parse_option(name: &str, value: &str) -> Result<GroupOption, (String, String)> {
    let option = find_option(name)?;
    (option.parse)(value)
        .ok_or_else(|| (format!("{name} cannot be '{value}'"), format!("use {}", option.values)))
}
