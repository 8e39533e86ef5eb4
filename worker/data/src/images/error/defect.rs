//! Defects of single images and masks.

use std::error::Error;
use std::fmt;
use std::path::Path;
use std::sync::LazyLock;

use convoy_common::diagnostic::{Code, Diagnostic};

use super::ImagesError;

const REPLACE_HINT: &str =
    "replace or delete broken files, or skip them with data.on_broken = \"skip\"";

/// The source of a defect. It has no headline, because it adds only the code and the hint.
static BROKEN_FILE: LazyLock<Diagnostic> =
    LazyLock::new(|| Diagnostic::error(Code::DATA_QUALITY, "").hint(REPLACE_HINT));

/// What is wrong with the content of one file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defect {
    /// An image that can't be decoded.
    Image(String),
    /// A mask that can't be decoded into numbers.
    Mask(String),
    /// A mask or boxes that were made for an image of another size.
    Size(String),
    /// A readable mask with values or colours that are neither a class nor ignored.
    UnknownClass {
        /// The largest such value; 0 for colours.
        value: u16,
        reason: String,
        /// See [`Defect::hint`].
        hint: String,
    },
}

impl Defect {
    /// How the user can fix the defect.
    #[must_use]
    pub fn hint(&self) -> String {
        match self {
            Self::Image(_) | Self::Mask(_) | Self::Size(_) => REPLACE_HINT.to_owned(),
            Self::UnknownClass { hint, .. } => hint.clone(),
        }
    }

    pub fn into_error(self, path: &Path) -> ImagesError {
        let path = path.to_path_buf();
        ImagesError::Broken { path, defect: self }
    }
}

impl From<String> for Defect {
    fn from(reason: String) -> Self {
        Self::Image(reason)
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Image(reason)
        | Self::Mask(reason)
        | Self::Size(reason)
        | Self::UnknownClass { reason, .. }) = self;
        f.write_str(reason)
    }
}

impl Error for Defect {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Image(_) | Self::Mask(_) | Self::Size(_) => Some(&*BROKEN_FILE),
            Self::UnknownClass { .. } => None,
        }
    }
}
