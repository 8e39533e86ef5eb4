//! Supplies batches to a script whose spec has a `[data]` section. Convoy's own readers load them
//! in a background `Pipeline`, and Python copies their values into tensors.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytemuck::Pod;
use convoy_common::ids::{Position, ShardIndex, StepIndex};
use convoy_data::{BatchRequest, Pipeline, Split};
use convoy_engine::{EngineError, JobPlan, ProbesAhead, Readers};
use convoy_replay::inspection::{InspectedSample, SampleDescription};
use pyo3::prelude::*;

use crate::batches::{Batch, Batches, ended_early, is_next_ready, wait_for_batch};
use crate::interface::calls::{self, Runner};
use crate::tensor::TensorMemory;

pub(crate) struct ReaderBatches {
    runner: Arc<Runner>,
    readers: Readers,
    plan: JobPlan,
    pipeline: Option<Pipeline>,
    /// The next batches, already taken from the pipeline so that Python can read them ahead.
    ahead: VecDeque<Batch>,
    /// Batches whose buffers return to the pipeline once Python has dropped them.
    lent: Vec<Arc<convoy_data::Batch>>,
    probes: ProbesAhead<Pipeline>,
}

/// Lets any thread copy the values of a batch into tensors, without holding the GIL.
#[pyclass(frozen)]
pub(crate) struct ReaderBatch(Arc<convoy_data::Batch>);

impl ReaderBatches {
    pub(crate) fn new(
        runner: Arc<Runner>,
        readers: Readers,
        plan: JobPlan,
        probes: ProbesAhead<Pipeline>,
    ) -> Self {
        Self {
            runner,
            readers,
            plan,
            pipeline: None,
            ahead: VecDeque::new(),
            lent: Vec::new(),
            probes,
        }
    }

    /// Starts loading the batches of the probes (recomputed data shards, used as consistency
    /// checks) that are due within the prefetch window.
    fn start_probes(&mut self, step: StepIndex) -> Result<(), EngineError> {
        self.probes.drop_before(step);
        let load = |request| self.readers.start_one(&self.plan, request);
        let mut steps = step.0..=step.0 + self.readers.prefetch_steps();
        steps.try_for_each(|step| self.probes.start(StepIndex(step), load))
    }

    /// Recycles the buffers that Python has released, then waits for the next batch.
    fn take_next(&mut self) -> Result<Batch, EngineError> {
        let pipeline = self.pipeline.as_ref().ok_or_else(ended_early)?;
        for batch in std::mem::take(&mut self.lent) {
            match Arc::try_unwrap(batch) {
                Ok(unused) => pipeline.recycle(unused),
                Err(used) => self.lent.push(used),
            }
        }
        let batch = Arc::new(wait_for_batch(pipeline)?);
        self.lent.push(Arc::clone(&batch));
        self.wrap(batch)
    }

    /// Wraps a batch in a Python function that returns it as tensors.
    fn wrap(&self, batch: Arc<convoy_data::Batch>) -> Result<Batch, EngineError> {
        let image = self.readers.splits.train.shape();
        let image_shape = [image.channels, image.height, image.width];
        let mut fields = Vec::new();
        if let Some(task) = &self.readers.task {
            for field in task.fields().take(batch.fields.len()) {
                let shape = task.shape(&field.kind);
                fields.push((field.name.as_str(), shape, field.kind.is_integer()));
            }
        }
        let values = ReaderBatch(Arc::clone(&batch));
        Ok(Batch {
            request: batch.request.clone(),
            indexes: batch.samples.clone(),
            hash_sum: batch.sample_hash_sum,
            skipped: batch.skipped,
            dropped: 0,
            source: calls::reader_batch(values, batch.len(), image_shape, fields)?,
        })
    }
}

impl Batches for ReaderBatches {
    fn prefetch(&mut self, shards: &[ShardIndex], start: Position) -> Result<(), EngineError> {
        self.ahead.clear();
        self.pipeline = Some(self.readers.start(&self.plan, shards, start)?);
        Ok(())
    }

    fn next(&mut self) -> Result<Batch, EngineError> {
        let batch = match self.ahead.pop_front() {
            Some(batch) => batch,
            None => self.take_next()?,
        };
        if batch.request.split == Split::Train {
            self.start_probes(batch.request.step)?;
        }
        self.read_ahead(1)?;
        Ok(batch)
    }

    fn read_ahead(&mut self, count: usize) -> Result<(), EngineError> {
        while self.ahead.len() < count && self.pipeline.as_ref().is_some_and(is_next_ready) {
            let next = self.take_next()?;
            self.runner.start_reading(&next.source)?;
            self.ahead.push_back(next);
        }
        Ok(())
    }

    fn time_per_batch(&self) -> Duration {
        self.pipeline
            .as_ref()
            .map_or(Duration::ZERO, Pipeline::time_per_batch)
    }

    fn load(&self, request: BatchRequest) -> Result<Batch, EngineError> {
        let pipeline = match self.probes.take(&request) {
            Some(pipeline) => pipeline,
            None => self.readers.start_one(&self.plan, request)?,
        };
        self.wrap(Arc::new(wait_for_batch(&pipeline)?))
    }

    fn start_probe(&self, request: BatchRequest) -> Result<(), EngineError> {
        let load = |request| self.readers.start_one(&self.plan, request);
        self.probes.start_unscheduled(request, load)
    }

    fn drop_probes(&mut self) {
        self.probes.clear();
    }

    fn describe_sample(
        &self,
        index: u64,
        with_picture: bool,
    ) -> Result<SampleDescription, EngineError> {
        Ok(self.readers.describe_sample(index, with_picture))
    }

    /// Reads the batch again, since only Python has its values.
    fn annotate(&self, batch: &Batch, samples: &mut [InspectedSample]) -> Result<(), EngineError> {
        if self.readers.task.is_some() {
            let pipeline = self.readers.start_one(&self.plan, batch.request.clone())?;
            self.readers.annotate(&wait_for_batch(&pipeline)?, samples);
        }
        Ok(())
    }

    fn class_names(&self) -> Result<Vec<String>, EngineError> {
        Ok(self.readers.splits.train.class_names().to_vec())
    }
}

#[pymethods]
impl ReaderBatch {
    fn copy_images(&self, py: Python<'_>, tensor: TensorMemory) {
        copy::<f32>(py, &self.0.images, tensor);
    }

    fn copy_labels(&self, py: Python<'_>, tensor: TensorMemory) {
        copy(py, &self.0.labels, tensor);
    }

    fn copy_field(&self, py: Python<'_>, index: usize, tensor: TensorMemory) {
        copy(py, &self.0.fields[index], tensor);
    }
}

fn copy<T: Pod + Send + Sync>(py: Python<'_>, values: &[T], mut tensor: TensorMemory) {
    let destination = tensor.values_mut();
    py.detach(|| destination.copy_from_slice(values));
}
