//! Fixtures for scripts of the form "step".

use std::fs;

use super::{ScriptJob, assert_same_results};

/// Code that is appended to it may redefine its functions.
pub const LINEAR_SCRIPT: &str = include_str!("linear.py");

/// Five steps an epoch with [`LINEAR_SCRIPT`].
pub const STEP_SPEC: &str = "name = 'train'\n[python]\nscript = 'train.py'\nform = 'step'\n\
                             [training]\nepochs = 4\nglobal_batch = 16\ndata_shards = 4\n\
                             [checkpoints]\nfolder = 'checkpoints'\n";

impl ScriptJob {
    /// Like [`Self::new`], with [`STEP_SPEC`].
    #[must_use]
    pub fn with_step_form(script: &str) -> Option<Self> {
        let job = Self::new(script)?;
        job.write("train.toml", STEP_SPEC);
        fs::create_dir_all(job.path("data")).unwrap();
        Some(job)
    }

    /// [`LINEAR_SCRIPT`], followed by `code`.
    #[must_use]
    pub fn linear(code: &str) -> Option<Self> {
        Self::with_step_form(&format!("{LINEAR_SCRIPT}\n{code}\n"))
    }

    /// From now on, a file `data/STEP-CALL.kill` kills a worker at that collective.
    pub fn install_rank_faults(&self) {
        self.write("faults.py", include_str!("faults.py"));
        self.append("train.py", "\nimport faults\n");
    }

    /// Asserts that one worker gives the results of two, of which one is killed at this collective
    /// of this step. Both count from 0.
    pub fn assert_kill_changes_nothing(&self, step: u32, call: u32, flags: &str) {
        self.install_rank_faults();
        let reference = self.train(&format!("--workers 1 {flags}"));
        let kill = format!("data/{step}-{call}.kill");
        self.write(&kill, "");
        let summary = self.train(&format!("--workers 2 {flags}"));
        assert!(!self.path(&kill).exists());
        assert_same_results(&summary, &reference);
    }
}
