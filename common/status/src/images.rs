//! Status API types for the images that a job's script has reported, such as sample predictions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The images of a job, from those of its nodes that could be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Images {
    /// Sorted by name.
    pub images: Vec<ImageSeries>,
    /// A sentence for each node whose images may be missing.
    pub warnings: Vec<String>,
}

/// The images that share one name, over the steps of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageSeries {
    /// Any printable text, chosen by the script.
    pub name: String,
    /// The steps that have an image of this name, ascending.
    pub steps: Vec<u64>,
}
