//! Renders the spec that `convoy new` writes for a script, and the drafts with which it checks it.

use std::path::Path;

use convoy_cli::formatting::printable;
use convoy_cli::settings::parse_spec;
use convoy_cli::{spec_file, starting_weights};
use convoy_common::script::ScriptReport;
use convoy_common::spec::{ElasticSpec, ImagesSpec, JobSpec};
use serde_json::Value;

use super::chosen_keys::{self, ChosenKeys, DATA_SHARDS, is_given};
use super::data_keys::{DataKeys, to_toml};
use super::parameters::commented_parameters;
use super::{
    NetworkTemplate, checkpoints, detect_layout, path_in_spec, print_dataset_summary, quote_path,
};
use crate::arguments::NewArguments;
use crate::ranking;
use crate::shards::script_batch;

/// The length of a draft whose own is not known yet. `required_keys` keeps it out of a spec.
const DRAFT_EPOCHS: u32 = 10;

/// The values from which the spec is rendered, together with the report of the check.
pub(super) struct Template {
    name: String,
    /// The path as a TOML string.
    script: String,
    /// `python.project` as a TOML string.
    pub(super) project: Option<String>,
    /// The script's command line.
    arguments: Vec<String>,
    /// `[model]` and `[data]` for Convoy's image readers, or else empty.
    data_tables: String,
    /// A proposed `[packages]`, as comments; may be empty.
    pub(super) packages_table: String,
    requested_shards: u32,
    min_workers: Option<u32>,
    /// The lines for `best_by` and `best_is`, which the check fills in.
    pub(super) ranking: String,
    pub(super) chosen: ChosenKeys,
}

impl Template {
    /// `out` is the spec's file, and `requested_shards` the number of data shards unless the script
    /// needs another.
    pub(super) fn new(
        name: String,
        arguments: &NewArguments,
        out: &Path,
        requested_shards: u32,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            name,
            script: quote_path(&path_in_spec(&arguments.folder, out)?)?,
            project: None,
            arguments: arguments.script_arguments.clone(),
            data_tables: String::new(),
            packages_table: String::new(),
            requested_shards,
            min_workers: arguments.workers.and_then(|range| range.min),
            ranking: String::new(),
            chosen: ChosenKeys::default(),
        })
    }

    pub(super) fn data_shards(&self) -> u32 {
        let chosen = self.chosen.get(DATA_SHARDS);
        let chosen = chosen.and_then(|shards| shards.parse().ok());
        chosen.unwrap_or(self.requested_shards)
    }

    /// Detects the layout and task of `data`, and checks that Convoy's readers can open them.
    pub(super) fn add_data(
        &mut self,
        data: &Path,
        arguments: &NewArguments,
        out: &Path,
    ) -> anyhow::Result<spec_file::Workload> {
        let source = super::streaming::choose_source(data, arguments)?;
        let (mut dataset, network) = detect_layout(&source, data, None, arguments)?;
        self.set_data_tables(&dataset.images, &network)?;
        let draft = self.draft(arguments, out)?;
        let workload = spec_file::check_draft(&draft)?;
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

    /// The spec for the check, with absolute paths. Until the batch is known, its data shards
    /// are as small as possible, and it has no short last batch, whose shards would be smaller.
    pub(super) fn draft(&self, arguments: &NewArguments, out: &Path) -> anyhow::Result<JobSpec> {
        let (text, name) = (self.render(&ScriptReport::default()), out.to_string_lossy());
        let mut spec = parse_spec(text.as_bytes(), &name, &arguments.settings)?;
        let is_known = |key| self.chosen.has(key) || is_given(&arguments.settings, key);
        if !is_known(chosen_keys::BATCH) && !is_known(chosen_keys::MAIN) {
            spec.training.short_last_batch = false;
        }
        spec.resolve_paths(std::path::absolute(out)?.parent().unwrap_or(out));
        Ok(spec)
    }

    pub(super) fn render(&self, report: &ScriptReport) -> String {
        let Self {
            name,
            script,
            packages_table,
            ranking,
            ..
        } = self;
        let data_shards = self.data_shards();
        let raw_keys = self.chosen.lines("data");
        let data_tables = match self.chosen.has(chosen_keys::DECODE) || !raw_keys.is_empty() {
            true => format!("\n[data]\nformat = \"raw\"\n{raw_keys}"),
            false => self.data_tables.clone(),
        };
        let parameters = commented_parameters(&report.parameters);
        let chosen_batch = self.chosen.get(chosen_keys::BATCH);
        let batch = chosen_batch
            .map(str::to_owned)
            .unwrap_or_else(|| script_batch(report, data_shards).to_string());
        let is_stated = chosen_batch.is_some() || report.stated_batch.is_some();
        let batch_source = match is_stated {
            true => "; from the script's batch size",
            false => "",
        };
        let elastic = self.elastic_table();
        let checkpoints = checkpoints::for_script(report, &self.chosen);
        let python_keys = self.python_keys(report);
        let (length, precision) = self.default_training_keys();
        let last_batch = self.last_batch_line();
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
{last_batch}{precision}{chosen}{ranking}{elastic}
{checkpoints}{packages_table}"#
        )
    }

    /// The line for `short_last_batch`, unless it would have no effect.
    fn last_batch_line(&self) -> &'static str {
        use chosen_keys::{DECODE, DROP_LAST, MAIN, STEPS};
        let has = |key| self.chosen.has(key);
        if !has(MAIN) && (has(DROP_LAST) || has(STEPS) || has(DECODE)) {
            return "";
        }
        "short_last_batch = true   # as in a DataLoader, unless drop_last = true\n"
    }

    /// The lines for the job's length and its precision, unless the script has chosen these.
    fn default_training_keys(&self) -> (String, &'static str) {
        let mut length = String::new();
        if !self.chosen.has(chosen_keys::EPOCHS) && !self.chosen.has(chosen_keys::STEPS) {
            length = format!("epochs = {DRAFT_EPOCHS}\n");
        }
        let mut precision = "";
        if !self.chosen.has(chosen_keys::PRECISION) {
            precision =
                "precision = \"pytorch\"   # as PyTorch and the script choose; or \"bf16\"\n";
        }
        (length, precision)
    }

    /// Renders the lines of `[python]` that follow the `script` key.
    fn python_keys(&self, report: &ScriptReport) -> String {
        let mut lines = String::new();
        if let Some(project) = &self.project {
            lines += &format!("project = {project}   # the job's code and working directory\n");
        }
        if !self.arguments.is_empty() {
            let list = to_toml(&Value::from(self.arguments.clone()));
            lines += &format!("arguments = {list}\n");
        }
        lines += &self.chosen.lines("python");
        if report.refusal.is_some() {
            let names = to_toml(&Value::from(report.names_to_accept.clone()));
            lines += &printable(&format!("# accept = {names}"));
            lines += "   # train although Convoy can't run these\n";
        }
        if !self.chosen.has(chosen_keys::FORM) && !self.chosen.has(chosen_keys::MAIN) {
            lines += "# clip_norm = 1.0\n";
        }
        lines
    }

    /// Renders `[elastic]`, without a worker range if the default one is suitable.
    fn elastic_table(&self) -> String {
        let (min, max) = (self.min_workers.unwrap_or(1), self.data_shards());
        let worker_range = match min > 1 || max > ElasticSpec::default().max_workers {
            true => format!("min_workers = {min}\nmax_workers = {max}\n"),
            false => String::new(),
        };
        format!("\n[elastic]\n{worker_range}{}", super::LEARN_TIMEOUTS)
    }
}

/// The lines of `[training]` that say how epochs are ranked, apart from those that `--set` writes.
pub(super) fn ranking_lines(draft: &JobSpec, metrics: &[String], is_best_is_given: bool) -> String {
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
        lines.push(match convoy_common::best::guess(name) {
            Some(guess) => format!(
                "best_is = {:?}   # guessed from the name {name}",
                guess.name()
            ),
            None => format!("# best_is = \"lowest\"   # or \"highest\": which {name} is best?"),
        });
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}
