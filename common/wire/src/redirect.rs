//! The gRPC status with which a follower coordinator redirects callers to the leader.

use convoy_common::address::CoordinatorAddress;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

/// Metadata key for the role of the coordinator that rejected the request.
pub const ROLE: &str = "convoy-role";

/// The value of [`ROLE`] for any coordinator but the leader.
pub const FOLLOWER: &str = "follower";

/// Metadata key for the leader's address. Absent during an election.
pub const LEADER: &str = "convoy-leader";

/// Metadata key set if leadership was lost during the request, which may still take effect.
pub const UNDECIDED: &str = "convoy-undecided";

/// A follower's response to a request that only the leader can serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// `None` if the follower knows no leader, or sent an address that can't be parsed.
    pub leader: Option<CoordinatorAddress>,
}

impl Redirect {
    /// Encodes the redirect as an `Unavailable` status.
    #[must_use]
    pub fn status(&self) -> Status {
        let mut metadata = MetadataMap::new();
        metadata.insert(ROLE, tonic::metadata::MetadataValue::from_static(FOLLOWER));
        let message = match &self.leader {
            Some(leader) => {
                // Always succeeds, because addresses are ASCII.
                if let Ok(value) = leader.to_string().parse() {
                    metadata.insert(LEADER, value);
                }
                format!("this coordinator is a follower; the leader is {leader}")
            }
            None => {
                "this coordinator is a follower with no known leader: an election is in progress"
                    .to_owned()
            }
        };
        Status::with_metadata(Code::Unavailable, message, metadata)
    }

    /// The status for a request during which leadership was lost. The next leader may still commit
    /// it.
    #[must_use]
    pub fn undecided_status(&self) -> Status {
        let mut status = self.status();
        let flag = tonic::metadata::MetadataValue::from_static("true");
        status.metadata_mut().insert(UNDECIDED, flag);
        status
    }

    /// Whether the request may take effect despite the error.
    #[must_use]
    pub fn is_undecided(status: &Status) -> bool {
        status.metadata().contains_key(UNDECIDED)
    }

    /// `None` if the status is not a follower's redirect.
    #[must_use]
    pub fn from_status(status: &Status) -> Option<Self> {
        let text = |name: &str| {
            let value = status.metadata().get(name)?;
            value.to_str().ok()
        };
        let is_follower = status.code() == Code::Unavailable && text(ROLE) == Some(FOLLOWER);
        is_follower.then(|| Self {
            leader: text(LEADER).and_then(|leader| leader.parse().ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_round_trip() {
        for leader in [
            None,
            Some("http://10.0.0.2:7700"),
            Some("http://[fd00::1]:1"),
        ] {
            let redirect = Redirect {
                leader: leader.map(|leader| leader.parse().unwrap()),
            };
            assert!(!Redirect::is_undecided(&redirect.status()));
            let undecided = redirect.undecided_status();
            assert!(Redirect::is_undecided(&undecided));
            for status in [undecided, redirect.status()] {
                assert_eq!(Redirect::from_status(&status).as_ref(), Some(&redirect));
            }
        }
    }

    #[test]
    fn other_errors_are_not_redirects() {
        assert_eq!(
            Redirect::from_status(&Status::unavailable("starting")),
            None
        );
        let mut status = Redirect { leader: None }.status();
        status = Status::with_metadata(Code::NotFound, "no", status.metadata().clone());
        assert_eq!(Redirect::from_status(&status), None);
    }

    #[test]
    fn unparsable_leader_address_is_ignored() {
        let mut status = Redirect { leader: None }.status();
        status
            .metadata_mut()
            .insert(LEADER, "nowhere".parse().unwrap());
        assert_eq!(
            Redirect::from_status(&status),
            Some(Redirect { leader: None })
        );
    }
}
