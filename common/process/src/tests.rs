//! Real processes. A test that needs a child with code of ours starts this test binary again, as `role_in_a_child`.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, test_kill_process};

use crate::sibling::beside;
use crate::{
    Child, MissingSibling, Orphaned, Spawner, die_with_parent, force_end_after, hear_end_requests,
    signal_process,
};

/// Far beyond what any step takes on a busy machine; a condition that is not met by then never will be.
const DEADLINE: Duration = Duration::from_secs(60);

const ROLE: &str = "CONVOY_PROCESS_TEST_ROLE";
const FOLDER: &str = "CONVOY_PROCESS_TEST_FOLDER";

#[test]
fn exit_code_is_told_in_words() {
    let (sender, receiver) = mpsc::channel();
    let child = Spawner::start()
        .unwrap()
        .spawn(shell("exit 3"), move |exit| {
            sender.send(exit.clone()).unwrap()
        })
        .unwrap();
    assert_eq!(child.wait().how, "exit code 3");
    assert!(!child.wait().clean);
    assert_eq!(receiver.recv_timeout(DEADLINE).unwrap(), child.wait());
}

#[test]
fn success_is_clean() {
    assert!(start(shell("exit 0")).wait().clean);
}

#[test]
fn signal_is_told_in_words() {
    let child = start(shell("kill -SEGV $$"));
    let how = child.wait().how;
    assert!(how.starts_with("killed by signal 11 (SIGSEGV)"), "{how}");
}

#[test]
fn process_of_somebody_else_is_signalled_by_its_id() {
    let child = start(shell("while :; do sleep 0.01; done"));
    signal_process(child.pid(), Signal::KILL).unwrap();
    assert_eq!(child.wait().how, "killed by signal 9 (SIGKILL)");
    let refused = signal_process(child.pid(), Signal::KILL).unwrap_err();
    let text = refused.to_string();
    assert!(text.contains(&child.pid().to_string()), "{text}");
    assert!(
        signal_process(0, Signal::KILL).is_err(),
        "a group is no process"
    );
}

#[test]
fn missing_program_is_named() {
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
fn stop_ends_a_child_that_obeys() {
    let folder = tempfile::tempdir().unwrap();
    let child = start(ready_then_wait("trap 'exit 9' TERM", folder.path()));
    eventually("the child is ready", || {
        folder.path().join("ready").exists()
    });
    assert_eq!(child.stop(DEADLINE).how, "exit code 9");
    assert!(
        !child.signal(Signal::TERM).unwrap(),
        "nothing is left to signal"
    );
}

#[test]
fn stop_kills_a_child_that_ignores_the_request() {
    let folder = tempfile::tempdir().unwrap();
    let child = start(ready_then_wait("trap '' TERM", folder.path()));
    eventually("the child is ready", || {
        folder.path().join("ready").exists()
    });
    assert_eq!(
        child.stop(Duration::ZERO).how,
        "killed by signal 9 (SIGKILL)"
    );
}

#[test]
fn child_stands_still_until_the_last_of_its_pauses_ends() {
    // A shell that starts something is never seen to stand still if that is stopped before it runs (vfork(2)).
    let child = start(shell("exec sleep 600"));
    let pause = || child.pause().unwrap().unwrap();
    let (long, short) = (pause(), pause());
    eventually("it stands still", || stands_still(&child));
    drop(short);
    assert!(stands_still(&child));
    drop(long);
    eventually("it goes on", || !stands_still(&child));
    child.signal(Signal::KILL).unwrap();
    assert_eq!(child.wait().how, "killed by signal 9 (SIGKILL)");
    assert!(child.pause().unwrap().is_none(), "nothing is left to pause");
}

#[test]
fn child_leaves_the_process_group_of_the_terminal() {
    let child = start(shell(
        "read _ _ _ _ group _ < /proc/$$/stat; test $group = $$",
    ));
    assert_eq!(child.wait().how, "exit code 0");
}

#[test]
fn child_outlives_the_spawner() {
    let folder = tempfile::tempdir().unwrap();
    let child = start(role("obedient", folder.path()));
    eventually("the child is ready", || {
        folder.path().join("ready").exists()
    });
    fs::write(folder.path().join("go"), "").unwrap();
    assert_eq!(child.wait().how, "exit code 0");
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
    assert_eq!(child.wait().how, "exit code 7");
}

#[test]
fn killed_parent_takes_its_children_along() {
    let folder = tempfile::tempdir().unwrap();
    let parent = start(role("parent", folder.path()));
    eventually("the grandchild is ready", || {
        folder.path().join("ready").exists()
    });
    let grandchild = fs::read_to_string(folder.path().join("ready")).unwrap();
    // The group of the parent does not hold the grandchild: only the kernel's signal can end it.
    parent.signal(Signal::KILL).unwrap();
    assert_eq!(parent.wait().how, "killed by signal 9 (SIGKILL)");
    eventually("the grandchild is gone", || !runs(grandchild.trim()));
}

/// `command` with these options of `env`, which handles signals before it becomes that.
fn by_env(options: &[&str], command: &Command) -> Command {
    let mut by_env = Command::new("env");
    by_env
        .args(options)
        .arg(command.get_program())
        .args(command.get_args())
        .envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .stdout(Stdio::null());
    by_env
}

/// Which of these signals a child hears that starts so.
fn heard(options: &[&str]) -> Vec<&'static str> {
    let folder = tempfile::tempdir().unwrap();
    let child = start(by_env(options, &role("patient", folder.path())));
    eventually("the child is ready", || {
        folder.path().join("ready").exists()
    });
    let left = |signal: &str| folder.path().join(format!("SIG{signal}"));
    let signals = ["HUP", "INT", "TERM"];
    for signal in signals {
        let pid = child.pid().to_string();
        let sent = Command::new("kill").args(["-s", signal, &pid]).status();
        assert!(sent.unwrap().success());
    }
    // It hears them in their order.
    eventually("the last signal is heard", || left("TERM").exists());
    let heard = signals.into_iter().filter(|signal| left(signal).exists());
    let heard = heard.collect();
    child.signal(Signal::TERM).unwrap();
    assert_eq!(child.wait().how, "exit code 0");
    heard
}

#[test]
fn child_leaves_the_signals_of_others_to_its_parent() {
    assert_eq!(heard(&["--default-signal=HUP,INT"]), ["HUP", "INT", "TERM"]);
}

#[test]
fn what_a_terminal_sends_stays_ignored_where_it_was_from_the_start() {
    let in_background = ["--default-signal=HUP", "--ignore-signal=INT"];
    assert_eq!(heard(&in_background), ["HUP", "TERM"]);
    assert_eq!(heard(&["--ignore-signal=HUP,INT"]), ["TERM"]);
}

#[test]
fn child_of_a_dead_parent_is_told_to_leave() {
    let exit = start(role("orphan", Path::new("/"))).wait();
    assert_eq!(exit.how, "exit code 0", "the role checks the error");
}

#[test]
fn process_that_hangs_on_its_way_out_is_ended() {
    let exit = start(role("hanging", Path::new("/"))).wait();
    assert_eq!(exit.how, "killed by signal 9 (SIGKILL)");
}

#[test]
fn first_process_of_a_container_is_ended_too() {
    let container = ["--map-root-user", "--pid", "--fork", "--kill-child"];
    let tried = Command::new("unshare").args(container).arg("true").status();
    if !tried.is_ok_and(|status| status.success()) {
        convoy_skip::say_skipped("`unshare` may not begin a container here");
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
    let exit = unshare.wait_for(DEADLINE);
    // Whoever does not hear its own signal hears this one.
    let _ = unshare.signal(Signal::KILL);
    let exit = exit.expect("the first process ends");
    assert!(exit.how.starts_with("killed by signal"), "{exit}");
}

#[test]
fn sibling_is_found_only_when_it_can_run() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("convoy");
    fs::copy("/bin/sh", folder.path().join("convoy-agent")).unwrap();
    fs::write(folder.path().join("convoy-worker"), "no program").unwrap();
    assert_eq!(
        beside(&own, "convoy-agent").unwrap(),
        folder.path().join("convoy-agent")
    );
    for name in ["convoy-worker", "convoy-absent"] {
        let error = beside(&own, name).unwrap_err();
        assert!(matches!(error, MissingSibling::NotThere { .. }));
        assert!(
            error.to_string().contains("cargo xtask quickstart"),
            "{error}"
        );
    }
}

/// Not a test of its own: what the children of the tests above run.
#[test]
fn role_in_a_child() {
    let Ok(role) = std::env::var(ROLE) else {
        return;
    };
    let folder = PathBuf::from(std::env::var(FOLDER).unwrap());
    let parent = std::env::var("PARENT").unwrap().parse().unwrap();
    match role.as_str() {
        "parent" => {
            die_with_parent(parent, Signal::KILL).unwrap();
            let _child = start(self::role("child", &folder));
            wait_forever();
        }
        "child" => {
            die_with_parent(parent, Signal::KILL).unwrap();
            announce(&folder);
            wait_forever();
        }
        "obedient" => {
            die_with_parent(parent, Signal::KILL).unwrap();
            announce(&folder);
            eventually("the test says go", || folder.join("go").exists());
        }
        "patient" => {
            die_with_parent(parent, Signal::KILL).unwrap();
            let (told, requests) = mpsc::channel();
            hear_end_requests(move |request| told.send(request).unwrap()).unwrap();
            announce(&folder);
            let others = requests
                .iter()
                .take_while(|request| !request.counts_for_child_of(Some(parent)));
            for request in others {
                fs::write(folder.join(request.signal.to_string()), "").unwrap();
            }
        }
        "orphan" => {
            let error = die_with_parent(u32::MAX, Signal::KILL).unwrap_err();
            assert!(
                matches!(
                    error,
                    Orphaned::ParentGone {
                        expected: u32::MAX,
                        ..
                    }
                ),
                "{error}"
            );
        }
        "hanging" => {
            force_end_after(Duration::ZERO).unwrap();
            wait_forever();
        }
        unknown => panic!("no role {unknown}"),
    }
}

fn announce(folder: &Path) {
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

/// A shell that runs `setup`, says that it is ready, and waits for a signal.
fn ready_then_wait(setup: &str, folder: &Path) -> Command {
    let mut command = shell(&format!("{setup}; : > ready; while :; do sleep 0.01; done"));
    command.current_dir(folder);
    command
}

/// This test binary in another role. The shell takes the arguments of the spawner away from the test harness.
fn role(name: &str, folder: &Path) -> Command {
    let script = r#"export PARENT=$2; exec "$0" --exact tests::role_in_a_child --nocapture"#;
    let mut command = shell(script);
    command
        .arg(std::env::current_exe().unwrap())
        .stdout(Stdio::null())
        .env(ROLE, name)
        .env(FOLDER, folder);
    command
}

fn stands_still(child: &Child) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", child.pid())).unwrap();
    stat.rsplit(')').next().unwrap().starts_with(" T")
}

fn runs(pid: &str) -> bool {
    let number = Pid::from_raw(pid.parse().unwrap()).unwrap();
    // A zombie has ended; who inherited it decides when it vanishes.
    test_kill_process(number).is_ok()
        && fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
            !stat
                .rsplit(')')
                .next()
                .is_some_and(|rest| rest.starts_with(" Z"))
        })
}

fn eventually(what: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < DEADLINE, "never happened: {what}");
        thread::sleep(Duration::from_millis(2));
    }
}
