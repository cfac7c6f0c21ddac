//! What the commands of the program `keyraft` use of the library, beyond its interface. It changes with any release.
//!
//! Most of it is methods of [`Requests`], which stand in the folders of their topics.

pub use crate::access::records::{Records, Roles, quotas_of, roles_by_client};
#[cfg(feature = "hsm-member")]
pub use crate::access::{client_folder, files};
pub use crate::backups::Download;
pub use crate::calls::{Call, Objects, Requests};
pub use crate::group::options::{find_option, parse_option};
pub use crate::group::status;
pub use crate::key_rings::ring::group_epoch;
#[cfg(feature = "hsm-member")]
pub use crate::member::ensure;
pub use crate::members::changes::INVITATION_LIFE_SECONDS;
pub use crate::members::removal::{Removed, Urgency, last_removed_named, removed_named};
pub use crate::partitions::{percent_encode, token_uri};
pub use crate::values::handle::is_temporary;
#[cfg(feature = "hsm-member")]
pub use crate::values::kept::KeptContents;
pub use crate::values::range::Query;
pub use crate::values::watch::{to_position, to_watch_position};
pub use keyraft_client::objects::Cipher;

use keyraft_client::objects::SendRequest;
use keyraft_client::protocol::ApiError;
use keyraft_client::protocol::typed::TypedRequest;

/// Sends a request, and returns its result.
pub async fn request<T>(group: &impl SendRequest, typed: TypedRequest<T>) -> Result<T, ApiError> {
    (typed.read)(group.send(typed.request).await?)
}
