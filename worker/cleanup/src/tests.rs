use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

use convoy_checkpoint::{
    FORMAT_VERSION, FolderClaim, MANIFEST_FILE, Manifest, SliceIdentity, checkpoint_folder,
    write_manifest, write_slice,
};
use convoy_common::ids::{Attempt, EpochIndex, Generation, Rank};
use convoy_common::owner::Adoption;
use convoy_common::spec::JobSpec;
use convoy_proto::v1::{FileKind, JobFiles};
use tempfile::TempDir;

use super::*;

const OWN_TOKEN: OwnerToken = OwnerToken(1);
const OTHER_TOKEN: OwnerToken = OwnerToken(2);
const WEIGHTS: Digest = Digest([7; 32]);

fn job() -> JobId {
    JobId::try_from("mine-1".to_owned()).unwrap()
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn save_checkpoint(root: &Path, step: u64, is_final: bool) {
    let (job, step) = (job(), StepIndex(step));
    let (generation, attempt) = (Generation(1), Attempt::default());
    let identity = SliceIdentity {
        job: job.clone(),
        step,
        epoch: EpochIndex(1),
        generation,
        attempt,
        rank: Rank(0),
        world: 1,
    };
    let folder = checkpoint_folder(root, &job, step);
    let manifest = Manifest {
        format_version: FORMAT_VERSION,
        job,
        step,
        epoch: EpochIndex(1),
        generation,
        attempt,
        slices: vec![write_slice(&folder, &identity, &[], &Default::default()).unwrap()],
        weights_sha256: WEIGHTS,
        is_final,
        holders: Vec::new(),
    };
    write_manifest(&folder, &manifest).unwrap();
}

/// The folders of one node.
struct Disk(TempDir);

impl Disk {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    /// Returns the root that a job with this token writes under. Jobs of older builds have no
    /// token.
    fn claim(&self, root: &str, token: Option<OwnerToken>) -> PathBuf {
        let (root, job) = (&self.path(root), &job());
        let adoption = Adoption::Never;
        let claim = |token| {
            FolderClaim {
                root,
                job,
                token,
                adoption,
            }
            .claim()
            .unwrap()
        };
        token.map_or(root.clone(), claim)
    }

    /// Writes the files of a finished job, with checkpoints at steps 1 to 3.
    fn write_job_files(&self, token: Option<OwnerToken>, checkpoints: &str, extra_spec: &str) {
        let (checkpoints, work) = (self.claim(checkpoints, token), self.claim("work", token));
        for step in 1..=3 {
            save_checkpoint(&checkpoints, step, step == 3);
        }
        let spec = format!(
            "name = 'mine'\n[model]\nname = 'small_cnn'\n[data]\nformat = 'cifar10'\nfolder = '/d'\n\
             [training]\nepochs = 3\nglobal_batch = 64\n[optimizer]\nname = 'sgd'\nlearning_rate = 0.1\n\
             [checkpoints]\nfolder = {checkpoints:?}\n{extra_spec}"
        );
        let spec = JobSpec::parse(&spec, "job.toml")
            .unwrap()
            .to_json()
            .unwrap();
        write(&work.join("mine-1/spec.json"), &spec);
        write(&work.join("mine-1/logs/worker-0.log"), "a log");
        write(
            &work.join("mine-1/events.out.tfevents.1.worker-0.i1"),
            "curves",
        );
    }

    fn plan(&self, keep: KeepCheckpoints) -> CleanupPlan {
        CleanupPlan {
            job: job(),
            token: Some(OWN_TOKEN),
            work_dir: self.path("work"),
            log_dir: None,
            tensorboard_dir: None,
            checkpoints: Some(self.path("saved")),
            keep,
            deletes_outputs: false,
            owns_unmarked_logs: false,
            unmarked_checkpoints: OwnershipEvidence::Nothing,
        }
    }

    /// Every file and link, with its size.
    fn files(&self) -> BTreeSet<(PathBuf, u64)> {
        let (mut files, mut pending) = (BTreeSet::new(), vec![self.path("")]);
        while let Some(path) = pending.pop() {
            let metadata = fs::symlink_metadata(&path).unwrap();
            match metadata.is_dir() {
                true => pending.extend(
                    fs::read_dir(path)
                        .unwrap()
                        .map(|entry| entry.unwrap().path()),
                ),
                false => drop(files.insert((path, metadata.len()))),
            }
        }
        files
    }

    fn names(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(folder)).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn work_folders(&self) -> Vec<WorkFolder> {
        WorkFolder::list(&self.path("work"), None, |_| true).unwrap()
    }
}

fn clean_ok(plan: &CleanupPlan) -> JobFiles {
    let files = clean(plan, false);
    assert_eq!(files.errors, [""; 0]);
    files
}

/// The number and size of the output files in each group that is kept.
fn kept_outputs(files: &JobFiles) -> Vec<(u64, u64)> {
    let groups = files.groups.iter();
    let kept = groups.filter(|group| group.is_kept && group.kind() == FileKind::Outputs);
    kept.map(|group| (group.file_count, group.bytes)).collect()
}

fn freed_bytes(files: &JobFiles) -> u64 {
    let deleted = files.groups.iter().filter(|group| !group.is_kept);
    deleted.map(|group| group.bytes).sum()
}

#[test]
fn dry_run_changes_nothing_and_counts_the_bytes_that_a_real_one_frees() {
    for checkpoints in ["saved", "work"] {
        let disk = Disk::new();
        disk.write_job_files(Some(OWN_TOKEN), checkpoints, "");
        let mut plan = disk.plan(KeepCheckpoints::FinalAnd(Vec::new()));
        (plan.checkpoints, plan.tensorboard_dir) =
            (Some(disk.path(checkpoints)), Some(disk.path("work")));
        let before = disk.files();
        let dry_run = clean(&plan, true);
        assert_eq!(disk.files(), before);
        let files = clean_ok(&plan);
        let deleted: u64 = before
            .difference(&disk.files())
            .map(|(_, bytes)| bytes)
            .sum();
        assert_eq!(
            (freed_bytes(&dry_run), freed_bytes(&files)),
            (deleted, deleted)
        );
        assert!(deleted > 0);
        assert_eq!(freed_bytes(&clean_ok(&plan)), 0, "it may be repeated");
    }
}

#[test]
fn loss_files_stay_as_long_as_a_model_does_on_any_node() {
    const LOSSES: &str = "saved/mine-1/losses-g1-worker-0.i1.bin";
    let final_and =
        |steps: &[u64]| KeepCheckpoints::FinalAnd(steps.iter().copied().map(StepIndex).collect());
    for (has_model, keep, stays) in [
        (true, final_and(&[]), true),
        (false, final_and(&[3]), true),
        (false, final_and(&[]), false),
    ] {
        let disk = Disk::new();
        disk.write_job_files(Some(OWN_TOKEN), "saved", "");
        write(&disk.path(LOSSES), "losses");
        if !has_model {
            fs::remove_dir_all(checkpoint_folder(&disk.path("saved"), &job(), StepIndex(3)))
                .unwrap();
        }
        let files = clean_ok(&disk.plan(keep));
        assert_eq!(files.notes, [""; 0]);
        let mut groups = files.groups.iter();
        assert!(groups.any(|group| (group.bytes, group.is_kept) == (6, stays)));
        assert_eq!(disk.path(LOSSES).exists(), stays);
        assert_eq!(disk.path("work/mine-1/spec.json").exists(), stays);
        clean_ok(&disk.plan(KeepCheckpoints::Nothing));
        assert_eq!(disk.files(), BTreeSet::new());
    }
}

#[test]
fn final_and_best_models_are_deleted_only_on_request() {
    let disk = Disk::new();
    disk.write_job_files(Some(OWN_TOKEN), "saved", "");
    let files = clean_ok(&disk.plan(KeepCheckpoints::FinalAnd(vec![StepIndex(1)])));
    assert!(
        files
            .groups
            .iter()
            .any(|group| group.is_kept && group.kind() == FileKind::Model)
    );
    assert_eq!(
        disk.names("saved/mine-1"),
        ["convoy-owner", "step-00000001", "step-00000003"]
    );
    assert_eq!(disk.names("saved/mine-1/step-00000003").len(), 2);
    assert_eq!(disk.names("work/mine-1"), ["convoy-owner", "spec.json"]);
    clean_ok(&disk.plan(KeepCheckpoints::Nothing));
    assert_eq!([disk.names("saved"), disk.names("work")], [[""; 0]; 2]);
}

#[test]
fn checkpoint_with_a_corrupt_manifest_is_kept_as_possibly_final() {
    let disk = Disk::new();
    disk.write_job_files(Some(OWN_TOKEN), "saved", "");
    write(
        &disk.path("saved/mine-1/step-00000003").join(MANIFEST_FILE),
        "{",
    );
    clean_ok(&disk.plan(KeepCheckpoints::FinalAnd(Vec::new())));
    assert_eq!(
        disk.names("saved/mine-1"),
        ["convoy-owner", "step-00000003"]
    );
}

#[test]
fn other_job_with_the_same_id_and_weights_keeps_its_files() {
    for other in [Some(OTHER_TOKEN), None] {
        let disk = Disk::new();
        disk.write_job_files(other, "saved", "");
        let before = disk.files();
        disk.write_job_files(Some(OWN_TOKEN), "saved", "");
        let mut plan = disk.plan(KeepCheckpoints::Nothing);
        plan.unmarked_checkpoints = OwnershipEvidence::Recorded {
            folders: vec![disk.claim("saved", Some(OWN_TOKEN)).join("mine-1")],
            weights: vec![WEIGHTS],
        };
        // The second pass simulates another node that shares the folders.
        for _ in 0..2 {
            clean_ok(&plan);
            assert_eq!(disk.files(), before);
            assert_eq!(disk.names("saved"), ["mine-1"]);
        }
    }
}

#[test]
fn only_recorded_checkpoints_are_deleted_for_a_job_of_an_older_build() {
    let disk = Disk::new();
    disk.write_job_files(None, "saved", "");
    let mut plan = disk.plan(KeepCheckpoints::Nothing);
    let recorded = |weights| OwnershipEvidence::Recorded {
        folders: vec![disk.path("saved/mine-1")],
        weights: vec![weights],
    };
    plan.unmarked_checkpoints = recorded(Digest([8; 32]));
    let files = clean_ok(&plan);
    assert_eq!(
        (freed_bytes(&files), files.notes.len()),
        (0, 2),
        "{files:?}"
    );
    (plan.unmarked_checkpoints, plan.owns_unmarked_logs) = (recorded(WEIGHTS), true);
    clean_ok(&plan);
    assert_eq!(disk.files(), BTreeSet::new());
}

#[test]
fn links_are_not_followed() {
    let links = [
        "saved/mine-1",
        "saved/mine-1/step-00000001",
        "saved/mine-1/step-00000002/manifest.json",
        "work/mine-1",
        "work/mine-1/logs",
        "work/mine-1/logs/worker-0.log",
    ];
    for link in links {
        let (disk, outside) = (Disk::new(), Disk::new());
        disk.write_job_files(Some(OWN_TOKEN), "saved", "");
        fs::rename(disk.path(link), outside.path("moved")).unwrap();
        symlink(outside.path("moved"), disk.path(link)).unwrap();
        let before = outside.files();
        assert!(freed_bytes(&clean_ok(&disk.plan(KeepCheckpoints::Nothing))) > 0);
        assert_eq!(outside.files(), before, "{link}");
    }
}

#[test]
fn user_files_are_kept_and_reported() {
    let disk = Disk::new();
    disk.write_job_files(Some(OWN_TOKEN), "saved", "");
    write(&disk.path("saved/mine-1/model.safetensors"), "exported");
    write(&disk.path("saved/mine-1/step-00000001/notes.txt"), "good");
    let files = clean_ok(&disk.plan(KeepCheckpoints::Nothing));
    let remaining = ["convoy-owner", "model.safetensors", "step-00000001"];
    assert_eq!(disk.names("saved/mine-1"), remaining);
    assert_eq!(disk.names("saved/mine-1/step-00000001"), ["notes.txt"]);
    assert_eq!(kept_outputs(&files), [(2, 12)]);
}

#[test]
fn work_folder_locates_all_files_of_a_job_unknown_to_coordinators() {
    for tokens in [vec![None], vec![Some(OTHER_TOKEN), Some(OWN_TOKEN)]] {
        let disk = Disk::new();
        for token in &tokens {
            disk.write_job_files(*token, "saved", "keep_best = 1");
        }
        write(&disk.path("work/data-2/worker-0.log"), "no job's");
        for (delete_models, checkpoints_left) in [(false, 3 * tokens.len()), (true, 0)] {
            let folders = disk.work_folders();
            assert_eq!(folders.len(), tokens.len());
            for folder in folders {
                assert!(!folder.is_run && !folder.is_idle_for(Duration::from_secs(3600)));
                clean_ok(&folder.plan(delete_models, None).unwrap());
            }
            let files = disk.files().into_iter();
            let manifests = files.filter(|(path, _)| path.ends_with(MANIFEST_FILE));
            assert_eq!(manifests.count(), checkpoints_left, "any may be the best");
        }
        assert_eq!(
            (disk.names("work"), disk.names("saved").len()),
            (vec!["data-2".to_owned()], 0)
        );
    }
}

#[test]
fn old_work_folder_does_not_adopt_newer_checkpoints() {
    let disk = Disk::new();
    disk.write_job_files(None, "saved", "");
    let day = Duration::from_secs(86_400);
    for (path, _) in disk
        .files()
        .iter()
        .filter(|(path, _)| path.starts_with(disk.path("work")))
    {
        fs::File::open(path)
            .unwrap()
            .set_modified(SystemTime::now() - 2 * day)
            .unwrap();
    }
    let folder = disk.work_folders().remove(0);
    assert!(folder.is_idle_for(day));
    clean_ok(&folder.plan(true, None).unwrap());
    assert_eq!(
        (disk.names("saved/mine-1").len(), disk.names("work").len()),
        (3, 0)
    );
}

#[test]
fn cleaning_a_copied_run_leaves_the_original_intact() {
    check_cleaning_of_a_copy("work");
    check_cleaning_of_a_copy("curves");
}

fn check_cleaning_of_a_copy(tensorboard: &str) {
    let (original, copy) = (Disk::new(), Disk::new());
    let curves = format!("[logging]\ntensorboard = {:?}", original.path(tensorboard));
    original.write_job_files(Some(OWN_TOKEN), "saved", &curves);
    write(&original.path("work/mine-1/logs/agent.log"), "of a run");
    let before = original.files();
    for (path, _) in &before {
        let to = copy
            .0
            .path()
            .join(path.strip_prefix(original.0.path()).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(path, to).unwrap();
    }
    clean_ok(&copy.work_folders()[0].plan(true, None).unwrap());
    assert_eq!((original.files(), copy.files()), (before, BTreeSet::new()));
}

#[test]
fn copy_of_a_run_with_a_nested_work_dir_plans_to_clean_its_own_checkpoints() {
    let (original, copy) = (Disk::new(), Disk::new());
    let curves = format!("[logging]\ntensorboard = {:?}", original.path("out/work"));
    original.write_job_files(Some(OWN_TOKEN), "saved", &curves);
    let spec = fs::read_to_string(original.path("work/mine-1/spec.json")).unwrap();
    for disk in [&original, &copy] {
        let work = disk.claim("out/work", Some(OWN_TOKEN));
        write(&work.join("mine-1/spec.json"), &spec);
        write(&work.join("mine-1/logs/agent.log"), "of a run");
    }
    for disk in [&original, &copy] {
        let folders = WorkFolder::list(&disk.path("out/work"), None, |_| true).unwrap();
        let plan = folders[0].plan(true, None).unwrap();
        assert_eq!(plan.checkpoints, Some(disk.path("saved")));
    }
}

#[test]
fn files_of_a_script_are_named_and_kept_until_the_plan_asks_for_them() {
    for checkpoints in ["saved", "work"] {
        let disk = Disk::new();
        disk.write_job_files(Some(OWN_TOKEN), checkpoints, "");
        let mut plan = disk.plan(KeepCheckpoints::FinalAnd(Vec::new()));
        plan.checkpoints = Some(disk.path(checkpoints));
        let folder = disk.path(checkpoints).join("mine-1");
        write(&disk.path("outside/file"), "stays");
        write(&folder.join("plots/a/b.txt"), "mine");
        write(&folder.join("step-00000003/grid.png"), "mine");
        symlink(disk.path("outside"), folder.join("plots/link")).unwrap();
        let files = clean_ok(&plan);
        assert!(matches!(kept_outputs(&files)[..], [(3, _)]), "{files:?}");
        assert_eq!(files.notes, [""; 0]);
        let after_plain_removal = disk.files();

        plan.deletes_outputs = true;
        let dry_run = clean(&plan, true);
        let expected = ["plots/a/b.txt", "plots/link", "step-00000003/grid.png"];
        assert_eq!(dry_run.groups[0].paths, expected);
        assert_eq!(dry_run.notes, [""; 0]);
        assert_eq!(disk.files(), after_plain_removal);
        assert_eq!(freed_bytes(&clean_ok(&plan)), freed_bytes(&dry_run));
        assert_eq!(disk.files().len(), after_plain_removal.len() - 3);
        assert!(!folder.join("plots").exists());
        assert_eq!(disk.names("outside"), ["file"]);
    }
}

#[test]
fn files_of_a_script_are_deleted_only_in_the_jobs_own_folder() {
    for token in [None, Some(OTHER_TOKEN), Some(OWN_TOKEN)] {
        let disk = Disk::new();
        let folder = disk.claim("saved", token).join("mine-1");
        write(&folder.join("notes.txt"), "text");
        let nested = disk.claim("saved/mine-1/nested", Some(OTHER_TOKEN));
        write(&nested.join("mine-1/notes.txt"), "another job's");
        let unmarked = disk.claim("saved/mine-1/older", None);
        save_checkpoint(&unmarked, 1, true);
        let fallback = folder.join(convoy_checkpoint::fallback_root_name(OTHER_TOKEN));
        write(&fallback.join("other-2/notes.txt"), "another job's");
        let mut plan = disk.plan(KeepCheckpoints::Nothing);
        plan.deletes_outputs = true;
        clean_ok(&plan);
        let checkpoint = checkpoint_folder(&unmarked, &job(), StepIndex(1));
        assert!(checkpoint.join(MANIFEST_FILE).exists());
        assert!(fallback.join("other-2/notes.txt").exists());
        assert_eq!(folder.join("notes.txt").exists(), token != Some(OWN_TOKEN));
        assert!(nested.join("mine-1/notes.txt").exists());
    }
}

#[test]
fn sizes_of_jobs_include_their_output_files_and_no_folder_of_people() {
    let disk = Disk::new();
    disk.write_job_files(Some(OWN_TOKEN), "saved", "");
    write(&disk.path("saved/mine-1/out.bin"), &"a".repeat(1 << 20));
    write(&disk.path("saved/photos-2024/a.jpg"), "not of a job");
    let sizes = job_sizes(&disk.path("work"), None, &disk.path(""));
    assert!(
        matches!(&sizes[..], [(id, bytes)] if *id == job() && *bytes > 1 << 20),
        "{sizes:?}"
    );
}

#[test]
fn outputs_that_are_too_many_to_count_or_too_deep_to_list_are_still_deleted() {
    let disk = Disk::new();
    let folder = disk.claim("saved", Some(OWN_TOKEN)).join("mine-1");
    write(&folder.join("folder/".repeat(400)).join("file"), "deep");
    write(&folder.join("locked/0"), "one of many");
    for number in 1..6_000 {
        let link = folder.join(format!("locked/{number}"));
        fs::hard_link(folder.join("locked/0"), link).unwrap();
    }
    fs::set_permissions(folder.join("locked"), fs::Permissions::from_mode(0o500)).unwrap();
    let mut plan = disk.plan(KeepCheckpoints::Nothing);
    let kept = clean_ok(&plan).groups.remove(0);
    assert!(kept.is_partial && kept.file_count < 6_000, "{kept:?}");
    plan.deletes_outputs = true;
    clean_ok(&plan);
    assert!(!folder.exists());
}
