//! MAC and MACVerify.

use super::crypto_ops::{data, validity};
use crate::Tag;
use crate::failure::{Reason, Result};
use crate::mechanism::hash::Hash;
use crate::mechanism::{self, Mac};
use crate::object::Object;
use crate::operation::Call;
use crate::ttlv::{Item, secret};
use keyraft_core::domain::{AttributeType as A, UseKind};
use keyraft_policy::key_dates::Dates;
use subtle::ConstantTimeEq;

impl Call<'_> {
    pub async fn mac(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[]).await?;
        let data = data(self.payload)?;
        let method = mechanism::for_mac(&parameters, key.algorithm()?, key.algorithm_number())?;
        let mac = match method {
            Mac::InToken(mechanism) => {
                let (mac, _) =
                    self.objects.use_key(key.row.object, UseKind::Sign, mechanism, secret(data)).await?;
                mac.0.to_vec()
            }
            Mac::HmacWithAesKey(hash) => self.hmac_with_aes_key(&key, A::SIGN, hash, data).await?,
        };
        self.charge_usage(&key, data.len()).await?;
        Ok(vec![key.identifier(), Tag::MAC_DATA.bytes(&mac)])
    }

    pub async fn mac_verify(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[Tag::MAC_DATA]).await?;
        let (data, mac) = (data(self.payload)?, self.payload.require(Tag::MAC_DATA)?.bytes()?);
        let is_valid = match mechanism::for_mac(&parameters, key.algorithm()?, key.algorithm_number())? {
            Mac::InToken(mechanism) => self.is_valid(&key, mechanism, secret(data), mac).await?,
            Mac::HmacWithAesKey(hash) => {
                self.hmac_with_aes_key(&key, A::VERIFY, hash, data).await?.ct_eq(mac).into()
            }
        };
        Ok(validity(&key, is_valid))
    }

    /// KMIP allows this, and tokens do not. It is computed here if the client could do so itself after a Get, and the
    /// slot checks and records it as a Get.
    async fn hmac_with_aes_key(&self, key: &Object, usage: A, hash: &Hash, data: &[u8]) -> Result<Vec<u8>> {
        check_usable(key, usage, self.now)?;
        let key = Object::new(self.objects.fetch(key.row.object).await?);
        let value = key.row.bytes(A::VALUE).filter(|_| key.row.bytes(A::ALLOWED_MECHANISMS).is_none());
        value.map(|value| (hash.hmac)(value, data)).ok_or_else(|| {
            Reason::BadCryptographicParameters.because(format!(
                "AES key {} is sensitive or restricted, so it computes no HMAC: use CMAC, or an HMAC key",
                key.row.object
            ))
        })
    }
}

fn check_usable(key: &Object, usage: A, now: i64) -> Result<()> {
    let id = key.row.object;
    if !key.flag(usage) {
        let text = format!("the Cryptographic Usage Mask of key {id} does not permit this");
        return Err(Reason::IncompatibleCryptographicUsageMask.because(text));
    }
    Dates::of(key.stored_bytes())
        .check_use(key.state(now), usage, now)
        .map_err(|why| Reason::WrongKeyLifecycleState.because(why))
}
