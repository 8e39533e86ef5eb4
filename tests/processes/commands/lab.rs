//! A coordinator and two nodes with two slots each. An admin and a member work in a project's
//! folder on the coordinator's host.

use std::fs;
use std::path::{Path, PathBuf};

use convoy_common::command::WORKING_FOLDER;
pub(super) use harness::User;
use harness::{Team, binary, eventually, files_below, report_unsupported};
use serde_json::Value;

pub(super) const LOGIN_HOST: u8 = 1;
pub(super) const NODE_HOSTS: [u8; 2] = [2, 3];

pub(super) struct Lab {
    pub(super) team: Team,
}

pub(super) struct Ended {
    pub(super) code: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Lab {
    /// Returns `None` and reports a skip without namespaces or a sandbox.
    pub(super) fn start() -> Option<Self> {
        // Below /tmp, a sandbox's folders would inherit its rights on its own /tmp.
        let mut team = Team::new_in(3, Path::new("/var/tmp"))?;
        team.start(LOGIN_HOST, "convoy cluster init");
        let join = team.wait_for_line(LOGIN_HOST, ".node.");
        team.wait_for_line(LOGIN_HOST, "coordinator listens");
        for host in NODE_HOSTS {
            team.start(host, &format!("{join} --name gpu-{host} --slots 2"));
        }
        let lab = Self { team };
        fs::create_dir_all(lab.path("")).unwrap();
        for (user, arguments) in [(User::Admin, "root --role admin"), (User::Member, "ada")] {
            let login = lab
                .team
                .run(LOGIN_HOST, &format!("convoy user add {arguments}"));
            lab.run(user, login.trim().strip_prefix("convoy").unwrap());
        }
        let mut nodes = Value::Null;
        eventually("both nodes to report their load", || {
            nodes = lab.team.json(LOGIN_HOST, "convoy nodes")["nodes"].take();
            !nodes[0]["load"].is_null() && !nodes[1]["load"].is_null()
        });
        if let Some(error) = nodes[0]["sandbox_error"].as_str() {
            report_unsupported(&format!("this machine has no sandbox: {error}"));
            return None;
        }
        Some(lab)
    }

    /// A file in the project's folder, as the test sees it.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.team
            .network()
            .host(LOGIN_HOST)
            .outer_folder()
            .join("project")
            .join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).with_file_name("")).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(super) fn convoy(&self, user: User, arguments: &str) -> Ended {
        let host = self.team.network().host(LOGIN_HOST);
        let mut command = host.command(Path::new("env"));
        command
            .arg("--chdir=project")
            .arg(binary("convoy"))
            .args(arguments.split_whitespace());
        for variable in ["XDG_CONFIG_HOME", "XDG_CACHE_HOME"] {
            command.env(variable, host.inner_folder().join(format!("{user:?}")));
        }
        let output = command.output().unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        Ended {
            code: output.status.code(),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        }
    }

    /// Returns the standard output of a command that must succeed.
    pub(super) fn run(&self, user: User, arguments: &str) -> String {
        let Ended {
            code,
            stdout,
            stderr,
        } = self.convoy(user, arguments);
        assert_eq!(code, Some(0), "{arguments}: {stdout}\n{stderr}");
        stdout
    }

    pub(super) fn describe(&self, job: &str) -> Value {
        self.team
            .json(LOGIN_HOST, &format!("convoy describe {job}"))
    }

    pub(super) fn await_output(&self, job: &str, phrase: &str, times: usize) {
        eventually(&format!("{job} to print {phrase:?}"), || {
            let logs = self.convoy(User::Admin, &format!("logs {job}")).stdout;
            logs.matches(phrase).count() == times
        });
    }

    pub(super) fn await_end(&self, job: &str) -> Value {
        eventually(&format!("{job} to end"), || {
            !self.describe(job)["ended_unix_ms"].is_null()
        });
        self.describe(job)
    }

    pub(super) fn has_file_on_a_node(&self, job: &str, name: &str) -> bool {
        let end = Path::new(job).join(WORKING_FOLDER).join(name);
        let hosts = NODE_HOSTS.map(|host| self.team.network().host(host));
        let mut files = hosts
            .iter()
            .flat_map(|host| files_below(host.outer_folder()));
        files.any(|file| file.ends_with(&end))
    }
}
