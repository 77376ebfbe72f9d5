//! The invitations that a gateway has issued, in `invitations.json`, and the ids that they give.

use super::token::Key;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;
use weir_rollout::file;

const FILE: &str = "invitations.json";
/// Old ones are kept, so that their tokens get the right error.
const INVITATIONS_MAX: usize = 32;

/// The JSON keys are a stored format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Invitation {
    pub key: Key,
    pub issued_ms: i64,
    pub valid_ms: i64,
    pub is_for_witness: bool,
    /// The id of a gateway that is replaced, or the one that was given to `used_by`.
    pub node: Option<i32>,
    /// The log of the gateway that has redeemed it.
    pub used_by: Option<String>,
}

/// The time by both clocks, since the wall clock may have gone back in a power cut.
#[derive(Clone, Copy)]
pub struct Now {
    pub wall_ms: i64,
    pub uptime: Duration,
}

/// The site as the inviter knows it.
pub struct Seats {
    pub voters: Vec<i32>,
    /// All gateways, including the inviter.
    pub members: Vec<i32>,
}

pub struct Invitations(Vec<Invitation>);

impl Invitation {
    fn has_expired(&self, now: Now) -> bool {
        let age_ms = match now.wall_ms - self.issued_ms {
            ..0 => now.uptime.as_millis() as i64,
            age_ms => age_ms,
        };
        age_ms > self.valid_ms
    }
}

impl Invitations {
    pub fn read(data: &Path) -> Invitations {
        Invitations(file::load(&data.join(FILE)))
    }

    pub fn write(&self, data: &Path) -> Result<(), String> {
        file::save_secret(&data.join(FILE), &self.0)
    }

    pub fn add(&mut self, invitation: Invitation) {
        self.0.push(invitation);
        self.0.drain(..self.0.len().saturating_sub(INVITATIONS_MAX));
    }

    pub fn keys(&self) -> impl Iterator<Item = Key> {
        self.0.iter().map(|it| it.key)
    }

    /// Marks an invitation as used by a log, and returns it with the new gateway's id.
    pub fn redeem(
        &mut self,
        (key, store): (&Key, &str),
        seats: &Seats,
        now: Now,
    ) -> Result<Invitation, String> {
        let is_pending = |it: &&Invitation| it.used_by.is_some() && !it.has_expired(now);
        let promised = self.0.iter().filter(is_pending);
        let (own, others): (Vec<_>, Vec<_>) =
            promised.partition(|it| it.used_by.as_deref() == Some(store));
        let taken = others.iter().filter_map(|it| it.node).chain(seats.members.iter().copied());
        let taken: Vec<i32> = taken.collect();
        // A gateway that tries again with a second token must not use up a second seat.
        let earlier = own.iter().find_map(|it| it.node.filter(|node| !taken.contains(node)));
        let invitation = self.0.iter_mut().find(|it| it.key == *key).ok_or("unknown token")?;
        if invitation.used_by.as_ref().is_some_and(|other| other != store) {
            return Err("the token has been used: run `weir cluster invite` for another".into());
        }
        if invitation.has_expired(now) {
            return Err("the token has expired: run `weir cluster invite` for another".into());
        }
        let seat = earlier.or(seats.voters.iter().copied().find(|it| !taken.contains(it)));
        invitation.node = match invitation.node.or(seat) {
            None if invitation.is_for_witness => return Err(NO_SEAT.into()),
            None => free_ids(&taken).next(),
            node => node,
        };
        invitation.used_by = Some(store.into());
        Ok(invitation.clone())
    }
}

pub const NO_SEAT: &str = "the site has all its voters, so it needs no witness. To replace a \
                           gateway, add --replace ID to the invitation";

/// New ids are higher, so that the site's work stays with the gateway that has the lowest.
pub fn free_ids(taken: &[i32]) -> impl Iterator<Item = i32> {
    let highest = taken.iter().copied().max().unwrap_or(0);
    (highest..=i32::MAX).chain(0..).filter(|id| !taken.contains(id))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn at(wall_ms: i64, uptime_ms: u64) -> Now {
        Now { wall_ms, uptime: Duration::from_millis(uptime_ms) }
    }

    fn three() -> Invitations {
        let invitation = |key| Invitation {
            key: [key; 16],
            issued_ms: 5_000,
            valid_ms: 1_000,
            ..Invitation::default()
        };
        Invitations(vec![invitation(1), invitation(2), invitation(3)])
    }

    fn redeem(all: &mut Invitations, key: u8, store: &str, now: Now) -> Result<i32, String> {
        let seats = Seats { voters: vec![7, 8, 9], members: vec![7] };
        all.redeem((&[key; 16], store), &seats, now).map(|it| it.node.unwrap())
    }

    #[test]
    fn a_token_serves_one_gateway_and_each_gateway_gets_one_id() {
        let (mut all, now) = (three(), at(5_500, 0));
        assert_eq!(redeem(&mut all, 1, "a", now), Ok(8));
        assert!(redeem(&mut all, 1, "b", now).unwrap_err().contains("has been used"));
        assert_eq!(redeem(&mut all, 2, "b", now), Ok(9));
        assert_eq!(redeem(&mut all, 1, "a", now), Ok(8));
        assert_eq!(redeem(&mut Invitations(all.0.clone()), 3, "a", now), Ok(8));
        assert_eq!(redeem(&mut all, 3, "c", now), Ok(10));
    }

    #[test]
    fn a_token_expires_even_if_the_clock_has_gone_back() {
        assert!(redeem(&mut three(), 1, "a", at(6_001, 0)).unwrap_err().contains("expired"));
        assert_eq!(redeem(&mut three(), 1, "a", at(0, 900)), Ok(8));
        assert!(redeem(&mut three(), 1, "a", at(0, 1_001)).unwrap_err().contains("expired"));
    }

    #[test]
    fn version_1_stays_readable() {
        let json = br#"{"version":1,"state":[{"key":[1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1],
            "issued_ms":5000,"valid_ms":1000,"is_for_witness":true,"node":4,"used_by":"a"}]}"#;
        let mut all = Invitations(file::decode(json).unwrap());
        assert!(all.0[0].is_for_witness && redeem(&mut all, 1, "b", at(5_001, 0)).is_err());
        assert_eq!(redeem(&mut all, 1, "a", at(5_001, 0)), Ok(4));
    }
}
