//! Writes the index files of raw samples, for `convoy data index --raw`.

use std::os::unix::fs::FileExt;

use convoy_stores::RemoteFile;

use super::{Contents, ExistingIndexes, Folder, Outcome};
use crate::files::Files;
use crate::images::ImagesError;
use crate::raw::index::RawIndex;
use crate::stream::IndexKind;
use crate::stream::block::length;
use crate::stream::range_reader::RangeReader;
use crate::stream::shard_index::ShardIndex;

/// Enough for the headers of a sample.
const MIN_READ_BYTES: u64 = 8 << 10;

impl From<&RawIndex> for Contents {
    fn from(index: &RawIndex) -> Self {
        Self {
            images: index.samples() as usize,
            classes: None,
            warning: Some(index.warnings.join(". ")).filter(|text| !text.is_empty()),
        }
    }
}

impl Folder {
    pub(super) fn index_raw(
        &self,
        shard: &RemoteFile,
        policy: ExistingIndexes,
    ) -> Result<Outcome, ImagesError> {
        let name = IndexKind::Raw.file_name(&shard.name);
        let path = self.path(&shard.name);
        let existing = self.read(&name)?;
        if let Some(json) = &existing {
            if ShardIndex::parse(&path, json).is_err() {
                return Ok(Outcome::Foreign);
            }
            let current = RawIndex::from_file(json, shard.bytes.unwrap_or(0)).ok();
            if let Some(index) = current.filter(|_| policy == ExistingIndexes::Keep) {
                return Ok(Outcome::Unchanged((&index).into()));
            }
        }
        let file = self.open(shard)?;
        let bytes = file.metadata().map_err(ImagesError::io(&path))?.len();
        let reader = RangeReader::from_function(bytes, MIN_READ_BYTES, move |span| {
            let mut content = vec![0; length(&span) as usize];
            file.read_exact_at(&mut content, span.start)?;
            Ok(content)
        });
        let index = RawIndex::scan(&Files::default(), reader, &path)?;
        self.replace(&name, &index.to_json(), existing.is_some())?;
        Ok(Outcome::Written((&index).into()))
    }
}
