//! The released form of a token's capabilities, in which some travel as invented mechanisms.

#[cfg(test)]
mod tests {
    use crate::codec::{decode, encode};
    use crate::domain::OaepFeature::{Label, OtherMgf, Sha256};
    use crate::domain::{FeatureLevel, KeyAlgorithm, TokenCapabilities};

    /// A token without key types, up to its list of mechanisms.
    const HEAD: [u8; 13] = [1, 0, 0, 0, 0, 1, 0, 0, 0, 1, 1, 0, 0];
    const REFUSES: [u8; 12] = [253, 255, 255, 255, 255, 255, 255, 255, 255, 0, 0, 0b110_0100];
    const KEY_TYPES: [u8; 12] = [253, 254, 255, 255, 255, 255, 255, 255, 255, 0b1000_0001, 0b10_0000, 0];

    fn read(bytes: &[u8]) -> TokenCapabilities {
        decode(bytes, bytes.len()).expect("decodes")
    }

    fn untested() -> TokenCapabilities {
        read(&[&HEAD[..], &[0]].concat())
    }

    fn assert_bytes(token: &TokenCapabilities, mechanisms: &[[u8; 12]]) {
        let bytes = [&HEAD[..], &[mechanisms.len() as u8], mechanisms.as_flattened()].concat();
        assert_eq!(encode(token).expect("encodes"), bytes);
        assert_eq!(read(&bytes), *token);
    }

    #[test]
    fn refused_oaep_parameters_are_the_flags_of_an_invented_mechanism() {
        let mut token = untested();
        assert!(!token.has_tested_parameters());
        token.record_parameters(&[Sha256, OtherMgf, Label], false);
        assert_bytes(&token, &[REFUSES]);
        token.record_parameters(&[], false);
        assert_bytes(&token, &[[253, 255, 255, 255, 255, 255, 255, 255, 255, 0, 0, 0]]);
    }

    #[test]
    fn key_types_of_level_5_are_the_key_sizes_of_an_invented_mechanism_below_it() {
        let mut token = untested();
        let unwrapped = ["ec:secp256k1", "rsa:8192"].map(|name| name.parse::<KeyAlgorithm>().expect(name));
        token.supported_key_types.extend(unwrapped);
        token.supported_in_memory.insert(KeyAlgorithm::X25519);
        assert_bytes(&token.at_level(FeatureLevel(4)), &[KEY_TYPES]);
        token.record_parameters(&[Sha256, OtherMgf, Label], false);
        let older = token.at_level(FeatureLevel(4));
        assert_bytes(&older, &[KEY_TYPES, REFUSES]);
        for key in KeyAlgorithm::supported().chain(unwrapped) {
            assert_eq!(older.supports(key, false), token.supports(key, false), "{key}");
        }
        assert_eq!(token.at_level(FeatureLevel(5)), token);
    }
}
