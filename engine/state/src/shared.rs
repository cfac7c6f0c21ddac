//! Deserializes maps that share structure. imbl itself allocates memory for the
//! claimed number of entries. This allocates it as entries are read.

use imbl::OrdMap;
use serde::{Deserialize, Deserializer};

/// For `#[serde(deserialize_with)]` of a map.
pub(super) fn map<'de, K, V, D>(deserializer: D) -> Result<OrdMap<K, V>, D::Error>
where
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de> + Clone,
    D: Deserializer<'de>,
{
    keyraft_core::codec::collect_map::<K, V, _, D>(deserializer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::codec;

    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Shared(#[serde(deserialize_with = "map")] OrdMap<u8, u8>);

    #[test]
    fn map_round_trips_and_a_forged_length_is_refused() {
        let shared = Shared(OrdMap::unit(3, 4));
        assert_eq!(codec::encode(&shared), Ok(vec![1, 1, 3, 4]));
        assert_eq!(codec::decode(&[1, 1, 3, 4], 64), Ok(shared));
        assert!(codec::decode::<Shared>(&[1, 253, 0, 0, 0, 0, 0, 0, 0, 1, 3, 4], 64).is_err());
    }
}
