//! The weights of members in service mode `distributed`.

use crate::apply::{Applied, malformed};
use crate::{Access, Effects, Rejection, State};
use keyraft_core::domain::MemberId;
use keyraft_core::limits::{WEIGHT_DEFAULT, WEIGHT_MAX};

impl Access {
    /// A member's share of the new sources.
    pub fn weight(&self, member: MemberId) -> u32 {
        self.weights.get(&member).copied().unwrap_or(WEIGHT_DEFAULT)
    }
}

impl State {
    pub(crate) fn set_weight(&mut self, member: MemberId, weight: u32) -> Applied {
        self.member(member).ok_or(Rejection::NoSuchMember(member))?;
        if weight > WEIGHT_MAX {
            return Err(malformed(&format!("a weight is at most {WEIGHT_MAX}")));
        }
        self.access.weights.insert(member, weight);
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }
}
