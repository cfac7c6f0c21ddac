# Thales Luna 7, a partition with the default policies: it unwraps private keys, but never wraps them.
#
# Settings: as in luna7-export, but partition policy 0 (private key cloning) stays on, and 1 (private key wrapping) off.
# Limits: also those of luna7-export. Another member has to create RSA and EC keys.
#
# [policies] thalesdocs.com/gphsm/luna/7/docs/network/Content/admin_partition/policies/cloning_key_export.htm
# [samples] ThalesGroup/luna-samples (a834551), C_Samples/object_management and Node-PKCS11_Samples

include luna7-export [policies]
# The samples name the code.
C_WrapKey CKO_PRIVATE_KEY fail CKR_KEY_NOT_WRAPPABLE [policies, samples]
