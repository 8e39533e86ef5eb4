//! The parts of `TaskDataset` that apply only to streamed data, which stays in remote storage and
//! is fetched in *blocks* of consecutive samples.
//!
//! With `data.lazy_index`, shards are only counted in advance. Labels are then *deferred*: each is
//! read together with its image. A test or validation *share* of the training data then consists of
//! whole shards.

use std::cell::OnceCell;
use std::io;
use std::sync::Arc;

use convoy_common::spec::{ImagesSpec, StreamSpec};
use convoy_common::units::size;

use super::TaskDataset;
use crate::dataset::Dataset;
use crate::images::error::{ImagesError, invalid, quote_truncated, unusable};
use crate::images::samples::cells::{Cell, strip_zero_fraction};
use crate::images::shard_samples::selects_samples;
use crate::images::shares::has_share;
use crate::stream::block::{Address, Block, Encoding, MAX_BLOCK_BYTES};
use crate::stream::blocks::{ClassOrder, SampleRun};
use crate::stream::indexing::FooterOptions;
use crate::stream::{Blocks, INFO_FILE, Stream};

/// With fewer shards, a held-out split of whole shards can be far from the requested size.
const MIN_SHARDS_FOR_SHARES: usize = 100;

impl TaskDataset {
    /// Groups the samples into blocks, if they are streamed.
    pub(super) fn with_blocks(self, spec: Option<StreamSpec>) -> Result<Self, ImagesError> {
        let Some(spec) = spec.filter(|_| !self.task.without_image) else {
            return Ok(self);
        };
        // If only some shards were sampled, size the shuffle window for the whole split.
        let default_mb = self
            .sampled_bytes()
            .filter(|_| self.is_in_tar_shards())
            .map(|(total, _)| Blocks::default_shuffle_mb(total as u64));
        let shuffle_mb = spec.shuffle_mb.or(default_mb);
        let blocks = match &self.samples.by_shard {
            Some(samples) => {
                // The iterator can't return an error, so it stores it in `failure` and ends early.
                let failure = OnceCell::new();
                let blocks = self.group(samples.runs(&failure), shuffle_mb)?;
                failure.into_inner().map_or(Ok(blocks), Err)?
            }
            None => {
                let images = (0..self.len()).map_while(|index| self.address(index).ok()?);
                self.group(images.map(SampleRun::from), shuffle_mb)?
            }
        };
        // The blocks end at the first image that has no address in the stream.
        let located = blocks
            .count()
            .checked_sub(1)
            .map_or(0, |last| blocks.samples(last).end as usize);
        if located < self.len() {
            let reason = invalid("only files with an image extension can be streamed")
                .hint("rename the file, or set data.stream = false");
            return Err(unusable(&self.file(located), reason));
        }
        let limit = spec.cache_bytes().min(MAX_BLOCK_BYTES);
        if let Some((bytes, sample)) = blocks.largest().filter(|(bytes, _)| *bytes > limit) {
            let [bytes, limit, max] = [bytes, limit, MAX_BLOCK_BYTES].map(size);
            let reason = invalid(format!(
                "streaming this file requires reading a block of {bytes}, but the limit is \
                     {limit}"
            ))
            .hint(format!(
                "write smaller row groups or shards, or raise data.cache_mb. The limit can't \
                     be raised above {max}"
            ));
            return Err(unusable(&self.file(sample as usize), reason));
        }
        Ok(Self {
            coalesces_requests: self.is_in_tar_shards()
                && blocks.gain_from_coalescing(spec.cache_bytes()),
            blocks: Some(blocks.into()),
            ..self
        })
    }

    fn group<O: PartialEq>(
        &self,
        images: impl Iterator<Item = SampleRun<O>> + Clone,
        shuffle_mb: Option<u32>,
    ) -> Result<Blocks, ImagesError> {
        let blocks = Blocks::new(images.clone(), shuffle_mb);
        if self.has_shuffled_classes()? {
            return Ok(blocks.for_shuffled(images));
        }
        Ok(blocks)
    }

    /// Whether the classes are mixed in storage order, as opposed to sorted by class. False if the
    /// labels are not known yet.
    fn has_shuffled_classes(&self) -> Result<bool, ImagesError> {
        if self.has_deferred_labels() {
            return Ok(false);
        }
        let mut order = ClassOrder::default();
        let mut add = |row| {
            if let Some(class) = self.samples.class(row, &self.task) {
                order.add(class);
            }
        };
        match &self.samples.by_shard {
            Some(samples) => samples.for_each(|sample| add(sample.row))?,
            None => (0..self.len()).for_each(add),
        }
        Ok(order.is_shuffled())
    }

    /// Whether the workers of a job with `spec` must keep an entry for each sample in memory.
    #[must_use]
    pub fn needs_sample_list(&self, spec: &ImagesSpec) -> bool {
        selects_samples(spec) || !(self.is_in_tar_shards() || self.has_deferred_labels())
    }

    /// Whether `data.lazy_index` can be recommended for this training split.
    #[must_use]
    pub fn suits_lazy_index(&self, spec: &ImagesSpec) -> bool {
        if matches!(self.first_encoding(), Some(Encoding::Parquet(_))) {
            return self.samples.labels_are_classes && FooterOptions::from_spec(spec).is_some();
        }
        let shards = self.samples.images.archives().count();
        self.is_in_tar_shards()
            && (!has_share(spec) || shards >= MIN_SHARDS_FOR_SHARES)
            && self.can_hold_out_shards(spec).unwrap_or(false)
    }

    /// Fails if holding out whole shards for `data.lazy_index` may have removed entire classes from
    /// this training split.
    pub(super) fn check_held_out_shards(&self, spec: &ImagesSpec) -> Result<(), ImagesError> {
        let takes_shards =
            self.samples.images.holds_out_archives || (spec.lazy_index && self.is_in_tar_shards());
        if !takes_shards || self.can_hold_out_shards(spec)? {
            return Ok(());
        }
        let reason = invalid(
            "the shards seem to be sorted by class, so the whole shards that data.lazy_index \
             holds out for evaluation would not be representative",
        )
        .hint("give the test and validation splits their own shards, or remove data.lazy_index");
        Err(unusable(&spec.train, reason))
    }

    fn can_hold_out_shards(&self, spec: &ImagesSpec) -> Result<bool, ImagesError> {
        // If the spec holds out a share, shards are counted (and their labels deferred) only if
        // they were found to be shuffled.
        Ok(!has_share(spec) || self.has_deferred_labels() || self.has_shuffled_classes()?)
    }

    fn is_in_tar_shards(&self) -> bool {
        self.first_encoding()
            .is_some_and(|encoding| match encoding {
                Encoding::Plain | Encoding::Tar { .. } | Encoding::TarPart(_) => true,
                Encoding::Loose | Encoding::Parquet(_) | Encoding::RowGroup { .. } => false,
            })
    }

    fn first_encoding(&self) -> Option<Encoding> {
        if self.samples.len() == 0 {
            return None;
        }
        let image = self.address(0).ok().flatten()?;
        Some(image.block.encoding)
    }

    #[must_use]
    pub fn blocks(&self) -> Option<&Arc<Blocks>> {
        self.blocks.as_ref()
    }

    /// How many times larger the whole split is than the shards that a data check has scanned.
    #[must_use]
    pub fn sampling_factor(&self) -> f64 {
        self.sampled_bytes()
            .map_or(1.0, |(total, scanned)| total / scanned)
    }

    /// The size of all shards and of the scanned ones, if only some were scanned.
    fn sampled_bytes(&self) -> Option<(f64, f64)> {
        let stream = self.stream().filter(|_| self.source.is_sampled())?;
        let (total, scanned) = stream.scanned_bytes(self.samples.images.archives());
        (1.0..total).contains(&scanned).then_some((total, scanned))
    }

    /// Whether some labels are read only with their images, so that [`Dataset::label`] has none.
    #[must_use]
    pub fn has_deferred_labels(&self) -> bool {
        self.samples.images.deferred_classes.is_some()
    }

    pub(crate) fn stream(&self) -> Option<&Stream> {
        self.source.streamed.as_deref()
    }

    /// The blocks that hold a sample's image and masks. Errors are ignored here; they are reported
    /// when the sample is read.
    pub(crate) fn blocks_of(&self, index: usize) -> impl Iterator<Item = Block> {
        // Samples that are kept per shard have no masks.
        let cells = match self.samples.by_shard {
            Some(_) => &[],
            None => self.samples.cells(index),
        };
        let files = cells.iter().filter_map(|cell| {
            let Cell::File(name) = cell else { return None };
            self.stream()?.locate(&self.samples.folder.join(name))
        });
        let image = self.address(index).ok().flatten();
        image.into_iter().chain(files).map(|address| address.block)
    }

    /// Where the image of sample `index` is stored remotely. `None` unless it is streamed.
    pub(super) fn address(&self, index: usize) -> io::Result<Option<Address>> {
        let mut address = match (&self.samples.by_shard, self.stream()) {
            (Some(samples), _) => Some(samples.address(index)?),
            (None, Some(stream)) => self.samples.images.address(stream, index),
            (None, None) => None,
        };
        // Widen the address to the whole block that contains the sample.
        if let (Some(address), Some(blocks)) = (&mut address, &self.blocks) {
            address.block.bytes = blocks.range_with(index);
        }
        Ok(address)
    }

    /// Reads the class of a sample whose label is deferred. `None` for any other sample.
    pub(super) fn deferred_class(&self, index: usize) -> Result<Option<u32>, ImagesError> {
        let Some((classes, stream)) = self
            .samples
            .images
            .deferred_classes
            .as_ref()
            .zip(self.stream())
        else {
            return Ok(None);
        };
        let path = self.file(index);
        let image = self.address(index).map_err(ImagesError::io(&path))?;
        let label = image.map_or(Ok(None), |image| stream.read_label(&image));
        let class = |label: String| {
            let number: Option<usize> = strip_zero_fraction(&label).parse().ok();
            number.and_then(|number| classes.get(number).copied()).ok_or_else(|| {
                let (label, count) = (quote_truncated(&label), classes.len());
                let cure = if self.is_in_tar_shards() {
                    format!("correct classes.txt or model.classes, or delete {INFO_FILE}")
                } else {
                    "remove data.lazy_index".to_owned()
                };
                unusable(&path, format!(
                    "the sample's label {label} is not a class index below {count}; {cure} so \
                     that all labels are read first"
                ))
            })
        };
        label
            .map_err(ImagesError::io(&path))?
            .map(class)
            .transpose()
    }
}
