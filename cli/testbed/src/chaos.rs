//! `convoy chaos`: injects faults into a cluster while a job trains, and verifies that nothing was
//! lost.
//!
//! [`schedule`] derives the timing from the scenario and its seed alone, and [`targeting`] picks
//! targets from the cluster's current state. [`driver`] injects the faults and keeps a [`record`],
//! which [`checks`], [`report`] and [`plot`] read.
//!
//! **Invariant:** no fault is left behind: each has an expiry, and those still active are cleared
//! at the end and on Ctrl-C.

mod arguments;
mod bucket;
mod checks;
mod defences;
mod disk_replacement;
mod dispatch;
mod drains;
mod driver;
mod fault_queue;
mod idle_jobs;
mod job;
mod local_cluster;
mod network;
mod plot;
mod record;
mod report;
mod scenario;
mod schedule;
mod spans;
mod stall;
mod step_times;
mod targeting;
mod urgent;
mod watcher;

use std::env::current_dir;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use convoy_cli::audit::audit_job;
use convoy_cli::display::{OutputStyle, Screen};
use convoy_cli::failure::{self, EXIT_FAILURE};
use convoy_cli::{Interrupt, Interrupts, result_file};
use convoy_common::ids::JobId;
use convoy_common::scheduling::JobRequest;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;
use convoy_toml_files::scenario::{Scenario, ScenarioChecks};

use self::checks::{Check, ReferenceWeights, ScenarioOutcome, run_checks};
use self::driver::ChaosDriver;
use self::fault_queue::FaultQueue;
use self::idle_jobs::IdleJobs;
use self::local_cluster::LocalCluster;
use self::record::ChaosRecord;
use self::report::ChaosReport;
use crate::submission::Submission;

pub use self::arguments::ChaosArguments;

/// Runs a scenario. The exit code is 0 only if all its checks pass.
pub fn chaos(arguments: &ChaosArguments) -> anyhow::Result<ExitCode> {
    for (option, file) in [("--json", &arguments.json), ("--svg", &arguments.svg)] {
        if let Some(file) = file {
            result_file::check(option, file)?;
        }
    }
    let scenario = scenario::read_scenario(arguments)?;
    convoy_cli::block_on(async {
        // Install signal handlers first, so that Ctrl-C always triggers cleanup.
        let mut interrupts = Interrupts::listen()?;
        let mut run = ChaosRun::default();
        let interrupt = tokio::select! {
            result = run.execute(&scenario, arguments) => {
                return run.finish(result).await;
            }
            interrupt = interrupts.next() => interrupt,
        };
        eprint_line(format_args!(
            "{}: ending all faults; press Ctrl-C again to let them expire instead",
            interrupt.reason()
        ));
        tokio::select! {
            () = run.on_interrupt(interrupt) => {}
            _ = interrupts.next() => {}
        }
        Ok(ExitCode::from(interrupt.exit_code()))
    })
}

/// Starts a local cluster for the scenario, or connects to the one named on the command line.
async fn connect(scenario: &Scenario, arguments: &ChaosArguments) -> anyhow::Result<ChaosDriver> {
    if scenario::starts_cluster(scenario, arguments)
        && let Some(size) = scenario.cluster
    {
        let local = LocalCluster::start(arguments, scenario, size).await?;
        return Ok(ChaosDriver::new(local.coordinators.caller(), Some(local)));
    }
    Ok(ChaosDriver::new(arguments.coordinators.caller()?, None))
}

/// The state of a run that needs cleanup, even after an interrupt.
#[derive(Default)]
struct ChaosRun {
    driver: Option<ChaosDriver>,
    submission: Submission,
    idle_jobs: Option<IdleJobs>,
}

impl ChaosRun {
    /// Runs the whole scenario and returns whether all checks passed.
    async fn execute(
        &mut self,
        scenario: &Scenario,
        arguments: &ChaosArguments,
    ) -> anyhow::Result<bool> {
        let started = Instant::now();
        let driver = self.driver.insert(connect(scenario, arguments).await?);
        driver.wait_for_nodes(scenario).await?;
        driver.clear_faults().await?;
        let mut screen = verbose_screen(arguments.plain, started)?;
        let is_short = arguments.short && scenario.short.is_some();
        let mut fault_queue = FaultQueue::new(schedule::schedule(scenario), is_short);
        let job = match &arguments.job {
            Some(job) => job.clone(),
            None => {
                let (caller, local) = (&driver.caller, driver.local.as_ref());
                let spec =
                    job::upload_inputs(scenario, caller, local, arguments.plain, &screen).await?;
                let workers = scenario.job.workers;
                if scenario.replaces_disks() {
                    screen.print_line(
                        "preparing a finished job and a paused job before injecting faults",
                    );
                    self.idle_jobs = Some(IdleJobs::prepare(driver, &spec, workers).await?);
                }
                driver.inject_before_job(&mut fault_queue, &screen).await?;
                let jobs = &driver.jobs;
                let request = JobRequest {
                    min_workers: scenario.job.min_workers,
                    ..JobRequest::default()
                };
                self.submission.submit(jobs, spec, workers, request).await?
            }
        };
        let (view, mut record) = driver.follow(&job, fault_queue, &mut screen).await?;
        // The job has ended, so the cleanup no longer has to cancel it.
        self.submission.clear();
        if is_short && let Some(progress) = &view.progress {
            // The total number of steps is known only once the job has trained.
            record.drop_missed_from_step(progress.steps);
        }
        driver.clean_up().await;
        let mut further_checks = driver.check_defences(scenario, &job).await?;
        if let Some(idle_jobs) = &self.idle_jobs {
            screen.print_line("fetching the finished job's model and resuming the paused job");
            further_checks.extend(idle_jobs.check(driver).await);
        }
        let reference = self
            .reference_weights(&job, &view, &scenario.checks, &mut screen)
            .await?;
        screen.close();
        self.check_and_report(
            (scenario, arguments),
            &job,
            &view,
            &record,
            reference,
            further_checks,
        )
        .await
    }

    /// Finds the expected final weights, or the reason why they can't be compared. Prefers the
    /// digest in the scenario, then that of a job that finished before the faults, and otherwise
    /// reruns the spec without faults.
    async fn reference_weights(
        &mut self,
        job: &JobId,
        view: &v1::JobView,
        checks: &ScenarioChecks,
        screen: &mut Screen,
    ) -> anyhow::Result<ReferenceWeights> {
        if let Some(weights) = &checks.weights_sha256 {
            return Ok(ReferenceWeights::Weights(weights.clone()));
        }
        if !checks.reference {
            return Ok(ReferenceWeights::Skipped(
                "not compared: checks.reference is false",
            ));
        }
        if view.state() != v1::JobState::Finished {
            return Ok(ReferenceWeights::Skipped(
                "not compared: the job has no final weights",
            ));
        }
        let driver = self.driver.as_mut().context("there is no cluster")?;
        let submitted = driver.jobs.spec(job).await?;
        if !job::is_bitwise(&submitted.spec_json)? {
            return Ok(ReferenceWeights::Skipped(
                "not compared: training.reproducibility is \"fast\"",
            ));
        }
        if submitted.is_masked {
            return Ok(ReferenceWeights::Skipped(
                "not compared: only the job's owner and admins may see all of its spec",
            ));
        }
        if let Some(IdleJobs { finished, .. }) = &self.idle_jobs {
            return Ok(ReferenceWeights::Weights(finished.weights_sha256.clone()));
        }
        screen.print_line("running the job again without faults, to compare the weights");
        let (jobs, spec) = (&driver.jobs, submitted.spec_json);
        let request = convoy_client::parse_request(submitted.request)?;
        let rerun = self
            .submission
            .submit(jobs, spec, submitted.workers, request);
        let rerun = rerun.await?;
        let (view, _) = driver.follow(&rerun, FaultQueue::empty(), screen).await?;
        self.submission.clear();
        Ok(match job::weights_sha256(&view) {
            Some(weights) if view.state() == v1::JobState::Finished => {
                ReferenceWeights::Weights(weights)
            }
            Some(_) | None => ReferenceWeights::Failed(view.reason),
        })
    }

    /// Runs the checks, prints and writes the report, and returns whether all passed.
    async fn check_and_report(
        &self,
        (scenario, arguments): (&Scenario, &ChaosArguments),
        job: &JobId,
        view: &v1::JobView,
        record: &ChaosRecord,
        reference: ReferenceWeights,
        further_checks: Vec<Check>,
    ) -> anyhow::Result<bool> {
        let driver = self.driver.as_ref().context("there is no cluster")?;
        let audit = audit_job(&driver.jobs, job).await;
        let recoveries = record.recoveries();
        let weights = job::weights_sha256(view);
        let outcome = ScenarioOutcome {
            view,
            record,
            recoveries: &recoveries,
            audit: audit.unwrap_or_else(|error| (false, failure::error_line(&error))),
            weights: weights.clone(),
            reference,
            crashes: driver.local.as_ref().map(LocalCluster::crashes),
        };
        let checks = [run_checks(&outcome, &scenario.checks), further_checks].concat();
        let report = ChaosReport {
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
            result_file::write_text(file, &plot::draw(&report))?;
        }
        Ok(report.has_passed())
    }

    /// Cleans up and returns the exit code. After a failure, keeps a local cluster's files for
    /// debugging.
    async fn finish(mut self, result: anyhow::Result<bool>) -> anyhow::Result<ExitCode> {
        if result.is_err() {
            self.cancel_job("its chaos scenario failed").await;
            self.clear_faults().await;
        }
        let local = self
            .driver
            .as_mut()
            .and_then(|driver| driver.local.as_mut());
        if let Some(local) = local
            && !matches!(result, Ok(true))
        {
            local.keep_files();
            eprint_line(format_args!(
                "the test cluster's files were kept in {}",
                local.folder().display()
            ));
        }
        Ok(match result? {
            true => ExitCode::SUCCESS,
            false => ExitCode::from(EXIT_FAILURE),
        })
    }

    async fn on_interrupt(&mut self, interrupt: Interrupt) {
        self.cancel_job(interrupt.reason()).await;
        self.clear_faults().await;
    }

    /// Cancels the job that this run submitted to an external cluster.
    async fn cancel_job(&mut self, reason: &str) {
        let driver = self.driver.as_ref();
        let Some(driver) = driver.filter(|driver| driver.local.is_none()) else {
            return;
        };
        match self.submission.job().await {
            Ok(None) => {}
            Ok(Some(job)) => {
                if let Err(error) = driver.jobs.cancel_now(&job, reason).await {
                    eprint_line(format_args!("could not cancel job {job}: {error}"));
                }
            }
            Err(error) => eprint_line(error),
        }
    }

    /// Clears active faults in an external cluster; a local one simply shuts down.
    async fn clear_faults(&mut self) {
        if let Some(driver) = &mut self.driver
            && driver.local.is_none()
        {
            driver.clean_up().await;
        }
    }
}

fn verbose_screen(plain: bool, started: Instant) -> anyhow::Result<Screen> {
    let folder = current_dir().context("the current directory was deleted; cd elsewhere")?;
    let style = OutputStyle {
        plain,
        verbose: true,
    };
    Ok(Screen::new(style, folder, started))
}
