//! The folder of `convoy predict --draw` or `--masks`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

pub(super) struct Pictures {
    folder: PathBuf,
    /// Images of different folders may have one name.
    taken: BTreeSet<String>,
}

impl Pictures {
    pub(super) fn new(folder: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot make the folder {}", folder.display()))?;
        Ok(Self {
            folder: folder.to_path_buf(),
            taken: BTreeSet::new(),
        })
    }

    /// A new name on each call, as `street.mask.png` for the `mask` of `street.jpg`.
    pub(super) fn path(&mut self, image: &Path, what: &str) -> PathBuf {
        let (stem, what) = (
            image.file_stem().unwrap_or_default().display(),
            what.replace('/', "_"),
        );
        let (mut name, mut number) = (format!("{stem}.{what}.png"), 1);
        while !self.taken.insert(name.clone()) {
            number += 1;
            name = format!("{stem}-{number}.{what}.png");
        }
        self.folder.join(name)
    }
}
