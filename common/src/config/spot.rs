//! The cloud providers whose spot termination notices Convoy can watch for.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cloud that a spot machine is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SpotCloud {
    /// Amazon EC2.
    Aws,
    /// Azure Virtual Machines.
    Azure,
    /// Google Compute Engine.
    Gcp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be aws, azure or gcp")]
pub struct UnknownCloud;

impl SpotCloud {
    pub const ALL: [Self; 3] = [Self::Aws, Self::Azure, Self::Gcp];

    /// The reason that a node reports when it leaves the cluster after a termination notice.
    pub const NOTICE: &str = "the cloud is about to reclaim this spot machine";

    /// The longest time between a notice and the reclaim on any cloud.
    pub const MAX_NOTICE: Duration = Self::Aws.notice_period();

    /// The time between a notice and the reclaim that the cloud promises.
    #[must_use]
    pub const fn notice_period(self) -> Duration {
        match self {
            Self::Aws => Duration::from_secs(120),
            Self::Azure | Self::Gcp => Duration::from_secs(30),
        }
    }
}

impl fmt::Display for SpotCloud {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Aws => "AWS",
            Self::Azure => "Azure",
            Self::Gcp => "GCP",
        })
    }
}

impl FromStr for SpotCloud {
    type Err = UnknownCloud;

    fn from_str(text: &str) -> Result<Self, UnknownCloud> {
        let has_name = |cloud: &Self| cloud.to_string().eq_ignore_ascii_case(text);
        Self::ALL.into_iter().find(has_name).ok_or(UnknownCloud)
    }
}
