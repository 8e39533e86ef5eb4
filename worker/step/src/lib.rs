//! The rules of a training step that the libtorch and Python engines share: the counters that
//! workers all-reduce, the scales for summing gradients in fixed point, when a step is repeated or
//! skipped, and how the state is copied for a checkpoint.
//!
//! **Absent:** libtorch, Python and sockets.

pub mod activity;
pub mod buckets;
pub mod counts;
pub mod element_order;
pub mod logged_values;
pub mod loss_scale;
pub mod pauses;
pub mod reduce;
pub mod report;
pub mod runs;
pub mod scales;
pub mod slice_copy;
pub mod state;
pub mod times;
