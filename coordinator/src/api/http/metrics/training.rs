//! The Prometheus metrics of training jobs: progress, workers, speed and goodput (the share of wall
//! time spent on useful training steps).

use convoy_status::Job;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};

use super::{FloatGauge, IntGauge, Labels};

/// The metrics of each training job.
#[derive(Default)]
pub(super) struct TrainingMetrics {
    step: Family<Labels, IntGauge>,
    steps: Family<Labels, IntGauge>,
    generation: Family<Labels, IntGauge>,
    workers: Family<Labels, IntGauge>,
    spares_wanted: Family<Labels, IntGauge>,
    spares_ready: Family<Labels, IntGauge>,
    speed: Family<Labels, FloatGauge>,
    speed_after_loss: Family<Labels, FloatGauge>,
    loss: Family<Labels, FloatGauge>,
    images_per_second: Family<Labels, FloatGauge>,
    goodput: Family<Labels, FloatGauge>,
    time: Family<Labels, FloatGauge>,
    shard_time: Family<Labels, FloatGauge>,
    warnings: Family<Labels, IntGauge>,
    cannot_save: Family<Labels, IntGauge>,
    unsaved_steps: Family<Labels, IntGauge>,
    unsaved_seconds: Family<Labels, FloatGauge>,
}

impl TrainingMetrics {
    pub(super) fn add(&self, job: &Job) {
        let labels = vec![("job", job.job.clone())];
        let set_gauge = |family: &Family<Labels, IntGauge>, value: u64| {
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            family.get_or_create(&labels).set(value);
        };
        let members = job.workers.iter().filter(|worker| worker.is_training());
        set_gauge(&self.generation, job.generation);
        set_gauge(&self.workers, members.clone().count() as u64);
        set_gauge(&self.cannot_save, job.cannot_save.into());
        set_gauge(&self.warnings, job.warnings.len() as u64);
        if let Some(unsaved) = job.unsaved {
            set_gauge(&self.unsaved_steps, unsaved.steps);
            if let Some(seconds) = unsaved.seconds {
                self.unsaved_seconds.get_or_create(&labels).set(seconds);
            }
        }
        if let Some(capacity) = &job.capacity {
            set_gauge(&self.spares_wanted, capacity.spares_wanted.into());
            set_gauge(&self.spares_ready, capacity.spares_ready.into());
            self.speed.get_or_create(&labels).set(capacity.speed);
            let after_loss = self.speed_after_loss.get_or_create(&labels);
            after_loss.set(capacity.speed_after_loss);
        }
        if let Some(progress) = &job.progress {
            set_gauge(&self.step, progress.step);
            set_gauge(&self.steps, progress.steps);
            // If steps have been measured but there is no loss, training has diverged, so export
            // NaN. Before the first measurement the loss is just unknown, so export nothing.
            let diverged = (progress.images_per_second > 0.0).then_some(f64::NAN);
            if let Some(loss) = progress.loss.or(diverged) {
                self.loss.get_or_create(&labels).set(loss);
            }
            if progress.images_per_second > 0.0 {
                self.images_per_second
                    .get_or_create(&labels)
                    .set(progress.images_per_second);
            }
        }
        for (worker, shard_ms) in
            members.filter_map(|member| Some((member.worker, member.shard_ms?)))
        {
            let labels = vec![("job", job.job.clone()), ("worker", worker.to_string())];
            self.shard_time.get_or_create(&labels).set(shard_ms / 1e3);
        }
        let Some(goodput) = &job.goodput else {
            return;
        };
        if let Some(share) = goodput.share {
            self.goodput.get_or_create(&labels).set(share);
        }
        for (part, seconds) in [
            ("steps", goodput.steps_seconds),
            ("evaluation", goodput.evaluation_seconds),
            ("checkpoints", goodput.checkpoints_seconds),
            ("recovery", goodput.recovery_seconds),
            ("waiting", goodput.waiting_seconds),
            ("rework", goodput.rework_seconds),
        ] {
            let labels = vec![("job", job.job.clone()), ("part", part.to_owned())];
            self.time.get_or_create(&labels).set(seconds);
        }
    }

    pub(super) fn register(self, registry: &mut Registry) {
        registry.register("job_step", "Completed steps", self.step);
        registry.register("job_steps", "Total steps in the job", self.steps);
        registry.register("job_generation", "The current generation", self.generation);
        registry.register(
            "job_workers",
            "Workers that are currently training, excluding spares",
            self.workers,
        );
        let help = "Steps lost if all workers failed now";
        registry.register("job_unsaved_steps", help, self.unsaved_steps);
        let help = "Training time lost if all workers failed now";
        registry.register_with_unit("job_unsaved", help, Unit::Seconds, self.unsaved_seconds);
        let help = "Spare workers that the job should have";
        registry.register("job_spares_wanted", help, self.spares_wanted);
        let help = "Spare workers that can take over at once";
        registry.register("job_spares_ready", help, self.spares_ready);
        let help = "Current speed as a fraction of the speed with all requested workers";
        registry.register("job_speed_ratio", help, self.speed);
        let help = "Fraction of full speed that would remain if one more worker were lost";
        registry.register("job_speed_after_loss_ratio", help, self.speed_after_loss);
        let help = "Warnings that need attention, such as checkpoints that can't be written";
        registry.register("job_warnings", help, self.warnings);
        let help = "1 while a worker can't write a checkpoint";
        registry.register("job_cannot_save", help, self.cannot_save);
        registry.register("job_loss", "Loss of the newest step", self.loss);
        registry.register(
            "job_images_per_second",
            "Total image throughput",
            self.images_per_second,
        );
        registry.register(
            "job_goodput_ratio",
            "Share of wall time spent in training steps at full speed",
            self.goodput,
        );
        let seconds = Unit::Seconds;
        let help = "The job's wall time, by activity";
        registry.register_with_unit("job_time", help, seconds, self.time);
        let help = "Time that a worker takes to compute one data shard";
        registry.register_with_unit("job_shard_time", help, Unit::Seconds, self.shard_time);
    }
}
