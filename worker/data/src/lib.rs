//! Dataset readers, augmentation and batch prefetching. Does not depend on libtorch.
//!
//! [`open`] validates a spec's files and opens them as [`Splits`]. [`job_requests`] lists the
//! micro-batches that a worker computes, alternating between epochs and evaluations. A [`Pipeline`]
//! turns each [`BatchRequest`] into a [`Batch`] of normalised floats on background threads, for the
//! whole job.
//!
//! The public modules [`files`] and [`images`] are for `convoy-datasets`, which recognises, checks
//! and packs datasets for the command line.
//!
//! **Invariant:** a batch's content depends only on the job's seed, the request and the files,
//! never on the worker, the number of workers or threads, or the prefetch depth.
//!
//! **Boundary:** this crate writes only decompressed `.gz` files and unpacked Parquet images (next
//! to the original or in the input store), and downloads and cached blocks (in that store). Files
//! must keep their length while a job runs: truncating a mapped file kills the process with SIGBUS.

mod aligned;
mod augment;
mod balance;
mod batch;
mod cifar;
mod dataset;
mod error;
pub mod files;
mod idx;
pub mod images;
mod normalisation;
mod pinning;
mod pipeline;
mod problem;
pub mod raw;
mod requests;
mod sample_rng;
mod skipping;
mod splits;
mod storage;
mod stored;
pub mod stream;
mod summary;
pub mod synthetic;
mod transform;

pub use aligned::{ALIGNMENT_BYTES, AlignedFloats};
pub use balance::{BalancedEpochs, balanced_weights};
pub use batch::{
    Batch, BatchMaker, BatchRequest, NO_LABEL, PinBatch, PinnedCopy, SampleOrdering, Split,
};
pub use dataset::{Dataset, ImageShape, Pixels, Sample, SampleIssues};
pub use error::DataError;
pub use files::{Files, PathPolicy};
pub use idx::MAX_IMAGE_SIDE_PX;
pub use images::tasks::TaskDataset;
pub use images::{
    Defect, Drawing, ImageReader, ImagesError, InverseTransform, MEMORY_VARIABLE, SelectedSplit,
    decoding_digest, image_files, image_input, labelled_images, lower_pixel_limit, save_mask,
};
pub use normalisation::mean_and_std;
pub use pinning::{DataSource, Delivery, ListedData, path_identity};
pub use pipeline::Pipeline;
pub use problem::FileProblem;
pub use requests::{EvaluationSizes, evaluation_requests, job_requests, training_requests};
pub use sample_rng::SampleRng;
pub use splits::{Fingerprint, Splits, open, open_for};
pub use storage::{MAX_DECOMPRESSED_BYTES, MAX_IN_MEMORY_BYTES};
pub use stored::StoredImages;
pub use summary::SampleSummary;
pub use transform::{Layout, Transform};
