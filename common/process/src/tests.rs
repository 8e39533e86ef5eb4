//! Tests with real child processes. When a child must run this crate's code, the test binary
//! re-executes itself and runs `role_in_a_child`.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, test_kill_process};

use crate::sibling::find_next_to;
use crate::{
    Child, ParentDeathError, SiblingError, Spawner, die_with_parent, force_exit_after,
    listen_for_shutdown, signal_process,
};

/// Far beyond what any step takes on a busy machine; a condition that is not met by then never will
/// be.
const DEADLINE: Duration = Duration::from_secs(60);

const ROLE_VARIABLE: &str = "CONVOY_PROCESS_TEST_ROLE";
const FOLDER_VARIABLE: &str = "CONVOY_PROCESS_TEST_FOLDER";

#[test]
fn exit_code_is_described() {
    let (sender, receiver) = mpsc::channel();
    let child = Spawner::start()
        .unwrap()
        .spawn(shell("exit 3"), move |exit| {
            sender.send(exit.clone()).unwrap()
        })
        .unwrap();
    assert_eq!(child.wait().message, "exit code 3");
    assert!(!child.wait().success);
    assert_eq!(receiver.recv_timeout(DEADLINE).unwrap(), child.wait());
}

#[test]
fn exit_code_zero_is_success() {
    assert!(start(shell("exit 0")).wait().success);
}

#[test]
fn fatal_signal_is_described() {
    let child = start(shell("kill -SEGV $$"));
    let message = child.wait().message;
    assert!(
        message.starts_with("killed by signal 11 (SIGSEGV)"),
        "{message}"
    );
}

#[test]
fn process_can_be_signalled_by_pid() {
    let child = start(shell("while :; do sleep 0.01; done"));
    signal_process(child.pid(), Signal::KILL).unwrap();
    assert_eq!(child.wait().message, "killed by signal 9 (SIGKILL)");
    let error = signal_process(child.pid(), Signal::KILL).unwrap_err();
    let text = error.to_string();
    assert!(text.contains(&child.pid().to_string()), "{text}");
    assert!(
        signal_process(0, Signal::KILL).is_err(),
        "a group is no process"
    );
}

#[test]
fn spawn_error_names_the_missing_program() {
    let error = Spawner::start()
        .unwrap()
        .spawn(Command::new("/nowhere/convoy-worker"), |_| ())
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot start /nowhere/convoy-worker: No such file or directory (os error 2)"
    );
}

#[test]
fn stop_lets_a_child_exit_on_sigterm() {
    let folder = tempfile::tempdir().unwrap();
    let child = start(ready_then_wait("trap 'exit 9' TERM", folder.path()));
    eventually("the child is ready", || {
        folder.path().join("ready").exists()
    });
    assert_eq!(child.stop(DEADLINE).message, "exit code 9");
    assert!(
        !child.signal(Signal::TERM).unwrap(),
        "nothing is left to signal"
    );
}

#[test]
fn stop_kills_a_child_that_ignores_sigterm() {
    let folder = tempfile::tempdir().unwrap();
    let child = start(ready_then_wait("trap '' TERM", folder.path()));
    eventually("the child is ready", || {
        folder.path().join("ready").exists()
    });
    assert_eq!(
        child.stop(Duration::ZERO).message,
        "killed by signal 9 (SIGKILL)"
    );
}

#[test]
fn child_stays_stopped_until_its_last_pause_guard_is_dropped() {
    // Use `exec`: a shell blocked in vfork(2) never shows as stopped if its child is stopped first.
    let child = start(shell("exec sleep 600"));
    let pause = || child.pause().unwrap().unwrap();
    let (long, short) = (pause(), pause());
    eventually("it stands still", || is_stopped(&child));
    drop(short);
    assert!(is_stopped(&child));
    drop(long);
    eventually("it goes on", || !is_stopped(&child));
    child.signal(Signal::KILL).unwrap();
    assert_eq!(child.wait().message, "killed by signal 9 (SIGKILL)");
    assert!(child.pause().unwrap().is_none(), "nothing is left to pause");
}

#[test]
fn child_leaves_the_process_group_of_the_terminal() {
    let child = start(shell(
        "read _ _ _ _ group _ < /proc/$$/stat; test $group = $$",
    ));
    assert_eq!(child.wait().message, "exit code 0");
}

#[test]
fn child_outlives_the_spawner() {
    let folder = tempfile::tempdir().unwrap();
    let child = start(role("obedient", folder.path()));
    eventually("the child is ready", || {
        folder.path().join("ready").exists()
    });
    fs::write(folder.path().join("go"), "").unwrap();
    assert_eq!(child.wait().message, "exit code 0");
}

#[test]
fn child_reads_the_input_that_it_was_given() {
    let (reader, mut writer) = std::io::pipe().unwrap();
    let mut command = shell("read line; exit $line");
    command.stdin(reader);
    let child = Spawner::start()
        .unwrap()
        .spawn_with_input(command, |_| {})
        .unwrap();
    writeln!(writer, "7").unwrap();
    assert_eq!(child.wait().message, "exit code 7");
}

#[test]
fn killing_the_parent_kills_its_children() {
    let folder = tempfile::tempdir().unwrap();
    let parent = start(role("parent", folder.path()));
    eventually("the grandchild is ready", || {
        folder.path().join("ready").exists()
    });
    let grandchild = fs::read_to_string(folder.path().join("ready")).unwrap();
    // The grandchild is in another process group, so only the parent-death signal can kill it.
    parent.signal(Signal::KILL).unwrap();
    assert_eq!(parent.wait().message, "killed by signal 9 (SIGKILL)");
    eventually("the grandchild is gone", || !is_running(grandchild.trim()));
}

/// Runs `command` through `env`, whose `options` set the initial signal dispositions.
fn wrap_in_env(options: &[&str], command: &Command) -> Command {
    let mut wrapper = Command::new("env");
    wrapper
        .args(options)
        .arg(command.get_program())
        .args(command.get_args())
        .envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .stdout(Stdio::null());
    wrapper
}

/// Sends HUP, INT and TERM to a child started with these `env` options. Returns the ones it
/// received.
fn received_signals(options: &[&str]) -> Vec<&'static str> {
    let folder = tempfile::tempdir().unwrap();
    let child = start(wrap_in_env(options, &role("patient", folder.path())));
    eventually("the child is ready", || {
        folder.path().join("ready").exists()
    });
    let marker = |signal: &str| folder.path().join(format!("SIG{signal}"));
    let signals = ["HUP", "INT", "TERM"];
    for signal in signals {
        let pid = child.pid().to_string();
        let sent = Command::new("kill").args(["-s", signal, &pid]).status();
        assert!(sent.unwrap().success());
    }
    // Signals are handled in order, so TERM comes last.
    eventually("the last signal is heard", || marker("TERM").exists());
    let received = signals.into_iter().filter(|signal| marker(signal).exists());
    let received = received.collect();
    child.signal(Signal::TERM).unwrap();
    assert_eq!(child.wait().message, "exit code 0");
    received
}

#[test]
fn child_survives_signals_not_sent_by_its_parent() {
    assert_eq!(
        received_signals(&["--default-signal=HUP,INT"]),
        ["HUP", "INT", "TERM"]
    );
}

#[test]
fn terminal_signals_ignored_at_startup_stay_ignored() {
    let in_background = ["--default-signal=HUP", "--ignore-signal=INT"];
    assert_eq!(received_signals(&in_background), ["HUP", "TERM"]);
    assert_eq!(received_signals(&["--ignore-signal=HUP,INT"]), ["TERM"]);
}

#[test]
fn die_with_parent_fails_if_the_parent_is_already_dead() {
    let exit = start(role("orphan", Path::new("/"))).wait();
    assert_eq!(exit.message, "exit code 0", "the role checks the error");
}

#[test]
fn hanging_shutdown_is_killed() {
    let exit = start(role("hanging", Path::new("/"))).wait();
    assert_eq!(exit.message, "killed by signal 9 (SIGKILL)");
}

#[test]
fn forced_exit_works_for_pid_1_of_a_container() {
    let container = ["--map-root-user", "--pid", "--fork", "--kill-child"];
    let probe = Command::new("unshare").args(container).arg("true").status();
    if !probe.is_ok_and(|status| status.success()) {
        convoy_skip::report_forbidden("`unshare` may not begin a container here");
        return;
    }
    let hanging = role("hanging", Path::new("/"));
    let variables = hanging.get_envs();
    let mut command = Command::new("unshare");
    command
        .args(container)
        .arg(hanging.get_program())
        .args(hanging.get_args())
        .envs(variables.filter_map(|(name, value)| Some((name, value?))))
        .stdout(Stdio::null());
    let unshare = start(command);
    let exit = unshare.wait_timeout(DEADLINE);
    // Clean up in case the process survived its own signal.
    let _ = unshare.signal(Signal::KILL);
    let exit = exit.expect("the first process ends");
    assert!(exit.message.starts_with("killed by signal"), "{exit}");
}

#[test]
fn sibling_is_found_only_when_it_can_run() {
    let folder = tempfile::tempdir().unwrap();
    let current_exe = folder.path().join("convoy");
    fs::copy("/bin/sh", folder.path().join("convoy-agent")).unwrap();
    fs::write(folder.path().join("convoy-worker"), "no program").unwrap();
    assert_eq!(
        find_next_to(&current_exe, "convoy-agent").unwrap(),
        folder.path().join("convoy-agent")
    );
    for name in ["convoy-worker", "convoy-absent"] {
        let error = find_next_to(&current_exe, name).unwrap_err();
        assert!(matches!(error, SiblingError::NotFound { .. }));
        assert!(
            error.to_string().contains("cargo xtask quickstart"),
            "{error}"
        );
    }
}

/// Not a real test: the entry point of the child processes.
#[test]
fn role_in_a_child() {
    let Ok(role) = std::env::var(ROLE_VARIABLE) else {
        return;
    };
    let folder = PathBuf::from(std::env::var(FOLDER_VARIABLE).unwrap());
    let parent = std::env::var("PARENT").unwrap().parse().unwrap();
    match role.as_str() {
        "parent" => {
            die_with_parent(parent, Signal::KILL).unwrap();
            let _child = start(self::role("child", &folder));
            wait_forever();
        }
        "child" => {
            die_with_parent(parent, Signal::KILL).unwrap();
            signal_ready(&folder);
            wait_forever();
        }
        "obedient" => {
            die_with_parent(parent, Signal::KILL).unwrap();
            signal_ready(&folder);
            eventually("the test says go", || folder.join("go").exists());
        }
        "patient" => {
            die_with_parent(parent, Signal::KILL).unwrap();
            let (sender, requests) = mpsc::channel();
            listen_for_shutdown(move |request| sender.send(request).unwrap()).unwrap();
            signal_ready(&folder);
            let foreign_requests = requests
                .iter()
                .take_while(|request| !request.applies_to_child_of(Some(parent)));
            for request in foreign_requests {
                fs::write(folder.join(request.signal.to_string()), "").unwrap();
            }
        }
        "orphan" => {
            let error = die_with_parent(u32::MAX, Signal::KILL).unwrap_err();
            assert!(
                matches!(
                    error,
                    ParentDeathError::ParentGone {
                        expected: u32::MAX,
                        ..
                    }
                ),
                "{error}"
            );
        }
        "hanging" => {
            force_exit_after(Duration::ZERO).unwrap();
            wait_forever();
        }
        unknown => panic!("no role {unknown}"),
    }
}

fn signal_ready(folder: &Path) {
    let partial = folder.join("partial");
    fs::write(&partial, std::process::id().to_string()).unwrap();
    fs::rename(partial, folder.join("ready")).unwrap();
}

fn wait_forever() -> ! {
    loop {
        thread::park();
    }
}

fn start(command: Command) -> Child {
    Spawner::start().unwrap().spawn(command, |_| ()).unwrap()
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]);
    command
}

/// A shell that runs `setup`, creates the file `ready`, and waits for a signal.
fn ready_then_wait(setup: &str, folder: &Path) -> Command {
    let mut command = shell(&format!("{setup}; : > ready; while :; do sleep 0.01; done"));
    command.current_dir(folder);
    command
}

/// Runs this test binary in role `name`. The shell hides the spawner's arguments from the test
/// harness.
fn role(name: &str, folder: &Path) -> Command {
    let script = r#"export PARENT=$2; exec "$0" --exact tests::role_in_a_child --nocapture"#;
    let mut command = shell(script);
    command
        .arg(std::env::current_exe().unwrap())
        .stdout(Stdio::null())
        .env(ROLE_VARIABLE, name)
        .env(FOLDER_VARIABLE, folder);
    command
}

fn is_stopped(child: &Child) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", child.pid())).unwrap();
    stat.rsplit(')').next().unwrap().starts_with(" T")
}

fn is_running(pid: &str) -> bool {
    let number = Pid::from_raw(pid.parse().unwrap()).unwrap();
    // A zombie counts as exited; its new parent decides when to reap it.
    test_kill_process(number).is_ok()
        && fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
            !stat
                .rsplit(')')
                .next()
                .is_some_and(|rest| rest.starts_with(" Z"))
        })
}

fn eventually(description: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < DEADLINE,
            "never happened: {description}"
        );
        thread::sleep(Duration::from_millis(2));
    }
}
