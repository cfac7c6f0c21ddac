# Azure Cloud HSM.
#
# Settings: the vendor's client daemon has to run before the member starts. The PIN is "user:password" [guide].
# Limits: no readable keys and no Ed25519. Of the curves, only P-256 and P-384 sign.
#
# [guide] microsoft/MicrosoftAzureCloudHSM (c4fc26b), IntegrationGuides, "Azure Cloud HSM PKCS11 Integration Guide"
# [standard] oasis-tcs/pkcs11, working/doc/spec/elliptic_curves.md: tokens must accept a raw point, and may accept DER

manufacturer Marvell Semiconductors, Inc. [unverified]
model LS2 [unverified]
library Azure Cloud HSM [assumed]
* delay 1 [assumed]

C_InitToken|C_DigestKey fail CKR_FUNCTION_NOT_SUPPORTED [guide]
hide CKM_AES_KEY_WRAP_KWP CKM_EC_EDWARDS_KEY_PAIR_GEN CKM_EDDSA [guide]
# It is taken for RFC 5649, because the guide has another mechanism for PKCS#5 padding.
mechanism 0x210A is CKM_AES_KEY_WRAP_PAD [guide, assumed]
new CKK_EC_EDWARDS fail CKR_ATTRIBUTE_VALUE_INVALID [guide]
C_SignInit|C_VerifyInit CKK_EC !CKA_EC_PARAMS=hex:06082a8648ce3d030107|CKA_EC_PARAMS=hex:06052b81040022 fail CKR_KEY_SIZE_RANGE [guide]
C_DeriveKey der-point fail CKR_MECHANISM_PARAM_INVALID [standard, strict]

# The guide says this of generated keys.
new CKA_SENSITIVE=false|CKA_PRIVATE=false fail CKR_ATTRIBUTE_VALUE_INVALID [guide, strict]
new default CKA_PRIVATE=true [guide]
new CKO_SECRET_KEY|CKO_PRIVATE_KEY default CKA_SENSITIVE=true [guide]

# The firmware does not store these.
new drop CKA_MODIFIABLE CKA_COPYABLE [guide]
C_UnwrapKey|C_CreateObject drop CKA_VALUE_LEN [guide]
C_GetAttributeValue drop CKA_MODIFIABLE CKA_COPYABLE CKA_VALUE_LEN [guide, strict]
