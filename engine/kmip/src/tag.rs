//! The tags that this server reads or writes (KMIP 2.1, "Tag Enumeration").

use std::fmt;

/// The tag of an item: three bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag(pub u32);

macro_rules! tags {
    ($($constant:ident = $number:literal, $name:literal;)*) => {
        impl Tag {
            $(
                #[doc = $name]
                pub const $constant: Self = Self($number);
            )*
        }

        /// KMIP 1 refers to attributes by these names.
        const NAMES: &[(Tag, &str)] = &[$((Tag::$constant, $name),)*];
    };
}

impl Tag {
    /// The tag with this name in the specification.
    pub(crate) fn of_name(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, known)| *known == name).map(|(tag, _)| *tag)
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.iter().find(|(tag, _)| tag == self) {
            Some((_, name)) => f.write_str(name),
            None => write!(f, "tag {:#08x}", self.0),
        }
    }
}

tags! {
    ACTIVATION_DATE = 0x42_0001, "Activation Date";
    APPLICATION_SPECIFIC_INFORMATION = 0x42_0004, "Application Specific Information";
    ATTRIBUTE = 0x42_0008, "Attribute";
    ATTRIBUTE_INDEX = 0x42_0009, "Attribute Index";
    ATTRIBUTE_NAME = 0x42_000A, "Attribute Name";
    ATTRIBUTE_VALUE = 0x42_000B, "Attribute Value";
    AUTHENTICATION = 0x42_000C, "Authentication";
    BATCH_COUNT = 0x42_000D, "Batch Count";
    BATCH_ERROR_CONTINUATION_OPTION = 0x42_000E, "Batch Error Continuation Option";
    BATCH_ITEM = 0x42_000F, "Batch Item";
    BLOCK_CIPHER_MODE = 0x42_0011, "Block Cipher Mode";
    CERTIFICATE = 0x42_0013, "Certificate";
    CERTIFICATE_TYPE = 0x42_001D, "Certificate Type";
    CERTIFICATE_VALUE = 0x42_001E, "Certificate Value";
    COMMON_TEMPLATE_ATTRIBUTE = 0x42_001F, "Common Template-Attribute";
    COMPROMISE_DATE = 0x42_0020, "Compromise Date";
    COMPROMISE_OCCURRENCE_DATE = 0x42_0021, "Compromise Occurrence Date";
    CONTACT_INFORMATION = 0x42_0022, "Contact Information";
    CREDENTIAL = 0x42_0023, "Credential";
    CREDENTIAL_VALUE = 0x42_0025, "Credential Value";
    CRITICALITY_INDICATOR = 0x42_0026, "Criticality Indicator";
    CRYPTOGRAPHIC_ALGORITHM = 0x42_0028, "Cryptographic Algorithm";
    CRYPTOGRAPHIC_DOMAIN_PARAMETERS = 0x42_0029, "Cryptographic Domain Parameters";
    CRYPTOGRAPHIC_LENGTH = 0x42_002A, "Cryptographic Length";
    CRYPTOGRAPHIC_PARAMETERS = 0x42_002B, "Cryptographic Parameters";
    CRYPTOGRAPHIC_USAGE_MASK = 0x42_002C, "Cryptographic Usage Mask";
    DEACTIVATION_DATE = 0x42_002F, "Deactivation Date";
    ENCRYPTION_KEY_INFORMATION = 0x42_0036, "Encryption Key Information";
    HASHING_ALGORITHM = 0x42_0038, "Hashing Algorithm";
    INITIAL_DATE = 0x42_0039, "Initial Date";
    IV_COUNTER_NONCE = 0x42_003D, "IV/Counter/Nonce";
    KEY = 0x42_003F, "Key";
    KEY_BLOCK = 0x42_0040, "Key Block";
    KEY_FORMAT_TYPE = 0x42_0042, "Key Format Type";
    KEY_MATERIAL = 0x42_0043, "Key Material";
    KEY_ROLE_TYPE = 0x42_0083, "Key Role Type";
    KEY_VALUE = 0x42_0045, "Key Value";
    KEY_WRAPPING_DATA = 0x42_0046, "Key Wrapping Data";
    KEY_WRAPPING_SPECIFICATION = 0x42_0047, "Key Wrapping Specification";
    LINK = 0x42_004A, "Link";
    LINK_TYPE = 0x42_004B, "Link Type";
    LINKED_OBJECT_IDENTIFIER = 0x42_004C, "Linked Object Identifier";
    MAXIMUM_ITEMS = 0x42_004F, "Maximum Items";
    MAXIMUM_RESPONSE_SIZE = 0x42_0050, "Maximum Response Size";
    MESSAGE_EXTENSION = 0x42_0051, "Message Extension";
    NAME = 0x42_0053, "Name";
    NAME_TYPE = 0x42_0054, "Name Type";
    NAME_VALUE = 0x42_0055, "Name Value";
    OBJECT_GROUP = 0x42_0056, "Object Group";
    OBJECT_TYPE = 0x42_0057, "Object Type";
    OPERATION = 0x42_005C, "Operation";
    OPERATION_POLICY_NAME = 0x42_005D, "Operation Policy Name";
    PADDING_METHOD = 0x42_005F, "Padding Method";
    PRIVATE_KEY = 0x42_0064, "Private Key";
    PRIVATE_KEY_TEMPLATE_ATTRIBUTE = 0x42_0065, "Private Key Template-Attribute";
    PRIVATE_KEY_UNIQUE_IDENTIFIER = 0x42_0066, "Private Key Unique Identifier";
    PROTOCOL_VERSION = 0x42_0069, "Protocol Version";
    PROTOCOL_VERSION_MAJOR = 0x42_006A, "Protocol Version Major";
    PROTOCOL_VERSION_MINOR = 0x42_006B, "Protocol Version Minor";
    PUBLIC_KEY = 0x42_006D, "Public Key";
    PUBLIC_KEY_TEMPLATE_ATTRIBUTE = 0x42_006E, "Public Key Template-Attribute";
    PUBLIC_KEY_UNIQUE_IDENTIFIER = 0x42_006F, "Public Key Unique Identifier";
    QUERY_FUNCTION = 0x42_0074, "Query Function";
    RECOMMENDED_CURVE = 0x42_0075, "Recommended Curve";
    REQUEST_HEADER = 0x42_0077, "Request Header";
    REQUEST_MESSAGE = 0x42_0078, "Request Message";
    REQUEST_PAYLOAD = 0x42_0079, "Request Payload";
    RESPONSE_HEADER = 0x42_007A, "Response Header";
    RESPONSE_MESSAGE = 0x42_007B, "Response Message";
    RESPONSE_PAYLOAD = 0x42_007C, "Response Payload";
    RESULT_MESSAGE = 0x42_007D, "Result Message";
    RESULT_REASON = 0x42_007E, "Result Reason";
    RESULT_STATUS = 0x42_007F, "Result Status";
    REVOCATION_REASON = 0x42_0081, "Revocation Reason";
    REVOCATION_REASON_CODE = 0x42_0082, "Revocation Reason Code";
    SECRET_DATA = 0x42_0085, "Secret Data";
    SECRET_DATA_TYPE = 0x42_0086, "Secret Data Type";
    STATE = 0x42_008D, "State";
    STORAGE_STATUS_MASK = 0x42_008E, "Storage Status Mask";
    SYMMETRIC_KEY = 0x42_008F, "Symmetric Key";
    TEMPLATE_ATTRIBUTE = 0x42_0091, "Template-Attribute";
    TIME_STAMP = 0x42_0092, "Time Stamp";
    UNIQUE_BATCH_ITEM_ID = 0x42_0093, "Unique Batch Item ID";
    UNIQUE_IDENTIFIER = 0x42_0094, "Unique Identifier";
    VALIDITY_INDICATOR = 0x42_009B, "Validity Indicator";
    VENDOR_IDENTIFICATION = 0x42_009D, "Vendor Identification";
    WRAPPING_METHOD = 0x42_009E, "Wrapping Method";
    PASSWORD = 0x42_00A1, "Password";
    ENCODING_OPTION = 0x42_00A3, "Encoding Option";
    DIGITAL_SIGNATURE_ALGORITHM = 0x42_00AE, "Digital Signature Algorithm";
    ALTERNATIVE_NAME = 0x42_00BF, "Alternative Name";
    DATA = 0x42_00C2, "Data";
    SIGNATURE_DATA = 0x42_00C3, "Signature Data";
    RANDOM_IV = 0x42_00C5, "Random IV";
    MAC_DATA = 0x42_00C6, "MAC Data";
    IV_LENGTH = 0x42_00CD, "IV Length";
    TAG_LENGTH = 0x42_00CE, "Tag Length";
    OFFSET_ITEMS = 0x42_00D4, "Offset Items";
    DESCRIPTION = 0x42_00FC, "Description";
    COMMENT = 0x42_00FD, "Comment";
    AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA = 0x42_00FE, "Authenticated Encryption Additional Data";
    AUTHENTICATED_ENCRYPTION_TAG = 0x42_00FF, "Authenticated Encryption Tag";
    SALT_LENGTH = 0x42_0100, "Salt Length";
    MASK_GENERATOR = 0x42_0101, "Mask Generator";
    MASK_GENERATOR_HASHING_ALGORITHM = 0x42_0102, "Mask Generator Hashing Algorithm";
    P_SOURCE = 0x42_0103, "P Source";
    DIGESTED_DATA = 0x42_0107, "Digested Data";
    SENSITIVE = 0x42_0120, "Sensitive";
    ALWAYS_SENSITIVE = 0x42_0121, "Always Sensitive";
    EXTRACTABLE = 0x42_0122, "Extractable";
    NEVER_EXTRACTABLE = 0x42_0123, "Never Extractable";
    ATTRIBUTES = 0x42_0125, "Attributes";
    COMMON_ATTRIBUTES = 0x42_0126, "Common Attributes";
    PRIVATE_KEY_ATTRIBUTES = 0x42_0127, "Private Key Attributes";
    PUBLIC_KEY_ATTRIBUTES = 0x42_0128, "Public Key Attributes";
    ATTRIBUTE_REFERENCE = 0x42_013B, "Attribute Reference";
    NEW_ATTRIBUTE = 0x42_013D, "New Attribute";
}
