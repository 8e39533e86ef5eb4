//! A job's code and a store in a temporary folder, and a fake uv.

use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::Arc;
use std::{env, fs, thread};

use convoy_common::spec::{JobSpec, PackagesSpec};
use convoy_inputs::{CodeFiles, PinnedFiles, Progress, Store};

pub(crate) const LOCK_FILE: &str = "pylock.convoy.toml";

const FAKE_UV: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/packages/fake_uv.sh");
/// Holds the fake uv's answers and log, the folder `code`, and the store.
const FOLDER_VARIABLE: &str = "UV_TEST_FOLDER";

const SPEC: &str = "name = 'train'
python.script = 'train.py'
training = { epochs = 1, global_batch = 8 }
checkpoints.folder = 'saved'";

pub(crate) struct Project {
    folder: PathBuf,
    pub(crate) spec: JobSpec,
}

impl Project {
    /// Only a variable chooses uv, and a test can't set its own. So this runs the calling test in
    /// another process, asserts that it passes, and returns `None`. There, it returns the project.
    pub(crate) fn in_own_process() -> Option<Self> {
        if let Some(folder) = env::var_os(FOLDER_VARIABLE) {
            return Some(Self::new(folder.into()));
        }
        let test = thread::current().name().unwrap().to_owned();
        let name = format!("convoy-{}-{}", process::id(), test.replace(':', "-"));
        let folder = env::temp_dir().canonicalize().unwrap().join(name);
        fs::create_dir(&folder).unwrap();
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([test.as_str(), "--exact"]);
        command
            .env("CONVOY_UV", FAKE_UV)
            .env(FOLDER_VARIABLE, &folder);
        let output = command.output().unwrap();
        fs::remove_dir_all(folder).unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && text.contains(" 1 passed"),
            "{text}"
        );
        None
    }

    fn new(folder: PathBuf) -> Self {
        let mut spec = JobSpec::parse(SPEC, "train.toml").unwrap();
        spec.resolve_paths(&folder.join("code"));
        let project = Self { folder, spec };
        project.write("code/train.py", "");
        project
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Sets the spec's `[packages]` to this file alone, and returns that table.
    pub(crate) fn use_file(&mut self, name: &str) -> &mut PackagesSpec {
        self.spec.packages.insert(PackagesSpec {
            file: Some(name.into()),
            ..PackagesSpec::default()
        })
    }

    pub(crate) fn store(&self) -> Store {
        Store::new(self.path("store"), Some(100))
    }

    pub(crate) fn code(&self) -> CodeFiles {
        CodeFiles::find(&self.spec, &[]).unwrap()
    }

    pub(crate) fn import(&self, code: &CodeFiles) -> Arc<PinnedFiles> {
        let store = self.store();
        let (list, _) = code.import(&store, &Progress::default()).unwrap();
        Arc::new(PinnedFiles::new(list, store, self.path("code")))
    }

    /// The lock file that was added to `code`.
    pub(crate) fn pinned_lock(&self, code: &CodeFiles) -> String {
        let bytes = self.import(code).read(Path::new(LOCK_FILE), 1_000_000);
        String::from_utf8(bytes.unwrap()).unwrap()
    }

    /// A line for each run of uv since the last call: its working folder's name, and its arguments.
    pub(crate) fn take_uv_calls(&self) -> String {
        let calls = fs::read_to_string(self.path("calls")).unwrap_or_default();
        self.write("calls", "");
        calls
    }
}

/// A lock file with one package for each of `sources`, such as `directory.path = '.'`.
pub(crate) fn lock_with(sources: &[&str]) -> String {
    let mut text = "lock-version = '1.0'\n".to_owned();
    for (index, source) in sources.iter().enumerate() {
        text += &format!("[[packages]]\nname = 'package{index}'\n{source}\n");
    }
    text
}
