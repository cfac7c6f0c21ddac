# Entrust nShield, a card or softcard slot in a Security World that is not at FIPS 140 Level 3.
#
# Settings: the member's user is in the group nfast [interfaces], and can write the key files in /opt/nfast/kmdata/local
#   [unverified]. /opt/nfast/cknfastrc, or the environment, which takes precedence [variables], has
#   CKNFAST_OVERRIDE_SECURITY_ASSURANCES=explicitness;tokenkeys;longterm;unwrap_mech;unwrap_kek;import
#   Only the effects of tokenkeys and explicitness have a source. Check the others in the vendor's guide.
# Not emulated, and [unverified]: unwrap_mech may let every unwrapping key decrypt, so that the PIN would reveal wrapped
#   keys. Without longterm, keys that the library considers insecure stop working after 48 hours. Newer releases may
#   need wrapping_crypt for keys that both wrap and encrypt.
#
# [mechanisms] nshielddocs.entrust.com/security-world-docs/v13.6.3/api-pkcs11/mechanisms.html
# [variables] the same site, v13.6.3/api-pkcs11/env-variables.html
# [attributes] the same site, v13.3/api-pkcs11/attributes.html
# [assurance] the same site, v13.3/api-pkcs11/developer-libraries.html
# [interfaces] the same site, v13.3/connect-ug-nix/application-interfaces.html
# [tokenkeys] OpenSC/OpenSC#1149, with the library's message
# [explicitness] dogtagpki/jss#833: an extractable temporary key needed it
# [tools] Mastercard/pkcs11-tools#77, with a trace of a device
# [notary] notaryproject/notary#1369, its page and tests for nShield
# [xipki] xipki/xipki, the files vendor-ncipher.json
# [standard] oasis-tcs/pkcs11, working/doc/spec/elliptic_curves.md: tokens must accept a raw point, and may accept DER

manufacturer nCipher Corp. Ltd [notary]
# The model is blank.
model [notary]
library nCipher PKCS#11 [unverified]
* delay 1 [assumed]
# One call with RSA-4096 took 20 ms.
C_UnwrapKey CKM_RSA_PKCS_OAEP delay 19 [tools]

mechanism 0x210A is CKM_AES_KEY_WRAP_PAD [mechanisms, tools]
mechanism 0x210B is CKM_AES_KEY_WRAP_PAD [mechanisms, tools]
C_InitToken fail CKR_FUNCTION_NOT_SUPPORTED [unverified, strict]
C_DeriveKey der-point fail CKR_MECHANISM_PARAM_INVALID [standard, strict]
# Only the name "edwards25519".
new CKK_EC_EDWARDS CKA_EC_PARAMS !CKA_EC_PARAMS=hex:130c656477617264733235353139 fail CKR_CURVE_NOT_SUPPORTED [xipki]

new CKO_PUBLIC_KEY CKA_PRIVATE=true fail CKR_TEMPLATE_INCONSISTENT [attributes]
new CKO_PUBLIC_KEY default CKA_PRIVATE=false [attributes]
new CKO_SECRET_KEY|CKO_PRIVATE_KEY !CKA_EXTRACTABLE=true CKA_PRIVATE=false fail CKR_TEMPLATE_INCONSISTENT [attributes]

# The security assurance mechanism. Set the variable to "none" for a library as it is installed.
setting CKNFAST_OVERRIDE_SECURITY_ASSURANCES explicitness;tokenkeys;longterm;unwrap_mech;unwrap_kek;import [assurance, variables]
new !$all|$tokenkeys CKO_SECRET_KEY|CKO_PRIVATE_KEY CKA_TOKEN=true !CKA_SENSITIVE=true fail CKR_TEMPLATE_INCONSISTENT [tokenkeys]
new !$all|$tokenkeys CKA_TOKEN=true CKA_EXTRACTABLE=true fail CKR_TEMPLATE_INCONSISTENT [tokenkeys, strict]
new !$all|$explicitness CKA_SENSITIVE=true CKA_EXTRACTABLE=true fail CKR_TEMPLATE_INCONSISTENT [explicitness, strict]
new !$all|$unwrap_mech CKA_UNWRAP=true CKA_DECRYPT=false fail CKR_TEMPLATE_INCONSISTENT [unverified, strict]
C_UnwrapKey !$all|$unwrap_kek CKA_SENSITIVE=true fail CKR_TEMPLATE_INCONSISTENT [unverified, strict]
C_CreateObject !$all|$import CKA_SENSITIVE=true fail CKR_TEMPLATE_INCONSISTENT [unverified, strict]
# The source only never reads it from this device. That is weak evidence, and all profiles take it for a refusal.
new CKA_UNWRAP_TEMPLATE fail CKR_ATTRIBUTE_TYPE_INVALID [xipki, strict]
C_GetAttributeValue drop CKA_UNWRAP_TEMPLATE [xipki, strict]
