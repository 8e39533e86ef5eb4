//! The images that a job's script has reported.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The images of a job, as far as its nodes could be asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Images {
    /// Sorted by name.
    pub images: Vec<ImageSeries>,
    /// A sentence for each node whose images may be missing.
    pub warnings: Vec<String>,
}

/// The images of one name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageSeries {
    /// Any printable text, chosen by the script.
    pub name: String,
    /// The steps that have an image of this name, ascending.
    pub steps: Vec<u64>,
}
