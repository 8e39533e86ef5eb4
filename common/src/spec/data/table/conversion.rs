//! Converts between the flat form of the job spec's `[data]` and [`DataSpec`].

use super::DataTable;
use crate::spec::raw::{join_paths, split_paths};
use crate::spec::{
    DataFiles, DataFormat, DataSpec, IdxPaths, ImagesSpec, RawSpec, SplitFolders, StreamSpec,
    is_default,
};

/// The keys don't match the format. Users see this only for JSON; for TOML, the shape check reports
/// it with a source location.
#[derive(Debug, thiserror::Error)]
pub(in crate::spec) enum DataKeyError {
    #[error("data.{key} is missing; format {:?} requires it", format.name())]
    Missing {
        key: &'static str,
        format: DataFormat,
    },
    #[error("data.{key} can't be used with format {:?}", format.name())]
    Misplaced {
        key: &'static str,
        format: DataFormat,
    },
}

impl DataTable {
    /// Each format-specific key, and whether it is set.
    fn specific_keys(&self) -> [(&'static str, bool); 27] {
        [
            ("root", self.root.is_some()),
            ("layout", self.layout.is_some()),
            ("validation_images", self.validation_images.is_some()),
            ("validation_labels", self.validation_labels.is_some()),
            ("labels", !is_default(&self.labels)),
            ("pixels", !is_default(&self.pixels)),
            ("masks", !is_default(&self.masks)),
            ("folder", self.folder.is_some()),
            ("train_images", self.train_images.is_some()),
            ("train_labels", self.train_labels.is_some()),
            ("test_images", self.test_images.is_some()),
            ("test_labels", self.test_labels.is_some()),
            ("train", self.train.is_some()),
            ("sources", !self.sources.is_empty()),
            ("test", self.test.is_some()),
            ("test_share", self.test_share.is_some()),
            ("validation", self.validation.is_some()),
            ("validation_share", self.validation_share.is_some()),
            ("image_size", self.image_size.is_some()),
            ("resize", self.resize.is_some()),
            ("letterbox", self.letterbox),
            ("interpolation", !is_default(&self.interpolation)),
            ("on_broken", !is_default(&self.on_broken)),
            ("stream", self.stream),
            ("cache_mb", self.cache_mb.is_some()),
            ("shuffle_mb", self.shuffle_mb.is_some()),
            ("lazy_index", self.lazy_index),
        ]
    }

    fn check_keys(&self) -> Result<(), DataKeyError> {
        let format = self.format;
        for (key, is_set) in self.specific_keys() {
            if is_set && !format.specific_keys().any(|allowed| allowed == key) {
                return Err(DataKeyError::Misplaced { key, format });
            }
            if !is_set && format.required_keys().contains(&key) {
                return Err(DataKeyError::Missing { key, format });
            }
        }
        Ok(())
    }
}

impl TryFrom<DataTable> for DataSpec {
    type Error = DataKeyError;

    fn try_from(table: DataTable) -> Result<Self, DataKeyError> {
        table.check_keys()?;
        // `check_keys` has ensured that the required keys are set, so the default is never used.
        let required = Option::unwrap_or_default;
        let folders = |images, labels| SplitFolders { images, labels };
        let stream_sizes = table.stream_sizes();
        let files = match table.format {
            DataFormat::Idx => DataFiles::Idx(IdxPaths {
                train_images: required(table.train_images),
                train_labels: required(table.train_labels),
                test_images: required(table.test_images),
                test_labels: required(table.test_labels),
            }),
            DataFormat::Cifar10 => DataFiles::Cifar10 {
                folder: required(table.folder),
            },
            DataFormat::Cifar100 => DataFiles::Cifar100 {
                folder: required(table.folder),
            },
            DataFormat::Images => DataFiles::Images(ImagesSpec {
                train: required(table.train),
                test: table.test,
                test_share: table.test_share,
                validation: table.validation,
                validation_share: table.validation_share,
                image_size: table.image_size,
                resize: table.resize,
                letterbox: table.letterbox,
                interpolation: table.interpolation,
                on_broken: table.on_broken,
                stream: table.stream,
                lazy_index: table.lazy_index,
                stream_sizes,
                root: table.root,
                layout: table.layout,
                folders: Box::new([
                    folders(table.train_images, table.train_labels),
                    folders(table.test_images, table.test_labels),
                    folders(table.validation_images, table.validation_labels),
                ]),
                labels: table.labels.into(),
                pixels: table.pixels.into(),
                masks: table.masks.into(),
            }),
            DataFormat::Raw => DataFiles::Raw(table.raw_spec()),
        };
        Ok(Self {
            files,
            mean: table.mean.unwrap_or_default(),
            std: table.std.unwrap_or_default(),
            augment: table.augment,
        })
    }
}

impl From<DataSpec> for DataTable {
    fn from(spec: DataSpec) -> Self {
        let non_empty = |values: Vec<f32>| Some(values).filter(|values| !values.is_empty());
        // `common` has the default format, `Idx`, which the other arms override.
        let common = Self {
            mean: non_empty(spec.mean),
            std: non_empty(spec.std),
            augment: spec.augment,
            ..Self::default()
        };
        match spec.files {
            DataFiles::Idx(paths) => Self {
                train_images: Some(paths.train_images),
                train_labels: Some(paths.train_labels),
                test_images: Some(paths.test_images),
                test_labels: Some(paths.test_labels),
                ..common
            },
            DataFiles::Cifar10 { folder } => Self {
                format: DataFormat::Cifar10,
                folder: Some(folder),
                ..common
            },
            DataFiles::Cifar100 { folder } => Self {
                format: DataFormat::Cifar100,
                folder: Some(folder),
                ..common
            },
            DataFiles::Images(images) => common.with_images(images),
            DataFiles::Raw(raw) => Self {
                format: DataFormat::Raw,
                train: join_paths(&raw.train),
                sources: raw.sources.into_iter().map(Into::into).collect(),
                test: join_paths(&raw.test),
                validation: join_paths(&raw.validation),
                on_broken: raw.on_broken,
                cache_mb: raw.stream_sizes.cache_mb,
                shuffle_mb: raw.stream_sizes.shuffle_mb,
                lazy_index: raw.lazy_index,
                ..common
            },
        }
    }
}

impl DataTable {
    fn stream_sizes(&self) -> StreamSpec {
        StreamSpec {
            cache_mb: self.cache_mb,
            shuffle_mb: self.shuffle_mb,
        }
    }

    fn raw_spec(&self) -> RawSpec {
        RawSpec {
            train: split_paths(self.train.clone()),
            sources: self.sources.iter().cloned().map(Into::into).collect(),
            test: split_paths(self.test.clone()),
            validation: split_paths(self.validation.clone()),
            on_broken: self.on_broken,
            stream_sizes: self.stream_sizes(),
            lazy_index: self.lazy_index,
        }
    }

    fn with_images(self, images: ImagesSpec) -> Self {
        let [train, test, validation] = *images.folders;
        Self {
            format: DataFormat::Images,
            root: images.root,
            layout: images.layout,
            train: Some(images.train),
            train_images: train.images,
            train_labels: train.labels,
            test: images.test,
            test_images: test.images,
            test_labels: test.labels,
            test_share: images.test_share,
            validation: images.validation,
            validation_images: validation.images,
            validation_labels: validation.labels,
            validation_share: images.validation_share,
            image_size: images.image_size,
            resize: images.resize,
            letterbox: images.letterbox,
            interpolation: images.interpolation,
            on_broken: images.on_broken,
            stream: images.stream,
            lazy_index: images.lazy_index,
            cache_mb: images.stream_sizes.cache_mb,
            shuffle_mb: images.stream_sizes.shuffle_mb,
            labels: *images.labels,
            pixels: *images.pixels,
            masks: *images.masks,
            ..self
        }
    }
}
