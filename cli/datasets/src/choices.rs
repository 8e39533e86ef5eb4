//! The command-line flags that guide the recognition of a dataset's *layout*: the way in which its
//! images and labels are arranged, such as class folders or COCO.

use std::path::PathBuf;

use convoy_common::spec::{BoxFormat, DataLayout};

/// The user's flags for choosing among several interpretations of a dataset.
#[derive(Clone, Debug, Default)]
pub struct LayoutChoices {
    pub layout: Option<DataLayout>,
    /// The file or folder with the training labels.
    pub labels: Option<PathBuf>,
    /// The columns of the main target.
    pub columns: Vec<String>,
    /// Replaces the guessed format of boxes.
    pub box_format: Option<BoxFormat>,
    /// Use only the split that the user named, even if it is the training split.
    pub is_exact: bool,
}
