# Utimaco CryptoServer. No manual of the vendor was available, so this profile has the weakest sources.
#
# Settings: KeepAlive = true in cs_pkcs11_R3.cfg. Otherwise sessions expire after 15 idle minutes [config].
# Not emulated: that expiry, and the command timeout of 60 s [config].
#
# [config] the comments in the vendor's sample cs_pkcs11_R3.cfg
# [length] harrison314/BouncyHsm#102, about the vendor's simulator
# [listing] the output of "pkcs11-tool --list-slots", as quoted in a public setup guide
# [xipki] xipki/xipki, the files vendor-utimaco.json
# [standard] oasis-tcs/pkcs11, working/doc/spec/elliptic_curves.md: tokens must accept a raw point, and may accept DER

manufacturer Utimaco IS GmbH [listing]
model CryptoServer [listing]
library CryptoServer PKCS#11 [xipki]
* delay 1 [assumed]

hide CKM_AES_KEY_WRAP_KWP [assumed, strict]
# Without RFC 5649 under one of the two numbers, the device cannot be a member.
mechanism 0x210A is CKM_AES_KEY_WRAP_PAD [unverified]
C_DeriveKey der-point fail CKR_MECHANISM_PARAM_INVALID [standard, strict]
# The report is about ECB.
C_UnwrapKey CKA_VALUE_LEN fail CKR_TEMPLATE_INCONSISTENT [length, strict]
# The source only never reads these from this device. That is weak evidence, and all profiles take it for a refusal.
new CKA_UNWRAP_TEMPLATE|CKA_WRAP_TEMPLATE|CKA_ALLOWED_MECHANISMS fail CKR_ATTRIBUTE_TYPE_INVALID [xipki, strict]
C_GetAttributeValue drop CKA_UNWRAP_TEMPLATE CKA_WRAP_TEMPLATE CKA_ALLOWED_MECHANISMS [xipki, strict]
