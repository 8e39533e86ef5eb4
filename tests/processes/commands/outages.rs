//! Tests of commands whose coordinator or agent is down for a while.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{Daemon, Run, Site, binary, eventually, signal};

/// A command that counts its runs, and ends when the test lets it.
struct Gated {
    site: Site,
    gate: PathBuf,
    runs: PathBuf,
}

impl Gated {
    /// Writes `run.sh`, which ends with `last_line`.
    fn new(last_line: &str) -> Self {
        let site = Site::start(&["n1"]);
        let gate = site.node("gate");
        let runs = site.node("runs");
        let script = format!(
            "echo run >> {}; echo ready; until [ -e {} ]; do sleep 0.05; done; {last_line}",
            runs.display(),
            gate.display()
        );
        fs::write(site.laptop().join("run.sh"), script).unwrap();
        Self { site, gate, runs }
    }

    /// Starts the command, and returns the pid of its supervisor.
    fn submit(&self, flags: &str) -> u32 {
        let line = format!("exec --detach {flags} sh run.sh");
        self.site.convoy(&line).unwrap();
        let is_running = |view: &serde_json::Value| view["state"] == "running";
        let view = self.site.wait_for_job("run-1", "the start", is_running);
        eventually("the script to start", || self.runs.exists());
        let pid = view["workers"][0]["pid"].as_u64().unwrap();
        pid.try_into().unwrap()
    }

    fn open_gate(&self) {
        fs::write(&self.gate, "").unwrap();
    }

    /// Lets the command end while no coordinator runs, and then restarts the agent.
    fn end_between_restarts(&mut self) {
        self.site.kill_coordinator();
        self.open_gate();
        eventually("the agent to see the exit", || {
            self.site.agent_log("n1").contains("ended")
        });
        let agent = self.site.agent_pid("n1");
        signal(agent, "INT");
        eventually("the agent to exit", || has_exited(agent));
        self.site.restart_coordinator();
        self.restart_agent();
    }

    fn restart_agent(&mut self) {
        self.site.kill("n1");
        self.site.add_nodes(&["n1"], &[]);
    }

    fn wait_for_state(&self, state: &str) -> serde_json::Value {
        self.site
            .wait_for_job("run-1", "the end", |view| view["state"] == state)
    }

    fn count_runs(&self) -> usize {
        fs::read_to_string(&self.runs).unwrap().lines().count()
    }
}

fn wait_for_pid(file: &Path) -> u32 {
    let read = || fs::read_to_string(file).ok()?.trim().parse().ok();
    eventually("the child to start", || read().is_some());
    read().unwrap()
}

/// Also true of a process that its parent has not reaped.
fn has_exited(pid: u32) -> bool {
    !Path::new(&format!("/proc/{pid}/exe")).exists()
}

#[test]
#[ignore = "restarts a coordinator and an agent"]
fn long_exit_code_that_was_never_reported_survives_a_restart_of_the_agent() {
    for (code, state) in [(0, "finished"), (7, "failed")] {
        let mut command = Gated::new(&format!("exit {code}"));
        command.submit("--resumable");
        command.end_between_restarts();
        let view = command.wait_for_state(state);
        assert_eq!(view["command"]["exit_code"], code, "{view}");
        assert_eq!(command.count_runs(), 1);
    }
}

#[test]
fn command_that_succeeds_while_its_agent_is_frozen_does_not_run_again() {
    let mut command = Gated::new("true");
    let supervisor = command.submit("--resumable");
    signal(command.site.agent_pid("n1"), "STOP");
    command.open_gate();
    eventually("the supervisor to exit", || has_exited(supervisor));
    command.restart_agent();
    command.wait_for_state("finished");
    assert_eq!(command.count_runs(), 1);
}

#[test]
fn restarted_agent_kills_what_outlived_its_predecessor_and_the_supervisor() {
    let mut command = Gated::new("setsid sleep 1000 & echo $! > $CHILD; wait");
    let child_file = command.site.node("child");
    command.open_gate();
    let supervisor = command.submit(&format!("--env CHILD={}", child_file.display()));
    let child = wait_for_pid(&child_file);

    // As `pkill -9 convoy-agent` does, which also matches the supervisor.
    signal(command.site.agent_pid("n1"), "STOP");
    signal(supervisor, "KILL");
    command.restart_agent();
    eventually("the child to be killed", || has_exited(child));
    let reason = command.wait_for_state("failed")["reason"].to_string();
    assert!(reason.contains("its agent restarted"), "{reason}");
}

#[test]
fn health_check_ends_with_a_killed_agent() {
    let site = Site::start(&[]);
    let (config, child_file) = (site.node("agent.toml"), site.node("child"));
    let settings = format!(
        "node_id = 'n1'\ncoordinators = ['{}']\nslots = 1\nwork_dir = {:?}\n\
         health_check = 'setsid sleep 1000 & echo $! > {}; wait'",
        site.endpoints(),
        site.node("n1"),
        child_file.display()
    );
    fs::write(&config, settings).unwrap();
    let mut command = Command::new(binary("convoy-agent"));
    command.arg("--config").arg(config);
    let agent = Daemon::start(command, &site.node("agent.log"));
    let child = wait_for_pid(&child_file);
    drop(agent);
    eventually("the child to be killed", || has_exited(child));
}

#[test]
#[ignore = "waits until calls to the coordinator time out"]
fn long_exec_follows_its_command_through_an_outage_of_the_coordinator() {
    let mut command = Gated::new("echo last line; exit 7");
    let exec = command.site.command("exec sh run.sh");
    let mut exec = Run::start(exec, &command.site.laptop());
    exec.wait_for_line("ready");
    command.site.kill_coordinator();
    command.open_gate();
    exec.wait_for_line_with("will keep trying");
    command.site.restart_coordinator();
    let outcome = exec.wait();
    assert_eq!(outcome.code, Some(7), "{}", outcome.text);
    assert!(outcome.text.contains("last line"), "{}", outcome.text);
}
