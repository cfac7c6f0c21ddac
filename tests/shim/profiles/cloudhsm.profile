# AWS CloudHSM with Client SDK 5.
#
# Settings: the PIN is "user:password" of a crypto user. The library must be able to write to /opt/cloudhsm/run.
#   Session keys exist on one HSM of the cluster only [guide], so set session_copies = false. Cloning and key
#   agreement need "configure-pkcs11 --enable-ecdh-without-kdf", which is emulated; AWS files it under non-FIPS [samples].
#   A cluster of one HSM needs "configure-pkcs11 --disable-key-availability-check" [guide]. To emulate one without it,
#   set CLOUDHSM_CLUSTER=one-hsm.
# Limits: RSA from 2,048 to 4,096 bits, secrets up to 800 bytes, GCM only with the HSM's IV, no readable derived keys.
# Not emulated: five wrong logins lock the user, GCM takes 16 KB, and there is space for 1,024 sessions and 3,300 keys
#   (hsm2m: 16,666) [guide]. 0x8000210A (PKCS#5 padding). Ed25519, which newer SDKs have as a curve of EC keys [tables].
#
# [tables] docs.aws.amazon.com/cloudhsm/latest/userguide/pkcs11-attributes-interpreting.html
# [errors] the same guide, attr-errors.html: it names the codes for unsupported and read-only attributes
# [info] the same guide, the output of "cluster hsm-info"
# [mechanisms] awsdocs/aws-cloudhsm-user-guide (ab7c16d), pkcs11-mechanisms.md and manage-aes-key-wrapping.md
# [functions] the same repository, pkcs11-apis.md
# [guide] the same repository, pkcs11-key-types.md, limits.md, manage-key-sync.md, configure-sdk-5.md, cloudhsm_cli-login.md
# [samples] aws-samples/aws-cloudhsm-pkcs11-examples, src/encrypt/aes_gcm.c and src/non_fips_examples/derivation/ecdh.c
# [ids] aws-samples/aws-cloudhsm-pkcs11-examples#65 (2023). awsdocs/aws-cloudhsm-user-guide#26 names the code
# [iv] gamringer/php-pkcs11#73, with the SDK's messages for an empty and a non-zero IV
# [header] Mastercard/pkcs11-tools, include/cryptoki/awscloudhsm.h
# [xipki] xipki/xipki, the files vendor-cloudhsm.json

# That C_GetTokenInfo reports the same as the command is an assumption.
manufacturer Marvell Semiconductors, Inc. [info, assumed]
model NITROX-III CNN35 [info, assumed]
library CloudHSM PKCS#11 [xipki]
library-manufacturer CloudHSM [xipki]
* delay 1 [assumed]

C_InitToken|C_InitPIN|C_SetPIN|C_SetAttributeValue|C_CopyObject|C_GetObjectSize fail CKR_FUNCTION_NOT_SUPPORTED [functions]
C_DigestKey|C_SeedRandom fail CKR_FUNCTION_NOT_SUPPORTED [functions]
hide CKM_AES_KEY_WRAP CKM_AES_KEY_WRAP_PAD CKM_AES_KEY_WRAP_KWP CKM_EC_EDWARDS_KEY_PAIR_GEN CKM_EDDSA [mechanisms]
hide CKM_MD5 CKM_MD5_HMAC CKM_MD5_RSA_PKCS CKM_AES_ECB_ENCRYPT_DATA CKM_AES_CBC_ENCRYPT_DATA [mechanisms]
mechanism 0x80002109 is CKM_AES_KEY_WRAP [mechanisms, header]
mechanism 0x8000216F is CKM_AES_KEY_WRAP_PAD [mechanisms, header]
C_WrapKey|C_UnwrapKey CKM_AES_CBC|CKM_AES_CBC_PAD fail CKR_MECHANISM_INVALID [mechanisms]
# No source says when the IV is written. The sample reads it after C_Encrypt, so it is not written earlier.
C_EncryptInit CKM_AES_GCM generate-iv [mechanisms, iv, samples, strict]

# The library uses a stored key only once two HSMs have it.
setting CLOUDHSM_CLUSTER one-hsm;disable-key-availability-check [guide, assumed]
C_EncryptInit|C_DecryptInit|C_SignInit $one-hsm !$disable-key-availability-check CKA_TOKEN=true fail CKR_FUNCTION_FAILED [guide]

# Key types and sizes. The length of a blob stands for the size of its key.
mechanism CKM_RSA_PKCS_KEY_PAIR_GEN sizes 2048 4096 [guide]
new CKK_EC_EDWARDS fail CKR_ATTRIBUTE_VALUE_INVALID [guide]
new CKA_MODULUS_BITS<2048|CKA_MODULUS_BITS>4096|CKA_VALUE_LEN>800 fail CKR_ATTRIBUTE_VALUE_INVALID [guide]
C_UnwrapKey CKK_RSA blob-length<1200|blob-length>2420 fail CKR_WRAPPED_KEY_INVALID [guide]
C_UnwrapKey CKO_SECRET_KEY blob-length>808 fail CKR_WRAPPED_KEY_INVALID [guide]

# Attributes that the tables mark as unsupported. Whether a false value is tolerated is unknown.
new CKA_SIGN_RECOVER|CKA_VERIFY_RECOVER fail CKR_TEMPLATE_INCONSISTENT [tables, errors, strict]
new CKK_GENERIC_SECRET CKA_ENCRYPT|CKA_DECRYPT|CKA_WRAP|CKA_UNWRAP fail CKR_TEMPLATE_INCONSISTENT [tables, errors, strict]
new CKK_GENERIC_SECRET CKA_WRAP_TEMPLATE|CKA_UNWRAP_TEMPLATE|CKA_TRUSTED fail CKR_TEMPLATE_INCONSISTENT [tables, errors]
C_CreateObject|C_UnwrapKey CKK_EC CKA_ENCRYPT|CKA_DECRYPT|CKA_WRAP|CKA_UNWRAP fail CKR_TEMPLATE_INCONSISTENT [tables, errors, strict]
C_CreateObject|C_UnwrapKey CKA_VALUE_LEN|CKA_MODULUS_BITS fail CKR_TEMPLATE_INCONSISTENT [tables, errors]
C_GenerateKeyPair|C_UnwrapKey CKO_PRIVATE_KEY CKA_EC_PARAMS|CKA_MODULUS|CKA_PUBLIC_EXPONENT fail CKR_TEMPLATE_INCONSISTENT [tables, errors]

# Attributes that the tables do not list.
new CKA_COPYABLE|CKA_ALWAYS_AUTHENTICATE|CKA_ALLOWED_MECHANISMS|CKA_DERIVE_TEMPLATE fail CKR_TEMPLATE_INCONSISTENT [tables, errors, strict]
new CKA_KEY_TYPE CKA_SUBJECT|CKA_START_DATE|CKA_END_DATE|CKA_PUBLIC_KEY_INFO fail CKR_TEMPLATE_INCONSISTENT [tables, errors, strict]
C_UnwrapKey|C_DeriveKey CKA_WRAP_TEMPLATE|CKA_UNWRAP_TEMPLATE|CKA_TRUSTED|CKA_WRAP_WITH_TRUSTED fail CKR_TEMPLATE_INCONSISTENT [tables, errors, strict]

# Fixed, read-only and mandatory attributes.
new CKA_PRIVATE=false fail CKR_ATTRIBUTE_VALUE_INVALID [tables]
C_GenerateKeyPair CKA_SENSITIVE=false fail CKR_ATTRIBUTE_VALUE_INVALID [tables]
C_DeriveKey CKA_SENSITIVE fail CKR_ATTRIBUTE_READ_ONLY [tables, errors, strict]
new CKA_LOCAL|CKA_NEVER_EXTRACTABLE|CKA_ALWAYS_SENSITIVE|CKA_CHECK_VALUE fail CKR_ATTRIBUTE_READ_ONLY [tables, errors]
C_GenerateKeyPair CKO_PUBLIC_KEY CKK_RSA !CKA_PUBLIC_EXPONENT fail CKR_TEMPLATE_INCOMPLETE [tables]
C_DeriveKey CKK_AES|CKK_GENERIC_SECRET !CKA_VALUE_LEN fail CKR_TEMPLATE_INCOMPLETE [tables]
# The halves of a pair may share an ID. AWS has called the error repaired in 2022, and demanded unique IDs since.
new duplicate-id fail CKR_ATTRIBUTE_VALUE_INVALID [ids, strict]

# Defaults. SoftHSM would permit the usages that a template omits.
new default CKA_PRIVATE=true [tables]
C_GenerateKey default CKA_SIGN=true CKA_VERIFY=true [tables]
new CKO_SECRET_KEY|CKO_PRIVATE_KEY default CKA_SENSITIVE=true CKA_EXTRACTABLE=true CKA_DECRYPT=false CKA_SIGN=false CKA_UNWRAP=false [tables]
new CKO_SECRET_KEY|CKO_PUBLIC_KEY default CKA_ENCRYPT=false CKA_VERIFY=false CKA_WRAP=false [tables]
new CKO_PRIVATE_KEY default CKA_SIGN_RECOVER=false [tables]
new CKO_PUBLIC_KEY default CKA_VERIFY_RECOVER=false [tables]

# Attributes that cannot be read.
C_GetAttributeValue drop CKA_COPYABLE CKA_ALWAYS_AUTHENTICATE CKA_ALLOWED_MECHANISMS CKA_KEY_GEN_MECHANISM CKA_PUBLIC_KEY_INFO [tables]
C_GetAttributeValue CKK_EC|CKK_GENERIC_SECRET drop CKA_ENCRYPT CKA_DECRYPT CKA_WRAP CKA_UNWRAP CKA_SIGN_RECOVER CKA_VERIFY_RECOVER [tables]
