//! What a token says about itself.

use cryptoki_sys::CK_TOKEN_INFO;

/// The information that a token returns about itself.
#[derive(Default)]
pub(crate) struct TokenInfo {
    pub label: String,
    pub manufacturer: String,
    pub model: String,
    pub serial: String,
    /// CKF_
    pub flags: u64,
    /// The shortest and the longest PIN.
    pub pin_bytes: (u64, u64),
    pub sessions_max: u64,
    pub free_private_bytes: u64,
}

impl From<CK_TOKEN_INFO> for TokenInfo {
    fn from(info: CK_TOKEN_INFO) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end_matches([' ', '\0']).to_string();
        Self {
            label: text(&info.label),
            manufacturer: text(&info.manufacturerID),
            model: text(&info.model),
            serial: text(&info.serialNumber),
            flags: info.flags,
            pin_bytes: (info.ulMinPinLen, info.ulMaxPinLen),
            sessions_max: info.ulMaxRwSessionCount,
            free_private_bytes: info.ulFreePrivateMemory,
        }
    }
}
