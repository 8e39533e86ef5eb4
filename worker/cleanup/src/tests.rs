use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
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

const OURS: OwnerToken = OwnerToken(1);
const THEIRS: OwnerToken = OwnerToken(2);
const WEIGHTS: Digest = Digest([7; 32]);

fn job() -> JobId {
    JobId::try_from("mine-1".to_owned()).unwrap()
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn save(root: &Path, step: u64, is_final: bool) {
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

    /// The root under which a job with this token writes; older builds have none.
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

    /// Writes what a finished job leaves, with checkpoints after the steps 1 to 3.
    fn train(&self, token: Option<OwnerToken>, checkpoints: &str, more_spec: &str) {
        let (checkpoints, work) = (self.claim(checkpoints, token), self.claim("work", token));
        for step in 1..=3 {
            save(&checkpoints, step, step == 3);
        }
        let spec = format!(
            "name = 'mine'\n[model]\nname = 'small_cnn'\n[data]\nformat = 'cifar10'\nfolder = '/d'\n\
             [training]\nepochs = 3\nglobal_batch = 64\n[optimizer]\nname = 'sgd'\nlearning_rate = 0.1\n\
             [checkpoints]\nfolder = {checkpoints:?}\n{more_spec}"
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

    fn plan(&self, keep: Keep) -> Plan {
        Plan {
            job: job(),
            token: Some(OURS),
            work_dir: self.path("work"),
            log_dir: None,
            curves: None,
            checkpoints: Some(self.path("saved")),
            keep,
            adopts_logs: false,
            adopts_checkpoints: Evidence::Nothing,
        }
    }

    /// Every file and link, with its size.
    fn files(&self) -> BTreeSet<(PathBuf, u64)> {
        let (mut files, mut open) = (BTreeSet::new(), vec![self.path("")]);
        while let Some(path) = open.pop() {
            let metadata = fs::symlink_metadata(&path).unwrap();
            match metadata.is_dir() {
                true => open.extend(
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

fn cleaned(plan: &Plan) -> JobFiles {
    let files = clean(plan, false);
    assert_eq!(files.errors, [""; 0]);
    files
}

fn freed(files: &JobFiles) -> u64 {
    let gone = files.groups.iter().filter(|group| !group.is_kept);
    gone.map(|group| group.bytes).sum()
}

#[test]
fn dry_run_changes_nothing_and_counts_the_bytes_that_a_real_one_frees() {
    for checkpoints in ["saved", "work"] {
        let disk = Disk::new();
        disk.train(Some(OURS), checkpoints, "");
        let mut plan = disk.plan(Keep::FinalAnd(Vec::new()));
        (plan.checkpoints, plan.curves) = (Some(disk.path(checkpoints)), Some(disk.path("work")));
        let before = disk.files();
        let listed = clean(&plan, true);
        assert_eq!(disk.files(), before);
        let files = cleaned(&plan);
        let gone: u64 = before
            .difference(&disk.files())
            .map(|(_, bytes)| bytes)
            .sum();
        assert_eq!((freed(&listed), freed(&files)), (gone, gone));
        assert!(gone > 0);
        assert_eq!(freed(&cleaned(&plan)), 0, "it may be repeated");
    }
}

#[test]
fn final_and_best_models_stay_until_they_are_asked_for() {
    let disk = Disk::new();
    disk.train(Some(OURS), "saved", "");
    let files = cleaned(&disk.plan(Keep::FinalAnd(vec![StepIndex(1)])));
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
    cleaned(&disk.plan(Keep::Nothing));
    assert_eq!([disk.names("saved"), disk.names("work")], [[""; 0]; 2]);
}

#[test]
fn checkpoint_with_a_damaged_manifest_may_be_the_final_one_and_stays() {
    let disk = Disk::new();
    disk.train(Some(OURS), "saved", "");
    write(
        &disk.path("saved/mine-1/step-00000003").join(MANIFEST_FILE),
        "{",
    );
    cleaned(&disk.plan(Keep::FinalAnd(Vec::new())));
    assert_eq!(
        disk.names("saved/mine-1"),
        ["convoy-owner", "step-00000003"]
    );
}

#[test]
fn other_job_with_the_same_id_and_weights_keeps_its_files() {
    for other in [Some(THEIRS), None] {
        let disk = Disk::new();
        disk.train(other, "saved", "");
        let before = disk.files();
        disk.train(Some(OURS), "saved", "");
        let mut plan = disk.plan(Keep::Nothing);
        plan.adopts_checkpoints = Evidence::Recorded {
            folders: vec![disk.claim("saved", Some(OURS)).join("mine-1")],
            weights: vec![WEIGHTS],
        };
        // The second time is that of a node which shares the folders.
        for _ in 0..2 {
            cleaned(&plan);
            assert_eq!(disk.files(), before);
            assert_eq!(disk.names("saved"), ["mine-1"]);
        }
    }
}

#[test]
fn job_of_an_older_build_loses_only_checkpoints_that_the_state_records() {
    let disk = Disk::new();
    disk.train(None, "saved", "");
    let mut plan = disk.plan(Keep::Nothing);
    let recorded = |weights| Evidence::Recorded {
        folders: vec![disk.path("saved/mine-1")],
        weights: vec![weights],
    };
    plan.adopts_checkpoints = recorded(Digest([8; 32]));
    let files = cleaned(&plan);
    assert_eq!((freed(&files), files.notes.len()), (0, 2), "{files:?}");
    (plan.adopts_checkpoints, plan.adopts_logs) = (recorded(WEIGHTS), true);
    cleaned(&plan);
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
        disk.train(Some(OURS), "saved", "");
        fs::rename(disk.path(link), outside.path("moved")).unwrap();
        symlink(outside.path("moved"), disk.path(link)).unwrap();
        let before = outside.files();
        assert!(freed(&cleaned(&disk.plan(Keep::Nothing))) > 0);
        assert_eq!(outside.files(), before, "{link}");
    }
}

#[test]
fn files_of_users_stay_and_are_named() {
    let disk = Disk::new();
    disk.train(Some(OURS), "saved", "");
    write(&disk.path("saved/mine-1/model.safetensors"), "exported");
    write(&disk.path("saved/mine-1/step-00000001/notes.txt"), "good");
    let files = cleaned(&disk.plan(Keep::Nothing));
    let left = ["convoy-owner", "model.safetensors", "step-00000001"];
    assert_eq!(disk.names("saved/mine-1"), left);
    assert_eq!(disk.names("saved/mine-1/step-00000001"), ["notes.txt"]);
    assert!(files.notes[0].contains("model.safetensors"), "{files:?}");
}

#[test]
fn work_folder_leads_to_all_files_of_a_forgotten_job() {
    for tokens in [vec![None], vec![Some(THEIRS), Some(OURS)]] {
        let disk = Disk::new();
        for token in &tokens {
            disk.train(*token, "saved", "keep_best = 1");
        }
        write(&disk.path("work/data-2/worker-0.log"), "no job's");
        for (models, checkpoints_left) in [(false, 3 * tokens.len()), (true, 0)] {
            let folders = disk.work_folders();
            assert_eq!(folders.len(), tokens.len());
            for folder in folders {
                assert!(!folder.is_run && !folder.is_idle_for(Duration::from_secs(3600)));
                cleaned(&folder.plan(models, None).unwrap());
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
fn old_work_folder_does_not_take_checkpoints_that_were_written_after_it() {
    let disk = Disk::new();
    disk.train(None, "saved", "");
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
    cleaned(&folder.plan(true, None).unwrap());
    assert_eq!(
        (disk.names("saved/mine-1").len(), disk.names("work").len()),
        (3, 0)
    );
}

#[test]
fn run_in_a_copied_folder_loses_its_own_files_and_not_the_originals() {
    let (original, copy) = (Disk::new(), Disk::new());
    let curves = format!("[logging]\ntensorboard = {:?}", original.path("work"));
    original.train(Some(OURS), "saved", &curves);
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
    cleaned(&copy.work_folders()[0].plan(true, None).unwrap());
    assert_eq!((original.files(), copy.files()), (before, BTreeSet::new()));
}
