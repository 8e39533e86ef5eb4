//! Chooses unique file names in the output folder of `convoy predict --draw` or `--masks`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

pub(super) struct ImageDir {
    folder: PathBuf,
    /// The names handed out so far. Input images in different folders may have the same name.
    used_names: BTreeSet<String>,
}

impl ImageDir {
    pub(super) fn new(folder: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create the folder {}", folder.display()))?;
        Ok(Self {
            folder: folder.to_path_buf(),
            used_names: BTreeSet::new(),
        })
    }

    /// Returns an unused path, such as `street.mask.png` for `street.jpg` with the suffix `mask`.
    pub(super) fn unique_path(&mut self, image: &Path, suffix: &str) -> PathBuf {
        let (stem, suffix) = (
            image.file_stem().unwrap_or_default().display(),
            suffix.replace('/', "_"),
        );
        let (mut name, mut number) = (format!("{stem}.{suffix}.png"), 1);
        while !self.used_names.insert(name.clone()) {
            number += 1;
            name = format!("{stem}-{number}.{suffix}.png");
        }
        self.folder.join(name)
    }
}
