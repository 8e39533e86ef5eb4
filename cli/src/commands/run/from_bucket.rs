//! Reads the spec for `convoy run s3://BUCKET/FOLDER/JOB --resume` from the job's record, which is
//! the description of the job that is stored in the bucket. The job's inputs (code, weights and
//! data) are downloaded later, by the agent.

use std::path::Path;

use anyhow::{Context, bail};
use convoy_bucket::keeps_input;
use convoy_cli::display::TransferBar;
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::{printable, short_list};
use convoy_cli::settings::{parse_spec, spec_text};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::inputs::InputKind;
use convoy_common::spec::JobSpec;
use convoy_data::DataSource;
use convoy_inputs::Store;
use convoy_launch::bucket::{ListedJob, StoredJob, is_same_job};
use convoy_launch::run::{RunOptions, SpecFile, working_directory};

use crate::spec_source::SpecSource;
use crate::trust::{Author, TrustFlag};

/// Relative paths of the spec are resolved against the working directory.
pub(super) fn read(
    address: &str,
    source: &SpecSource,
    trust: TrustFlag,
    options: &RunOptions,
) -> anyhow::Result<SpecFile> {
    // `Some(Some(_))` is `--resume=JOB`.
    if !options.may_resume() || matches!(options.resume, Some(Some(_))) {
        let error = UsageError::new(format!("{address} is a job in a bucket"));
        bail!(error.hint("add --resume, without a job id, to continue it"));
    }
    let listed = ListedJob::resolve(address)?;
    let stored = listed.read_furthest()?;
    let folder = working_directory()?;
    let spec = spec_with_settings(&stored, source, &folder)?;
    if stored.record.is_finished {
        // With `--resume-or-start` a finished job is not an error, and needs no further checks.
        if !options.resume_or_start {
            let address = &stored.address;
            let headline = format!("there is nothing to resume: {address} has finished");
            let hint = format!("download its model with `convoy fetch {address}`");
            bail!(Diagnostic::error(Code::JOB_STATE, headline).hint(hint));
        }
    } else {
        check_inputs(&stored, &spec, &folder)?;
        let author = Author::from_bucket(address).with_flag(trust);
        check_author(&author, &listed, &stored, &spec)?;
    }
    let warning = inherited_code_warning(&listed, &stored, &spec);
    Ok(SpecFile {
        spec,
        folder,
        warning,
        stored: Some(stored),
    })
}

/// Warns if the job stopped before it uploaded its code or network file. The copy of the earlier
/// job that it had resumed from is then used, and may be out of date.
fn inherited_code_warning(
    listed: &ListedJob,
    stored: &StoredJob,
    spec: &JobSpec,
) -> Option<Diagnostic> {
    let address = &stored.address;
    let mut folders = listed.folders().iter();
    let own = folders.find(|folder| listed.bucket.address_of(&folder.name) == *address)?;
    let is_inherited = keeps_input(spec, InputKind::Network)
        && !stored.record.is_finished
        && !own.pins().contains_key(&InputKind::Network);
    is_inherited.then(|| {
        let headline = format!(
            "{address} stopped before uploading its {}, so the copy from the job that it \
             continued is used",
            InputKind::Network.noun(spec)
        );
        let hint = "if you made changes between those two jobs, stop this run and use \
                    `convoy run SPEC --resume`";
        Diagnostic::warning(Code::CHANGED_CODE, headline).hint(hint)
    })
}

/// Returns the stored spec with the `--set` flags applied. The bucket holds only the names in
/// `[env]`, so their values come from `--set`, or else from this process's environment.
fn spec_with_settings(
    stored: &StoredJob,
    source: &SpecSource,
    folder: &Path,
) -> anyhow::Result<JobSpec> {
    let mut recorded = stored.masked_spec()?;
    let settings = source.spares.added_to(&source.settings);
    let names = std::mem::take(&mut recorded.env).into_keys();
    let mut unknown = Vec::new();
    for name in names {
        let key = format!("env.{name}");
        let value = std::env::var(&name).ok();
        if value.is_none() && settings.iter().all(|setting| setting.key() != key) {
            unknown.push(name.clone());
        }
        recorded.env.insert(name, value.unwrap_or_default());
    }
    let address = &stored.address;
    if !unknown.is_empty() {
        let headline = printable(&format!(
            "the values of [env] variables are not stored in the bucket, and {address} needs {}",
            short_list(&unknown)
        ));
        let hint = "set each one in your environment, or with --set env.NAME=VALUE";
        bail!(Diagnostic::error(Code::INVALID_VALUE, headline).hint(hint));
    }
    let name = format!("the spec in {address}");
    let spec = parse_spec(spec_text(&recorded)?.as_bytes(), &name, &settings)?;
    if !is_same_job(&stored.record.spec_json, &spec, folder) {
        let headline = format!("{address} can't be resumed with these changes to its spec");
        let hint =
            format!("omit them, or start a new job with `convoy fork {address} --set KEY=VALUE`");
        bail!(Diagnostic::error(Code::JOB_STATE, headline).hint(hint));
    }
    Ok(spec)
}

fn check_inputs(stored: &StoredJob, spec: &JobSpec, folder: &Path) -> anyhow::Result<()> {
    let address = &stored.address;
    for kind in spec.input_kinds() {
        // The bucket must have each input that the job keeps there, except the data: streamed data
        // is listed again if its file list is missing.
        let is_needed = keeps_input(spec, kind) && kind != InputKind::Data;
        if is_needed && !stored.record.inputs.contains_key(&kind) {
            let headline = format!("{address} lacks the job's {}", kind.noun(spec));
            let cause = "either the job ran on an older release of Convoy, or its machines were \
                         lost before the upload";
            let error = Diagnostic::error(Code::INCOMPLETE_FILES, headline).cause(cause);
            bail!(error.hint("to resume from your local files, run `convoy run SPEC --resume`"));
        }
    }
    let data = DataSource::new(spec, folder);
    if let Some(path) = data.as_ref().and_then(DataSource::missing_path) {
        let headline = printable(&format!(
            "{address} trains on files that are not stored in the bucket, and {} does not exist \
             on this machine",
            path.display()
        ));
        let hint = "put the data at that path, or run this command in the folder of the job's spec";
        bail!(Diagnostic::error(Code::FILE_NOT_FOUND, headline).hint(hint));
    }
    Ok(())
}

/// Fails if the spec or the network file needs a trusted author, and the bucket's is not trusted.
fn check_author(
    author: &Author,
    listed: &ListedJob,
    stored: &StoredJob,
    spec: &JobSpec,
) -> anyhow::Result<()> {
    // The bucket names the variables of `[env]`, and so chooses which of the user's the job gets.
    author.check_spec(spec)?;
    let network = stored.record.inputs.get(&InputKind::Network);
    let Some(id) = network.filter(|_| !author.is_trusted()) else {
        return Ok(());
    };
    // The author is not trusted, so download the network file to check its operators.
    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    let store = Store::new(folder.path().into(), None);
    let claim = store.claim(*id)?;
    let bar = TransferBar::start(false);
    let bucket = &listed.bucket;
    bucket.download_input(listed.folders(), &claim, "network", bar.progress())?;
    let list = store
        .list(id)?
        .context("the model file is missing from the bucket")?;
    let content = list.get(0).and_then(|entry| entry.kind.content());
    let content = content.context("the model in the bucket is not a file")?;
    author.check_network(&store.object_path(&content.digest))
}
