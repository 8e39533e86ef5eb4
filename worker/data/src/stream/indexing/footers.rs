//! With `data.lazy_index`, indexes streamed Parquet files from their footers alone, without reading
//! any labels before training starts. A split is indexed this way only if the footers of all its
//! files have enough information; otherwise its files are scanned.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use convoy_common::spec::ImagesSpec;
use convoy_inputs::{ContentId, parallel_map};
use convoy_stores::RemoteFile;

use super::scans::PARQUET_REQUEST_BYTES;
use super::{CONCURRENT_REQUESTS, Indexes, NumberedShard, is_parquet, store};
use crate::images::layouts::parquet::{FooterIndex, partitions};
use crate::images::lookup::{file_name, parent};
use crate::images::shares::has_share;
use crate::images::sheet::column_name;
use crate::images::{ImagesError, sources};
use crate::stream::range_reader::RangeReader;
use crate::stream::shard_index::ShardIndex;

#[derive(Clone)]
pub(crate) struct FooterOptions {
    /// From `data.labels.columns`.
    label_column: Option<String>,
    image_column: Option<String>,
    /// The paths of the splits below `data.root`. Without that key, each address is a split.
    splits: Option<Vec<PathBuf>>,
}

struct StoredFooter {
    content: ContentId,
    rows: u64,
    has_class_indexes: bool,
}

impl FooterOptions {
    /// Returns `None` if footers can't be enough, because the spec selects rows or needs several
    /// label columns.
    pub(crate) fn from_spec(images: &ImagesSpec) -> Option<Self> {
        let labels = &images.labels;
        let selectors = [
            &labels.split_column,
            &labels.presence_column,
            &labels.train_subset,
            &labels.test_subset,
            &labels.validation_subset,
        ];
        let selects_rows = has_share(images) || selectors.iter().any(|key| key.is_some());
        let mut columns = labels.columns.values().flatten();
        let label_column = columns.next().cloned();
        if selects_rows || columns.next().is_some() {
            return None;
        }
        let held_out = images.test.iter().chain(&images.validation);
        let paths = held_out.chain([&images.train]).cloned();
        Some(Self {
            label_column,
            image_column: labels.image_column.as_deref().map(column_name),
            splits: images.root.is_some().then(|| paths.collect()),
        })
    }

    fn group_by_split<'a>(&self, tables: Vec<NumberedShard<'a>>) -> Vec<Vec<NumberedShard<'a>>> {
        match &self.splits {
            Some(paths) => paths.iter().map(|path| tables_at(path, &tables)).collect(),
            None => vec![tables],
        }
    }
}

/// Returns the Parquet files among `tables` that `path` refers to. `path` is a folder, file,
/// pattern or range.
fn tables_at<'a>(path: &Path, tables: &[NumberedShard<'a>]) -> Vec<NumberedShard<'a>> {
    let path = path.strip_prefix(".").unwrap_or(path);
    let pattern = file_name(path);
    let in_range = BTreeSet::from_iter(sources::expand_range(&pattern).into_iter().flatten());
    let is_named = |(_, file): &NumberedShard<'_>| {
        let table = Path::new(&file.name);
        let name = file_name(table);
        let matches = in_range.contains(&*name) || sources::matches_pattern(&pattern, &name);
        table.parent() == Some(path) || (matches && parent(table) == parent(path))
    };
    tables.iter().copied().filter(is_named).collect()
}

impl Indexes<'_> {
    pub(super) fn add_footers(&mut self) -> Result<(), ImagesError> {
        let options = self.indexer.options;
        let footers = options.footers.as_ref();
        let Some(options) = footers.filter(|_| !options.needs_all_labels) else {
            return Ok(());
        };
        let mut tables = self.lacking();
        // Skip partitioned datasets: their folder names hold column values that are not in the
        // footers.
        tables.retain(|(_, file)| {
            is_parquet(file) && partitions::root(Path::new(&file.name)).is_none()
        });
        for split in &options.group_by_split(tables) {
            let Some(footers) = self.store_footers(split, options)? else {
                continue;
            };
            let rows = footers.iter().map(|footer| footer.rows).sum();
            self.leave_out(split, self.indexer.stride_for(rows))?;
            for ((number, file), footer) in split.iter().zip(footers) {
                // A file that a data check has just left out keeps its empty index.
                if self.contents[*number].is_none() {
                    self.report_indexed(file)?;
                    self.contents[*number] = Some(footer.content);
                }
            }
        }
        Ok(())
    }

    /// Reads and stores the footers of a split's files. Returns `None` if the split needs a full
    /// index instead.
    fn store_footers(
        &self,
        split: &[NumberedShard<'_>],
        options: &FooterOptions,
    ) -> Result<Option<Vec<StoredFooter>>, ImagesError> {
        // All files must have the same columns as the first one that is read.
        let common_columns = OnceLock::new();
        let is_suitable = |index: &FooterIndex| {
            let configured = options.image_column.as_ref();
            configured.is_none_or(|name| *name == index.columns.image)
                && *common_columns.get_or_init(|| index.columns.clone()) == index.columns
        };
        let has_unsuitable_file = AtomicBool::new(false);
        let footers = parallel_map(CONCURRENT_REQUESTS, split.len(), |position| {
            if has_unsuitable_file.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let (_, file) = split[position];
            let Some(index) = self.read_footer(file, options)?.filter(is_suitable) else {
                has_unsuitable_file.store(true, Ordering::Relaxed);
                return Ok(None);
            };
            Ok::<_, ImagesError>(Some(StoredFooter {
                rows: index.groups.rows() as u64,
                has_class_indexes: index.has_class_indexes(),
                content: store(self.writer, &ShardIndex::Footer(index).to_json())?,
            }))
        })?;
        // `None` if any file is unsuitable. In addition, at least one must have class indexes.
        let footers: Option<Vec<StoredFooter>> = footers.into_iter().collect();
        Ok(footers.filter(|footers| footers.iter().any(|footer| footer.has_class_indexes)))
    }

    fn read_footer(
        &self,
        file: &RemoteFile,
        options: &FooterOptions,
    ) -> Result<Option<FooterIndex>, ImagesError> {
        let disk = self.indexer.disk;
        let remote = &self.indexer.listing.remote;
        let reader = RangeReader::new(remote, file, PARQUET_REQUEST_BYTES, disk.progress());
        let path = self.indexer.name(file);
        FooterIndex::read(disk, reader, &path, options.label_column.as_deref())
    }
}
