# Thales Luna 7, a partition in key export mode, not in FIPS mode.
#
# Settings: firmware 7.1 or later. Partition policy 0 (private key cloning) off, and 1 (private key wrapping) on
#   [policies]. Turning it on erases the partition [unverified]. The PIN is the Crypto Officer's password, or the
#   challenge secret of an activated PED partition [roles].
# Limits: no readable keys, and no keys from C_CreateObject.
# Not emulated: ten wrong logins lock the Crypto Officer [roles]. The network timeout is 20 s, and session objects use
#   the partition's storage [unverified]. In FIPS mode the HSM generates GCM's IV (parallaxsecond/rust-cryptoki#247).
#
# [policies] thalesdocs.com/gphsm/luna/7/docs/network/Content/admin_partition/policies/cloning_key_export.htm
# [roles] the same site, admin_partition/partition_roles/activation.htm and partition_login.htm
# [kw] the same site, sdk/mechanisms/CKM_AES_KW.htm
# [samples] ThalesGroup/luna-samples (a834551), C_Samples/object_management and Node-PKCS11_Samples
# [tools] Mastercard/pkcs11-tools#77 and #90
# [length] opencryptoki/opencryptoki#897
# [create] ThalesGroup/pycryptoki#23
# [sensitive] PeculiarVentures/node-webcrypto-p11#63
# [edwards] openssl-projects/pkcs11-provider#745
# [lunacm] the slot list of the vendor's lunacm, as quoted in public setup guides
# [xipki] xipki/xipki, the files vendor-luna.json

manufacturer Safenet, Inc. [unverified]
model LunaSA 7.2.0 [lunacm]
library Chrystoki [xipki]
library-manufacturer SafeNet [xipki]
* delay 1 [assumed]

# Client 10.9 does not list the standard numbers. dogtagpki/jss#1081 says that 0x210B works nevertheless.
hide CKM_AES_KEY_WRAP CKM_AES_KEY_WRAP_PAD CKM_AES_KEY_WRAP_KWP [tools, strict]
mechanism 0x80000170 is CKM_AES_KEY_WRAP [samples]
mechanism 0x80000171 is CKM_AES_KEY_WRAP_PAD [samples, tools]
# The samples pass an IV. Without one the blobs are standard, and SoftHSM can emulate no other.
C_WrapKey|C_UnwrapKey mechanism=0x80000171 parameter=hex:a65959a6 drop parameter [samples, tools]

# The length is mandatory for RFC 3394, optional for OAEP, and unknown for RFC 5649. The report names the code.
C_UnwrapKey CKO_SECRET_KEY !CKM_RSA_PKCS_OAEP !CKA_VALUE_LEN fail CKR_ATTRIBUTE_TYPE_INVALID [kw, length, strict]
C_UnwrapKey CKO_SECRET_KEY drop CKA_VALUE_LEN [kw, samples]

# The reports name both codes. The second is only about generating AES keys.
C_CreateObject CKO_SECRET_KEY|CKO_PRIVATE_KEY fail CKR_TEMPLATE_INCONSISTENT [create]
new CKA_SENSITIVE=false fail CKR_ATTRIBUTE_VALUE_INVALID [sensitive, strict]
new CKO_SECRET_KEY|CKO_PRIVATE_KEY default CKA_SENSITIVE=true [assumed]

C_DeriveKey CKM_ECDH1_DERIVE !der-point fail CKR_MECHANISM_PARAM_INVALID [xipki]
# Ed25519 has the OID 1.3.6.1.4.1.11591.15.1. Whether the standard one is accepted is unknown.
new CKK_EC_EDWARDS CKA_EC_PARAMS !CKA_EC_PARAMS=hex:06092b06010401da470f01 fail CKR_CURVE_NOT_SUPPORTED [edwards, strict]
new CKK_EC_EDWARDS CKA_EC_PARAMS set CKA_EC_PARAMS=hex:06032b6570 [edwards]
# The source only never reads these from this device. That is weak evidence, and all profiles take it for a refusal.
new CKA_UNWRAP_TEMPLATE|CKA_ALLOWED_MECHANISMS fail CKR_ATTRIBUTE_TYPE_INVALID [xipki, strict]
C_GetAttributeValue drop CKA_UNWRAP_TEMPLATE CKA_ALLOWED_MECHANISMS [xipki, strict]
