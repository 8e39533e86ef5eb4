//! The rules of a training step that hold whatever computes it: the counters and fixed-point scales
//! that members reduce, when a step is repeated or skipped, and the copy for a checkpoint.
//!
//! **Absent:** libtorch, Python and sockets.

pub mod activity;
pub mod buckets;
pub mod counts;
pub mod element_order;
pub mod logged_values;
pub mod loss_scale;
pub mod reduce;
pub mod report;
pub mod runs;
pub mod scales;
pub mod slice_copy;
pub mod state;
pub mod times;
