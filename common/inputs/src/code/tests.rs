//! Tests of listing, pinning and staging the code of a script.

use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;
use crate::PinnedFiles;

const SPEC: &str = "name = 'train'
python.script = 'train.py'
training = { epochs = 1, global_batch = 8 }
checkpoints.folder = 'saved'";

/// A folder `project` with a script, beside a store.
struct Project(TempDir);

impl Project {
    fn with(names: &[&str]) -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        for name in ["train.py"].iter().chain(names) {
            project.write(name, name);
        }
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("project").join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn find(&self) -> Result<CodeFiles, InputError> {
        let mut spec = JobSpec::parse(SPEC, "train.toml").unwrap();
        spec.resolve_paths(&self.path(""));
        CodeFiles::find(&spec, &[])
    }

    fn names(&self) -> String {
        let entries = self.find().unwrap().entries.into_iter();
        let files = entries.filter_map(|(name, length)| length.map(|_| name.display().to_string()));
        Vec::from_iter(files.filter(|name| !name.ends_with("ignore"))).join(" ")
    }

    fn store(&self) -> Store {
        Store::new(self.0.path().join("store"), None)
    }

    fn pin(&self, code: &CodeFiles) -> PinnedFiles {
        let (list, _) = code.import(&self.store(), &Progress::default()).unwrap();
        PinnedFiles::new(list, self.store(), PathBuf::new())
    }

    fn stage(&self, files: &PinnedFiles) -> Result<PathBuf, InputError> {
        let claim = self.store().claim(files.list().id()).unwrap();
        claim.stage_code(files, Some(&self.path("")), &Progress::default())
    }
}

#[test]
fn environments_outputs_and_credentials_are_not_code() {
    let project = Project::with(&[
        "nets/unet.py",
        "nets/__pycache__/unet.pyc",
        ".git/HEAD",
        ".convoy/x",
        "env/pyvenv.cfg",
        "saved/x",
        "runs/other-1/convoy-owner",
        "train-1.safetensors",
        "slurm-7.out",
        "cluster.key",
    ]);
    assert_eq!(project.names(), "nets/unet.py train.py");
}

#[test]
fn convoyignore_overrides_gitignore_and_defaults_outside_a_repository() {
    let project = Project::with(&["data/a", "docs/a", "version.py", "start.safetensors"]);
    project.write(".gitignore", "/data/\nversion.py\ntrain.py\n[");
    project.write(".convoyignore", "docs\n!version.py\n!start.safetensors");
    assert_eq!(project.names(), "start.safetensors train.py version.py");
}

#[test]
fn ignore_files_work_in_any_encoding_and_with_any_line_ending() {
    let project = Project::with(&["data/a", "runs/a"]);
    let utf16 = "\u{feff}data\r\nruns\r\n".encode_utf16();
    let utf16 = Vec::from_iter(utf16.flat_map(u16::to_le_bytes));
    let files: [&[u8]; 4] = [
        &utf16,
        b"data\rruns\r",
        b"# f\xfcr\ndata\nruns",
        b"\xef\xbb\xbfdata\nruns",
    ];
    for bytes in files {
        fs::write(project.path(".gitignore"), bytes).unwrap();
        assert_eq!(project.names(), "train.py");
    }
}

#[test]
fn parents_count_within_a_repository_that_does_not_ignore_the_script() {
    let project = Project::with(&["a.csv"]);
    project.write("../.gitignore", "/project/*.csv");
    assert_eq!(project.names(), "a.csv train.py");
    project.write("../.git/HEAD", "");
    assert_eq!(project.names(), "train.py");
    project.write("../.gitignore", "*");
    assert_eq!(project.names(), "a.csv train.py");
}

#[test]
fn links_are_followed_unless_they_loop_or_are_broken() {
    let project = Project::with(&["../shared/a.py"]);
    symlink("../shared", project.path("lib")).unwrap();
    symlink("../project", project.path("lib/back")).unwrap();
    symlink("gone", project.path("broken")).unwrap();
    assert_eq!(project.names(), "lib/a.py train.py");
}

#[test]
fn folder_over_a_limit_is_refused_with_its_largest_entry() {
    let project = Project::with(&["videos/a", "images/a"]);
    let error = || project.find().unwrap_err().to_string();
    let sparse = File::create(project.path("videos/a")).unwrap();
    sparse.set_len(MAX_CODE_BYTES).unwrap();
    assert!(error().contains("MB; the largest entries are \"videos\" (200"));
    for index in 0..MAX_CODE_ENTRIES {
        let link = project.path(&format!("images/{index}"));
        fs::hard_link(project.path("images/a"), link).unwrap();
    }
    assert!(error().contains("10000 files; the largest entries are \"images\""));
    project.write(".convoyignore", "videos\nimages");
    assert_eq!(project.names(), "train.py");
}

#[test]
fn files_may_grow_or_vanish_while_the_code_is_pinned() {
    let project = Project::with(&["output.txt", "train.py~"]);
    let code = project.find().unwrap();
    project.write("output.txt", "longer than it was");
    fs::remove_file(project.path("train.py~")).unwrap();
    assert_eq!(project.pin(&code).list().totals().0, 2);
}

#[test]
fn staged_code_stays_as_pinned_and_reaches_ignored_data() {
    let project = Project::with(&["data/a", "nets/b.bin"]);
    project.write("nets/__init__.py", "");
    project.write(".gitignore", "data\n*.bin");
    let files = project.pin(&project.find().unwrap());
    fs::write(project.stage(&files).unwrap().join("train.py"), "damaged").unwrap();
    for name in ["train.py", "new.py", "package/__init__.py"] {
        project.write(name, "edited");
    }
    let staged = project.stage(&files).unwrap();
    for name in ["train.py", "data/a", "nets/b.bin"] {
        assert_eq!(fs::read_to_string(staged.join(name)).unwrap(), name);
    }
    assert!(!staged.join("new.py").exists() && !staged.join("package").exists());

    let store = project.store();
    store.set_pinned([].into());
    store.free(&[files.list().id()], false).unwrap();
    assert!(!staged.exists() && project.path("data/a").exists());
}

#[test]
fn list_with_a_name_outside_the_folder_is_not_staged() {
    let project = Project::with(&[]);
    let (digest, bytes) = (digest_of(b""), 0);
    let list = FileList::single(Path::new("../a.py"), ContentId { digest, bytes }).unwrap();
    let files = PinnedFiles::new(list, project.store(), PathBuf::new());
    let result = project.stage(&files);
    assert!(matches!(result, Err(InputError::Malformed(_))));
}
