//! `convoy chaos`: disturbs a cluster while a job trains, and proves that nothing was lost.
//!
//! What happens when follows from the scenario and its seed alone ([`schedule`]), whom it hits from what is known of the cluster at
//! that moment ([`orders`]); [`conductor`] asks agents and coordinators for it and takes notes ([`record`]), which [`checks`],
//! [`report`] and [`picture`] read.
//!
//! **Invariant:** whoever disturbs also ends it: faults have an end from the beginning, and what was left is mended at the end and
//! at Ctrl-C.

mod answers;
mod arguments;
mod checks;
mod conductor;
mod course;
mod disk_replacement;
mod drains;
mod idle_jobs;
mod job;
mod network;
mod orders;
mod own_cluster;
mod picture;
mod record;
mod report;
mod schedule;
mod spans;
mod standstill;
mod step_times;
mod urgent;
mod watcher;

use std::env::current_dir;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use convoy_cli::audit::audit_job;
use convoy_cli::display::Screen;
use convoy_cli::failure::{self, EXIT_FAILURE};
use convoy_cli::result_file;
use convoy_cli::{Interrupt, Interrupts};
use convoy_common::ids::JobId;
use convoy_common::scenario::{Scenario, ScenarioChecks};
use convoy_common::scheduling::JobRequest;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;

pub use self::arguments::ChaosArguments;
use self::checks::{Check, Outcome, Reference, check};
use self::conductor::Conductor;
use self::course::Course;
use self::idle_jobs::IdleJobs;
use self::own_cluster::OwnCluster;
use self::record::Record;
use self::report::Report;
use crate::submission::Submission;

/// Runs a scenario; 0 only if all its checks hold.
pub fn chaos(arguments: &ChaosArguments) -> anyhow::Result<ExitCode> {
    for (option, file) in [("--json", &arguments.json), ("--svg", &arguments.svg)] {
        if let Some(file) = file {
            result_file::check(option, file)?;
        }
    }
    let scenario = job::read_scenario(arguments)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(async {
        // First, so that Ctrl-C finds the orderly end from here on.
        let mut interrupts = Interrupts::listen()?;
        let mut stage = Stage::default();
        let interrupt = tokio::select! {
            played = stage.play(&scenario, arguments) => {
                return stage.close(played).await;
            }
            interrupt = interrupts.next() => interrupt,
        };
        eprint_line(format_args!(
            "{}: ending all faults; press Ctrl-C again to leave them to their own ends",
            interrupt.reason()
        ));
        tokio::select! {
            () = stage.clear(interrupt) => {}
            _ = interrupts.next() => {}
        }
        Ok(ExitCode::from(interrupt.exit_code()))
    })
}

/// Starts the scenario's own cluster, or takes the one that the command line names.
async fn connect(scenario: &Scenario, arguments: &ChaosArguments) -> anyhow::Result<Conductor> {
    let is_own = job::starts_cluster(scenario, arguments);
    let Some(size) = scenario.cluster.filter(|_| is_own) else {
        return Ok(Conductor::new(arguments.coordinators.caller()?, None));
    };
    let own = OwnCluster::start(arguments, scenario, size).await?;
    Ok(Conductor::new(own.coordinators.caller(), Some(own)))
}

/// What there is to clear away.
#[derive(Default)]
struct Stage {
    conductor: Option<Conductor>,
    submission: Submission,
    idle_jobs: Option<IdleJobs>,
}

impl Stage {
    /// Everything from the first process to the last check, and whether all of them hold.
    async fn play(
        &mut self,
        scenario: &Scenario,
        arguments: &ChaosArguments,
    ) -> anyhow::Result<bool> {
        let started = Instant::now();
        let conductor = self.conductor.insert(connect(scenario, arguments).await?);
        conductor.wait_for_nodes(scenario).await?;
        conductor.mend().await?;
        let folder = current_dir().context("the working directory is gone")?;
        let mut screen = Screen::new(arguments.plain, folder, started);
        let is_short = arguments.short && scenario.short.is_some();
        let mut course = Course::new(schedule::schedule(scenario), is_short);
        let job = match &arguments.job {
            Some(job) => job.clone(),
            None => {
                let spec = job::ship(scenario, conductor, arguments.plain, &screen).await?;
                let workers = scenario.job.workers;
                if scenario.replaces_disks() {
                    screen.print_line(
                        "before the faults, one job trains to its end and one is paused",
                    );
                    self.idle_jobs = Some(IdleJobs::prepare(conductor, &spec, workers).await?);
                }
                conductor.before_job(&mut course, &screen).await?;
                let jobs = &conductor.jobs;
                let request = JobRequest {
                    min_workers: scenario.job.min_workers,
                    ..JobRequest::default()
                };
                self.submission.submit(jobs, spec, workers, request).await?
            }
        };
        let (view, mut record) = conductor.follow(&job, course, &mut screen).await?;
        self.submission.forget();
        if let Some(progress) = view.progress.as_ref().filter(|_| is_short) {
            // Until it trained nobody knew how many steps its epochs have.
            record.end_at(progress.steps);
        }
        conductor.calm().await;
        let idle_checks = match &self.idle_jobs {
            Some(idle_jobs) => {
                screen.print_line("the finished job is fetched, and the paused one resumed");
                idle_jobs.check(conductor).await
            }
            None => Vec::new(),
        };
        let reference = self
            .reference(&job, &view, &scenario.checks, &mut screen)
            .await?;
        screen.close();
        self.judge(
            (scenario, arguments),
            &job,
            &view,
            &record,
            reference,
            idle_checks,
        )
        .await
    }

    /// What the weights are to be compared with: those of another run of the same spec, to which nothing happens.
    async fn reference(
        &mut self,
        job: &JobId,
        view: &v1::JobView,
        wanted: &ScenarioChecks,
        screen: &mut Screen,
    ) -> anyhow::Result<Reference> {
        if let Some(weights) = &wanted.weights_sha256 {
            return Ok(Reference::Weights(weights.clone()));
        }
        if !wanted.reference {
            return Ok(Reference::LeftOut(
                "not compared, as checks.reference has it",
            ));
        }
        if view.state() != v1::JobState::Finished {
            return Ok(Reference::LeftOut(
                "not compared: the job has no final weights",
            ));
        }
        let conductor = self.conductor.as_mut().context("there is no cluster")?;
        let submitted = conductor.jobs.spec(job).await?;
        if !job::is_bitwise(&submitted.spec_json)? {
            return Ok(Reference::LeftOut(
                "not compared: training.reproducibility is \"fast\"",
            ));
        }
        if submitted.is_masked {
            return Ok(Reference::LeftOut(
                "not compared: only the job's owner and admins may see all of its spec",
            ));
        }
        if let Some(IdleJobs { finished, .. }) = &self.idle_jobs {
            return Ok(Reference::Weights(finished.weights_sha256.clone()));
        }
        screen.print_line("the same once more without faults, to compare the weights");
        let (jobs, spec) = (&conductor.jobs, submitted.spec_json);
        let request = convoy_client::parse_request(submitted.request)?;
        let again = self
            .submission
            .submit(jobs, spec, submitted.workers, request);
        let again = again.await?;
        let (view, _) = conductor
            .follow(&again, Course::new(Vec::new(), false), screen)
            .await?;
        self.submission.forget();
        Ok(match job::weights(&view) {
            Some(weights) if view.state() == v1::JobState::Finished => Reference::Weights(weights),
            Some(_) | None => Reference::Failed(view.reason),
        })
    }

    /// Checks, prints and writes what it came to.
    async fn judge(
        &self,
        (scenario, arguments): (&Scenario, &ChaosArguments),
        job: &JobId,
        view: &v1::JobView,
        record: &Record,
        reference: Reference,
        idle_checks: Vec<Check>,
    ) -> anyhow::Result<bool> {
        let conductor = self.conductor.as_ref().context("there is no cluster")?;
        let audit = audit_job(&conductor.jobs, job).await;
        let recoveries = record.recoveries();
        let weights = job::weights(view);
        let outcome = Outcome {
            view,
            record,
            recoveries: &recoveries,
            audit: audit.unwrap_or_else(|error| (false, failure::error_line(&error))),
            weights: weights.clone(),
            reference,
            crashes: conductor.own.as_ref().map(OwnCluster::crashes),
        };
        let checks = [check(&outcome, &scenario.checks), idle_checks].concat();
        let report = Report {
            scenario: &scenario.name,
            seed: scenario.seed,
            job,
            view,
            record,
            recoveries: &recoveries,
            weights: weights.as_deref(),
            checks: &checks,
        };
        print_line(report.faults_table());
        print_line(report.checks_table());
        if let Some(file) = &arguments.json {
            result_file::write(file, &report.json())?;
        }
        if let Some(file) = &arguments.svg {
            result_file::write_text(file, &picture::draw(&report))?;
        }
        Ok(report.is_passed())
    }

    /// The end of a scenario that was played, or could not be: with its files, where somebody will want to know why.
    async fn close(mut self, played: anyhow::Result<bool>) -> anyhow::Result<ExitCode> {
        if played.is_err() {
            self.cancel("its chaos scenario could not go on").await;
            self.mend().await;
        }
        let own = self
            .conductor
            .as_mut()
            .and_then(|conductor| conductor.own.as_mut());
        if let Some(own) = own
            && !matches!(played, Ok(true))
        {
            own.keep_files();
            eprint_line(format_args!(
                "the files of the cluster stay in {}",
                own.folder().display()
            ));
        }
        Ok(match played? {
            true => ExitCode::SUCCESS,
            false => ExitCode::from(EXIT_FAILURE),
        })
    }

    /// Somebody wants it to end: nothing that it did stays.
    async fn clear(&mut self, interrupt: Interrupt) {
        self.cancel(interrupt.reason()).await;
        self.mend().await;
    }

    /// Ends the job that was submitted here to a cluster that goes on without us.
    async fn cancel(&mut self, reason: &str) {
        let conductor = self.conductor.as_ref();
        let Some(conductor) = conductor.filter(|conductor| conductor.own.is_none()) else {
            return;
        };
        match self.submission.job().await {
            Ok(None) => {}
            Ok(Some(job)) => {
                if let Err(error) = conductor.jobs.cancel(&job, reason).await {
                    eprint_line(format_args!("job {job} goes on: {error}"));
                }
            }
            Err(error) => eprint_line(error),
        }
    }

    /// Ends what lasts in a cluster that goes on without us; one of our own just ends.
    async fn mend(&mut self) {
        if let Some(conductor) = &mut self.conductor
            && conductor.own.is_none()
        {
            conductor.calm().await;
        }
    }
}
