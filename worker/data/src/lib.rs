//! Dataset readers, augmentation and the pipeline that prepares batches ahead of the step; no libtorch.
//!
//! From the file to the step: [`open`] checks and maps the files of a spec into [`Splits`]; [`job_requests`] says which
//! positions a worker computes, epochs and evaluations in turn; a [`Pipeline`] turns each [`BatchRequest`] into a [`Batch`]
//! of normalised floats on threads of its own, from the job's first step to its last evaluation.
//!
//! **Invariant:** what a batch holds is a function of the job's seed, the request and the files. Neither the worker, nor the
//! number of workers, threads or batches ahead appears in it.
//!
//! **Boundary:** files are read. What is written are a decompressed `.gz` and the unpacked images of a Parquet file, each beside itself or in the
//! input store, downloads in that store, and what [`pack`] is asked for. A file must keep its
//! length while a job runs: a mapped file that is cut short ends the process with SIGBUS.

mod aligned;
mod augment;
mod balance;
mod batch;
mod cifar;
mod content;
mod dataset;
mod draws;
mod error;
mod files;
mod idx;
mod images;
mod normalisation;
mod pinning;
mod pipeline;
mod problem;
mod requests;
mod skipping;
mod splits;
mod storage;
mod stored;
pub mod synthetic;
mod transform;

pub use aligned::{ALIGNMENT_BYTES, AlignedFloats};
pub use balance::{BalancedEpochs, balanced_weights};
pub use batch::{
    Batch, BatchMaker, BatchRequest, NO_LABEL, PinBatch, PinnedCopy, SampleOrdering, Split,
};
pub use content::{ContentCheck, ContentFindings, Occurrences, SampleId, similar_classes};
pub use dataset::{Dataset, Flaws, ImageShape, Pixels, Sample};
pub use draws::Draws;
pub use error::DataError;
pub use files::{Files, PathPolicy};
pub use idx::MAX_IMAGE_SIDE_PX;
pub use images::tasks::TaskDataset;
pub use images::{
    Choices, Defect, Drawing, Frame, ImageReader, ImagesError, LabelKind, MEMORY_VARIABLE,
    PackedSplit, Packing, Recognised, RemoteFiles, TaskData, decoding_digest, image_files,
    image_input, labelled_images, lower_pixel_limit, pack, remote_files, remote_files_with,
    save_mask, spec_lines,
};
pub use normalisation::mean_and_std;
pub use pinning::{DataSource, Delivery, ListedData, identity_of};
pub use pipeline::Pipeline;
pub use problem::FileProblem;
pub use requests::{Evaluation, evaluation_requests, job_requests, training_requests};
pub use splits::{Fingerprint, Splits, open, open_for};
pub use storage::{MAX_DECOMPRESSED_BYTES, MAX_IN_MEMORY_BYTES};
pub use stored::StoredImages;
pub use transform::{Layout, Transform};
