# Securosys Primus, with the partition policies that a member needs.
#
# Settings: session objects, key import and key export on; the vendor advises turning the last two off. Key
#   invalidation off, because deleted keys would keep their space and their IDs [settings].
# Limits: generated secrets have at least 16 bytes.
# Not emulated: other policies. The log then shows 0x8000005F (session objects) or 0x8000002A (import) [errors], but
#   the caller's return code is unknown.
#
# [specifications] securosys-com/dev-securosys-docs (6c00d80e), pkcs/Concepts/specifications.md
# [settings] the same repository, pkcs/Installation/primus_hsm_settings.md and cloudhsm/Tutorial/parameter_descriptions.md
# [errors] the same repository, pkcs/Tutorials/troubleshooting.md
# [listing] the output of "p11-kit list-modules" in the vendor's documentation
# [standard] oasis-tcs/pkcs11, working/doc/spec/elliptic_curves.md: tokens must accept a raw point, and may accept DER

manufacturer Securosys SA [listing]
model Primus HSM [listing]
library PKCS#11 Library [listing]
* delay 1 [assumed]

hide CKM_AES_KEY_WRAP_KWP [specifications]
# The vendor does not state the format. If it is not RFC 5649, the device cannot be a member.
mechanism 0x210A is CKM_AES_KEY_WRAP_PAD [specifications, assumed]
C_InitToken fail CKR_FUNCTION_NOT_SUPPORTED [assumed, strict]
C_DeriveKey der-point fail CKR_MECHANISM_PARAM_INVALID [standard, strict]

mechanism CKM_RSA_PKCS_KEY_PAIR_GEN sizes 1024 8192 [specifications]
mechanism CKM_GENERIC_SECRET_KEY_GEN sizes 16 8192 [specifications]
C_GenerateKeyPair CKA_MODULUS_BITS<1024|CKA_MODULUS_BITS>8192 fail CKR_KEY_SIZE_RANGE [specifications]
C_GenerateKey CKK_GENERIC_SECRET CKA_VALUE_LEN<16|CKA_VALUE_LEN>8192 fail CKR_KEY_SIZE_RANGE [specifications]
# Edwards curves are listed only by OID.
new CKA_EC_PARAMS=hex:130c656477617264733235353139 fail CKR_CURVE_NOT_SUPPORTED [specifications, strict]
