//! `convoy new train.py`: checks a Python script by test-running it, and generates a job spec for
//! it. The check may report spec keys that the script needs, and is then repeated with those keys.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use convoy_cli::failure::{diagnose, emit};
use convoy_cli::formatting::printable;
use convoy_cli::settings::{edited_text, parse_spec};
use convoy_cli::{spec_file, starting_weights};
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::limits::MAX_DATA_SHARDS;
use convoy_common::sample_plan::SamplePlan;
use convoy_common::script::ScriptReport;
use convoy_common::spec::{ElasticSpec, ImagesSpec, JobSpec, PythonSpec};
use convoy_output::print_line;
use serde_json::Value;

use super::chosen_keys::{self, ChosenKeys, DATA_SHARDS, MAIN};
use super::data_keys::{DataKeys, to_toml};
use super::parameters::commented_parameters;
use super::recipe::EPOCHS;
use super::{
    DEFAULT_WORKERS, NetworkTemplate, checkpoints, detect_layout, exists_error,
    job_name_and_spec_path, next_steps, path_in_spec, print_dataset_summary, quote_path, write_new,
};
use crate::arguments::NewArguments;
use crate::commands::spec::describe_length;
use crate::shards::{TargetWorkers, script_batch, stated_batch_warning};
use crate::{ranking, script_check};

/// The GPU memory to assume if this machine has no GPU. It is that of a T4, the smallest GPU that
/// clouds offer.
const ASSUMED_GPU_BYTES: u64 = 16 << 30;

/// The values from which the spec is rendered, together with the report of the check.
#[derive(Clone)]
struct Template {
    name: String,
    /// The path as a TOML string.
    script: String,
    /// The script's command line.
    arguments: Vec<String>,
    /// `[model]` and `[data]`; empty if the script loads its own data.
    data_tables: String,
    /// A proposed `[packages]`, as comments; may be empty.
    packages_table: String,
    data_shards: u32,
    min_workers: Option<u32>,
    /// The memory of each worker's GPU, with `--gpus`.
    gpu_bytes: Option<u64>,
    /// The lines for `best_by` and `best_is`, which the check fills in.
    ranking: String,
    chosen: ChosenKeys,
}

/// Checks the script, writes its spec and prints the next steps.
pub(super) fn new(arguments: &NewArguments) -> anyhow::Result<ExitCode> {
    let script = &arguments.folder;
    let (name, out) = job_name_and_spec_path(arguments.out.as_deref(), &script.with_extension(""));
    check_paths(script, &out)?;
    let (mut workers, data_shards) = workers_and_shards(arguments);
    let mut template = Template {
        name,
        script: quote_path(&path_in_spec(script, &out)?)?,
        arguments: arguments.script_arguments.clone(),
        data_tables: String::new(),
        packages_table: String::new(),
        data_shards,
        min_workers: arguments.workers.and_then(|range| range.min),
        gpu_bytes: arguments
            .gpus
            .then(|| script_check::gpu_memory_bytes().unwrap_or(ASSUMED_GPU_BYTES)),
        ranking: String::new(),
        chosen: ChosenKeys::default(),
    };
    let mut estimate = None; // The data's estimated sizes, if only a sample of it was read.
    if let Some(data) = &arguments.data {
        let workload = template.add_data(&path_in_spec(data, &out)?, arguments, &out)?;
        estimate = workload.is_sampled.then_some(workload);
    }
    let draft = template.draft(arguments, &out)?;
    draft.check_workers(workers.count)?;
    template.packages_table = super::packages::propose(&draft)?;
    let (draft, mut report) = template.check(arguments, &out)?;
    script_check::print_report(&report);
    // The check lowers the number of data shards if the batches of the script's Trainer are too
    // small to split further. Additional workers would have no shard.
    workers.count = workers.count.min(template.data_shards);
    if let Some(estimate) = &estimate {
        report.train_samples = estimate.train_samples;
    }
    if let Some(python) = &draft.python {
        // Parameters given with `--set` need no comment showing their default.
        let parameters = &mut report.parameters;
        parameters.retain(|name, _| !python.parameters.contains_key(name));
    }
    let settings = arguments.spares.added_to(&arguments.settings);
    let is_best_is_given =
        ranking::has_direction("", &settings) || template.chosen.has(chosen_keys::BEST_BY);
    template.ranking = ranking_lines(&draft, &report.metrics, is_best_is_given);
    let text = edited_text(&template.render(&report), &settings)?;
    let spec = JobSpec::parse(&text, &out.display().to_string())?;
    // What changes the training comes first.
    stated_batch_warning(&report, &spec).iter().for_each(emit);
    script_check::print_findings(&report);
    ranking::print(&spec, &text, &report.metrics);
    let batch = spec.training.global_batch;
    let plan = SamplePlan::from_spec(&spec, report.train_samples)?;
    write_new(&out, &text)?;
    print_line(format_args!(
        "wrote {}: {} samples; {} with a global batch of {batch}",
        out.display(),
        estimate.map_or(script_check::describe_splits(&spec, &report), |data| data
            .describe_splits()),
        describe_length(&spec, &plan),
    ));
    print_line(next_steps(&out, &spec, Some(workers), arguments));
    Ok(ExitCode::SUCCESS)
}

/// Comes before the check of the script, which can take minutes.
fn check_paths(script: &Path, out: &Path) -> anyhow::Result<()> {
    if !script.is_file() {
        let headline = format!("there is no file {}", script.display());
        let error = Diagnostic::error(Code::FILE_NOT_FOUND, headline);
        bail!(error.hint("check the script's path, which starts at the current folder"));
    }
    ensure!(!out.exists(), exists_error(out));
    convoy_cli::result_file::check("--out", out)?;
    Ok(())
}

/// Each worker gets one data shard, unless `--set` chooses their number. An invalid number is
/// reported when the spec is parsed.
fn workers_and_shards(arguments: &NewArguments) -> (TargetWorkers, u32) {
    let mut settings = arguments.settings.iter();
    let setting = settings.rfind(|setting| setting.key() == "training.data_shards");
    let shards = setting.and_then(|setting| setting.value().parse().ok());
    let shards = shards.filter(|shards| (1..=MAX_DATA_SHARDS).contains(shards));
    let requested = arguments.workers.map(|range| range.max);
    let shards = shards.or(requested).unwrap_or(DEFAULT_WORKERS);
    let workers = TargetWorkers {
        count: requested.unwrap_or(DEFAULT_WORKERS.min(shards)),
        on_gpus: arguments.gpus,
    };
    (workers, shards)
}

impl Template {
    /// Detects the layout and task of `data`, and checks that Convoy's readers can open them.
    fn add_data(
        &mut self,
        data: &Path,
        arguments: &NewArguments,
        out: &Path,
    ) -> anyhow::Result<spec_file::Workload> {
        let source = super::streaming::choose_source(data, arguments)?;
        let (mut dataset, network) = detect_layout(&source, data, None, arguments)?;
        self.set_data_tables(&dataset.images, &network)?;
        let draft = self.draft(arguments, out)?;
        let workload = spec_file::check_data(&draft, true)?;
        print_dataset_summary(&dataset, &workload);
        // Opening the data has shown whether it needs a lazy index, so render the tables again.
        dataset.images.lazy_index = workload.needs_lazy_index;
        self.set_data_tables(&dataset.images, &network)?;
        starting_weights::check(&draft, &workload).map(|_| workload)
    }

    fn set_data_tables(
        &mut self,
        images: &ImagesSpec,
        network: &NetworkTemplate,
    ) -> anyhow::Result<()> {
        let DataKeys { lines, tables } = DataKeys::new(images)?;
        let model = match network.targets.as_str() {
            "" => String::new(),
            keys => format!("\n# The images and targets that the script gets.\n[model]{keys}\n"),
        };
        self.data_tables = format!(
            "{model}\n[data]\nformat = \"images\"{lines}{}\n# augment = {{ flip = true }}\n{tables}",
            network.data
        );
        Ok(())
    }

    /// Checks the script, and returns the spec that passed. If a Lightning script fails as
    /// `__main__`, perhaps because it lacks command-line arguments, tries its LightningModule on
    /// its own.
    fn check(
        &mut self,
        arguments: &NewArguments,
        out: &Path,
    ) -> anyhow::Result<(JobSpec, ScriptReport)> {
        let fresh = self.clone(); // For the second attempt: `choose_keys` modifies the template.
        let checked = self.choose_keys(arguments, out, &[]);
        let is_lightning = || {
            let source = std::fs::read(&arguments.folder).unwrap_or_default();
            String::from_utf8_lossy(&source).contains("lightning")
        };
        let may_omit_main = self.chosen.has(MAIN) && self.arguments.is_empty();
        let first_error = match checked {
            Err(error) if may_omit_main && is_lightning() => error,
            other => return other,
        };
        *self = fresh;
        let Ok(passed) = self.choose_keys(arguments, out, &[MAIN]) else {
            return Err(first_error);
        };
        emit(&main_omitted_warning(&first_error));
        Ok(passed)
    }

    /// Repeats the check, each time adding the spec keys that the script asked for, until it asks
    /// for no more. Keys in `excluded` are never added.
    fn choose_keys(
        &mut self,
        arguments: &NewArguments,
        out: &Path,
        excluded: &[&str],
    ) -> anyhow::Result<(JobSpec, ScriptReport)> {
        // Only the very first check is announced.
        let mut announces = excluded.is_empty();
        loop {
            let mut open_keys = self.chosen.open_keys(&arguments.settings);
            open_keys.retain(|key| !excluded.contains(key));
            let draft = self.draft(arguments, out)?;
            let python = arguments.python.as_deref();
            let mut report = script_check::check_or_choose(
                &draft,
                python,
                arguments.gpus,
                &open_keys,
                announces,
            )?;
            announces = false;
            // Accept only keys that are still open. Each pass then closes at least one key, so the
            // loop ends whatever the script reports.
            let needed = &mut report.needed_keys;
            needed.retain(|key, _| open_keys.contains(&key.as_str()));
            if needed.is_empty() {
                return Ok((draft, report));
            }
            // Take `python.main` on its own first. The other keys come from the Trainer, which is
            // not built until the script runs as `__main__`.
            if needed.contains_key(MAIN) {
                needed.retain(|key, _| key == MAIN);
            }
            for (key, value) in report.needed_keys {
                let note = format!("Convoy sets {key} = {value}, which the script needs");
                emit(&Diagnostic::note(printable(&note)));
                if key == DATA_SHARDS {
                    self.data_shards = value.parse()?;
                }
                self.chosen.insert(key, value);
            }
        }
    }

    /// The spec for the check, with absolute paths. The number of samples is not known yet, so its
    /// data shards are as small as possible.
    fn draft(&self, arguments: &NewArguments, out: &Path) -> anyhow::Result<JobSpec> {
        let (text, name) = (self.render(&ScriptReport::default()), out.to_string_lossy());
        let mut spec = parse_spec(text.as_bytes(), &name, &arguments.settings)?;
        spec.resolve_paths(std::path::absolute(out)?.parent().unwrap_or(out));
        Ok(spec)
    }

    fn render(&self, report: &ScriptReport) -> String {
        let Self {
            name,
            script,
            data_tables,
            packages_table,
            data_shards,
            ranking,
            ..
        } = self;
        let parameters = commented_parameters(&report.parameters);
        let chosen_batch = self.chosen.get(chosen_keys::BATCH);
        let batch = chosen_batch
            .map(str::to_owned)
            .unwrap_or_else(|| script_batch(report, *data_shards, self.gpu_bytes).to_string());
        let is_stated = chosen_batch.is_some() || report.stated_batch.is_some();
        let batch_source = match (is_stated, self.gpu_bytes) {
            (true, _) => "; from the script's batch size".to_owned(),
            (false, Some(bytes)) if report.bytes_per_sample.is_some() => {
                format!("; for GPUs with {} GiB", bytes.div_ceil(1 << 30))
            }
            (false, _) => String::new(),
        };
        let elastic = self.elastic_table();
        let checkpoints = checkpoints::for_script(report);
        let python_keys = self.python_keys();
        let (length, precision) = self.default_training_keys();
        let chosen = self.chosen.lines("training");
        format!(
            r#"name = "{name}"

[python]
script = {script}
{python_keys}
[python.parameters]   # override the default arguments of the script's functions
{parameters}{data_tables}
[training]
{length}global_batch = {batch}   # samples per step, across all workers{batch_source}
data_shards = {data_shards}   # maximum number of workers; each call of the script gets one shard
{precision}{chosen}{ranking}{elastic}
{checkpoints}{packages_table}"#
        )
    }

    /// The lines for the job's length and its precision, unless the script has chosen these.
    fn default_training_keys(&self) -> (String, &'static str) {
        let mut length = String::new();
        if !self.chosen.has(chosen_keys::EPOCHS) && !self.chosen.has(chosen_keys::STEPS) {
            length = format!("epochs = {EPOCHS}\n");
        }
        let mut precision = "";
        if !self.chosen.has(chosen_keys::PRECISION) {
            precision =
                "precision = \"pytorch\"   # as PyTorch and the script choose; or \"bf16\"\n";
        }
        (length, precision)
    }

    /// Renders the lines of `[python]` that follow the `script` key.
    fn python_keys(&self) -> String {
        let edition = PythonSpec::NEWEST_EDITION;
        let mut lines = format!("edition = {edition}   # refuses what would change the results\n");
        if !self.arguments.is_empty() {
            let list = to_toml(&Value::from(self.arguments.clone()));
            lines += &format!("arguments = {list}\n");
        }
        lines += &self.chosen.lines("python");
        if !self.chosen.has(chosen_keys::FORM) && !self.chosen.has(chosen_keys::CLIP_NORM) {
            lines += "# clip_norm = 1.0\n";
        }
        lines
    }

    /// Renders `[elastic]`, or nothing if its default worker range is suitable.
    fn elastic_table(&self) -> String {
        let (min, max) = (self.min_workers.unwrap_or(1), self.data_shards);
        match min > 1 || max > ElasticSpec::default().max_workers {
            true => format!("\n[elastic]\nmin_workers = {min}\nmax_workers = {max}\n"),
            false => String::new(),
        }
    }
}

/// The lines of `[training]` that say how epochs are ranked, apart from those that `--set` writes.
fn ranking_lines(draft: &JobSpec, metrics: &[String], is_best_is_given: bool) -> String {
    let mut lines = Vec::new();
    let own_metric = ranking::own_metric(draft, metrics);
    // `best_by` is a real key if the script's own metric ranks the epochs, else at most a comment.
    if let Some(first) = metrics.first().filter(|_| draft.training.best_by.is_none()) {
        let first = to_toml(&Value::from(first.as_str()));
        let names = metrics.join(", ");
        let line =
            format!("best_by = {first}   # the metric that picks the best epoch; one of {names}");
        if own_metric.is_some() {
            lines.push(line);
        } else if metrics.len() > 1 {
            lines.push(format!("# {line}"));
        }
    }
    if let Some(name) = own_metric.filter(|_| !is_best_is_given) {
        lines.push(match ranking::guess(name) {
            Some(guess) => format!(
                "best_is = {:?}   # guessed from the name {name}",
                guess.name()
            ),
            None => format!("# best_is = \"lowest\"   # or \"highest\": which {name} is best?"),
        });
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}

fn main_omitted_warning(error: &anyhow::Error) -> Diagnostic {
    let failure = diagnose(error).context(
        "the script failed when run as __main__, so Convoy trains its LightningModule alone, with \
         default arguments and without the Trainer's settings",
    );
    Diagnostic {
        severity: Severity::Warning,
        code: Code::CHANGED_TRAINING,
        ..failure
    }
}
