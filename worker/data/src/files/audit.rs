//! Readers report which files they use and what they skip, so that a command that checks a dataset
//! can print warnings. A training worker has no [`Auditor`], and the reports go nowhere.

use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::{DataLayout, PixelsSpec};

use super::Files;
use crate::images::ImagesError;
use crate::images::layouts::SplitRequest;
use crate::images::listing::Listing;
use crate::images::resolved::ResolvedSpec;
use crate::images::samples::SampleList;
use crate::images::tasks::masks::MaskHistogram;

/// Receives the reports described in [`Audit`], and runs the checks that only commands need.
pub trait Auditor: Debug + Send + Sync {
    /// Whether no job has started with this data yet.
    fn is_new_job(&self) -> bool;

    fn mark_used(&self, path: &Path);

    fn count(&self, noun: &str, reason: &str, example: &dyn Fn() -> String);

    fn warn(&self, message: String);

    /// Checks what a reader has just read from `files`. An error rejects the data.
    fn check(&self, files: &Files, subject: Subject<'_>) -> Result<(), ImagesError>;
}

/// What a reader submits to [`Auditor::check`].
pub enum Subject<'a> {
    /// A split's pattern, and the shards that match it.
    Shards(&'a Path, &'a [PathBuf]),
    /// The first Parquet file of a split.
    Parquet(&'a Path),
    /// A folder of YOLO label files, and the class names that they are read with.
    YoloLabels(&'a Path, &'a [String]),
    /// The samples of a split, and the layout that they were read in.
    Split(&'a SplitRequest<'a>, DataLayout, &'a SampleList),
    /// The training images, and how their values are converted.
    Pixels(&'a Listing, &'a PixelsSpec),
    /// Some training masks that are read with the default settings.
    Masks(&'a MaskHistogram),
    /// The dataset, after all its splits were read.
    Dataset(&'a ResolvedSpec),
}

/// Where readers report what they use, skip and would misread.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    auditor: Option<Arc<dyn Auditor>>,
    /// See [`Audit::reject_if_strict`].
    is_strict: bool,
}

impl Files {
    /// Sends the readers' reports to `auditor`.
    #[must_use]
    pub fn audited(&self, auditor: Arc<dyn Auditor>) -> Self {
        let mut files = self.clone();
        files.audit.auditor = Some(auditor);
        files
    }

    /// Reports nothing, for open datasets and for checks whose reads don't count as a use.
    #[must_use]
    pub fn unaudited(&self) -> Self {
        let mut files = self.clone();
        files.audit.auditor = None;
        files
    }

    /// Makes readers reject data that they would otherwise misread.
    #[must_use]
    pub fn strict(mut self, is_strict: bool) -> Self {
        self.audit.is_strict |= is_strict;
        self
    }

    /// Lets the auditor, if there is one, check `subject`.
    pub(crate) fn check(&self, subject: Subject<'_>) -> Result<(), ImagesError> {
        let auditor = self.audit.auditor.as_ref();
        auditor.map_or(Ok(()), |auditor| auditor.check(self, subject))
    }
}

impl Audit {
    pub(crate) fn is_active(&self) -> bool {
        self.auditor.is_some()
    }

    /// Notes that a split needs this file.
    pub fn mark_used(&self, path: &Path) {
        if let Some(auditor) = &self.auditor {
            auditor.mark_used(path);
        }
    }

    /// Counts a file, row or object toward the message "3 `noun`s `reason`: `example`, ...".
    /// `reason` must read correctly after both a singular and a plural noun.
    pub fn count(&self, noun: &str, reason: &str, example: impl Fn() -> String) {
        if let Some(auditor) = &self.auditor {
            auditor.count(noun, reason, &example);
        }
    }

    /// Adds a warning, unless it is a duplicate.
    pub fn warn(&self, message: String) {
        if let Some(auditor) = &self.auditor {
            auditor.warn(message);
        }
    }

    /// Rejects data that would be misread, or only warns if not in strict mode. Released builds
    /// accepted such data, so workers of a job without `data.layout` still do, and the job keeps
    /// its samples.
    pub(crate) fn reject_if_strict<E: Display>(&self, error: E) -> Result<(), E> {
        match self.is_strict {
            true => Err(error),
            false => {
                self.count("sign", "that the data are misread", || error.to_string());
                Ok(())
            }
        }
    }

    /// Like [`Self::reject_if_strict`], for data that released builds accepted even with
    /// `data.layout`. Fails only for a new job.
    pub fn reject_if_new_job<E: Display>(&self, error: E) -> Result<(), E> {
        if self
            .auditor
            .as_ref()
            .is_some_and(|auditor| auditor.is_new_job())
        {
            return Err(error);
        }
        self.warn(error.to_string());
        Ok(())
    }
}
