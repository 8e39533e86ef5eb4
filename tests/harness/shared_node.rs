//! A cluster whose one node is shared by an admin and a member. Both work on the node's host.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::{
    Daemon, IMAGES, Team, binary, eventually, report_forbidden, report_unsupported, write_dataset,
};

const COORDINATOR_HOST: u8 = 1;
const NODE_HOST: u8 = 2;

/// Who runs a command.
#[derive(Clone, Copy, Debug)]
pub enum User {
    Admin,
    Member,
    /// Exists only once a test has added and logged in this user.
    OtherMember,
}

/// The node's `work_dir` is `work` in its host's folder, and the default dataset is in `data`.
pub struct SharedNode {
    // Stops before its host disappears.
    agent: Option<Daemon>,
    team: Team,
}

impl SharedNode {
    /// Joins the node with these further lines in its configuration, but does not start it. Returns
    /// `None` and reports a skip if this machine forbids namespaces.
    ///
    /// # Panics
    /// If a command fails.
    #[must_use]
    pub fn join(settings: &str) -> Option<Self> {
        // Below /tmp, a sandbox's folders would inherit its rights on its own /tmp.
        let mut team = Team::new_in(NODE_HOST, Path::new("/var/tmp"))?;
        team.start(COORDINATOR_HOST, "convoy cluster init");
        let join = team.wait_for_line(COORDINATOR_HOST, ".node.");
        team.wait_for_line(COORDINATOR_HOST, "coordinator listens");
        let node = Self { agent: None, team };
        write_dataset(&node.path("data"), IMAGES);
        node.write(
            "agent.toml",
            &format!(
                "node_id = 'shared'\ncoordinators = ['http://10.0.0.1:7700']\ninterface = 'eth0'\n\
                 work_dir = 'work'\ncredentials = 'credentials'\n{settings}\n"
            ),
        );
        node.team
            .run(NODE_HOST, &format!("{join} --config agent.toml"));
        for (user, line) in [
            (User::Admin, "convoy user add root --role admin"),
            (User::Member, "convoy user add ada"),
        ] {
            node.run(user, &node.team.run(COORDINATOR_HOST, line));
        }
        Some(node)
    }

    /// Starts the agent by a shell script, in which `"$@"` is its command line.
    pub fn start(&mut self, script: &str, configure: impl FnOnce(&mut Command)) {
        let mut command = self.team.network().host(NODE_HOST).command(Path::new("sh"));
        command
            .args(["-ec", script, "sh"])
            .arg(binary("convoy-agent"))
            .args(["--config", "agent.toml"]);
        configure(&mut command);
        self.agent = Some(Daemon::start(command, &self.path("agent.log")));
        eventually("the node to take workers", || {
            let node = &self.json("convoy nodes")["nodes"][0];
            node["state"] == "alive" && !node["load"].is_null()
        });
    }

    /// # Panics
    /// If the agent was not started.
    #[must_use]
    pub fn agent_pid(&self) -> u32 {
        self.agent.as_ref().expect("it was started").pid()
    }

    /// A file in the host's folder, as the test sees it.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.team
            .network()
            .host(NODE_HOST)
            .outer_folder()
            .join(name)
    }

    /// The host's folder, as its processes see it.
    #[must_use]
    pub fn host_folder(&self) -> &Path {
        self.team.network().host(NODE_HOST).inner_folder()
    }

    /// # Panics
    /// If the file can't be written.
    pub fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.with_file_name("")).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Returns whether the command succeeded, and its stdout and stderr.
    ///
    /// # Panics
    /// If it can't be started.
    #[must_use]
    pub fn try_run(&self, user: User, line: &str) -> (bool, [String; 2]) {
        let logins = self.host_folder().join(format!("{user:?}"));
        let mut command = self.team.command(NODE_HOST, line);
        let output = command.env("XDG_CONFIG_HOME", logins).output().unwrap();
        let texts = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        (
            output.status.success(),
            texts.map(|text| text.trim().to_owned()),
        )
    }

    /// Returns the command's stdout.
    ///
    /// # Panics
    /// If it fails.
    pub fn run(&self, user: User, line: &str) -> String {
        let (success, [stdout, stderr]) = self.try_run(user, line);
        assert!(success, "{line}: {stdout}\n{stderr}");
        stdout
    }

    /// The JSON that the command prints for the admin.
    #[must_use]
    pub fn json(&self, line: &str) -> Value {
        let (_, [stdout, _]) = self.try_run(User::Admin, &format!("{line} -o json"));
        serde_json::from_str(&stdout).unwrap_or_default()
    }

    /// Reports a skip and returns false if this machine can't build a sandbox. Panics if the node
    /// has none for another reason.
    #[must_use]
    pub fn has_sandbox(&self) -> bool {
        let nodes = self.json("convoy nodes");
        let Some(error) = nodes["nodes"][0]["sandbox_error"].as_str() else {
            return true;
        };
        let reason = format!("this machine has no sandbox: {error}");
        if error.contains("Landlock") {
            report_unsupported(&reason);
        } else {
            let lacks_privileges = error.contains("user namespace") || error.contains("/proc");
            assert!(lacks_privileges, "{error}");
            report_forbidden(&reason);
        }
        false
    }

    /// Waits for a job to end, and returns its description.
    #[must_use]
    pub fn wait_for_end(&self, job: &str) -> Value {
        let mut description = Value::Null;
        eventually(&format!("{job} to end"), || {
            description = self.json(&format!("convoy describe {job}"));
            description["state"] == "finished" || description["state"] == "failed"
        });
        description
    }

    /// Waits for a job to finish, and returns the hash of its weights.
    ///
    /// # Panics
    /// If it fails.
    #[must_use]
    pub fn weights(&self, job: &str) -> String {
        let description = self.wait_for_end(job);
        assert_eq!(
            description["state"], "finished",
            "{}",
            description["reason"]
        );
        let last = description["checkpoints"]
            .as_array()
            .and_then(|all| all.last());
        last.unwrap()["weights_sha256"].as_str().unwrap().to_owned()
    }
}
