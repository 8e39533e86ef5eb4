//! Adds the output files in a job's bucket to its listing, in place of the nodes that are gone.

use std::fs::File;
use std::io::Seek;
use std::sync::Arc;

use convoy_bucket::{CheckpointBucket, StoredFile};
use convoy_cli::failure::error_text;
use convoy_common::output_files::is_plain_path;
use convoy_inputs::Progress;

use super::{Listing, Source, path_of};
use crate::bucket_files::BucketFiles;
use crate::job_locator::LocatedJob;

pub(super) struct BucketCopy {
    bucket: Arc<CheckpointBucket>,
    file: StoredFile,
}

impl BucketCopy {
    pub(super) fn download(&self, spool: &mut File, progress: &Progress) -> anyhow::Result<()> {
        spool.set_len(0)?;
        spool.rewind()?;
        self.bucket.read_file(&self.file, spool)?;
        progress.advance(self.file.original.bytes)?;
        Ok(spool.rewind()?)
    }
}

impl Listing {
    /// Like [`Self::read`], but takes the files of offline nodes from the job's bucket. Such a node
    /// still counts as absent if it may have written files after its last upload.
    pub(crate) async fn read_with_bucket(job: &LocatedJob) -> anyhow::Result<Self> {
        if job.bucket_address.is_some() {
            return Self::read_bucket_alone(job);
        }
        let mut listing = Self::read(job, None).await?;
        if !listing.absent_nodes.is_empty() {
            match BucketFiles::list(job) {
                Ok(Some(stored)) => listing.replace_absent_nodes(&stored),
                Ok(None) => {}
                Err(error) => listing.errors.push(error_text(&error)),
            }
        }
        Ok(listing)
    }

    fn read_bucket_alone(job: &LocatedJob) -> anyhow::Result<Self> {
        let mut listing = Self::default();
        let stored = BucketFiles::list(job)?;
        let Some(stored) = stored.filter(|stored| !stored.nodes.is_empty()) else {
            let error = "no node of the job has uploaded its files to the bucket";
            listing.errors.push(error.to_owned());
            return Ok(listing);
        };
        listing.absent_nodes = stored.nodes.keys().map(ToString::to_string).collect();
        listing.replace_absent_nodes(&stored);
        let describe = |node| format!("node {node} may have written files that it did not upload");
        listing.errors = listing.absent_nodes.drain(..).map(describe).collect();
        Ok(listing)
    }

    fn replace_absent_nodes(&mut self, stored: &BucketFiles) {
        for (node, uploaded) in &stored.nodes {
            let node = node.to_string();
            if !self.absent_nodes.contains(&node) {
                continue;
            }
            for file in &uploaded.files {
                if file.loss_file_name().is_some() || !is_plain_path(path_of(&file.original)) {
                    continue;
                }
                let copy = BucketCopy {
                    bucket: Arc::clone(&stored.bucket),
                    file: file.clone(),
                };
                self.add_source(Source {
                    node: node.clone(),
                    file: file.original.clone(),
                    in_bucket: Some(copy),
                });
            }
            if stored.is_complete(uploaded) {
                self.absent_nodes.retain(|absent| *absent != node);
            }
        }
    }
}
