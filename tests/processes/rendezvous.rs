//! `convoy run` and `convoy bench` with `--nnodes`, on hosts of their own that share no folder.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use harness::{IMAGES, Network, Run, binary, dataset, signal};
use serde_json::Value;
use tempfile::TempDir;

use super::ENDLESS;

const RUN: &str = "run job.toml --summary summary.json --plain";

struct Hosts {
    network: Network,
    _folder: TempDir,
}

impl Hosts {
    /// Each with the secret, the data, and a spec for up to three workers.
    fn new(count: u8, epochs: u32) -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let network = Network::new(count, folder.path())?;
        let spec = harness::spec(epochs)
            .replace("shards = 2", "shards = 3")
            .replace("max_workers = 2", "max_workers = 3");
        for host in (1..=count).map(|number| network.host(number).outside()) {
            dataset(&host.join("data"), IMAGES);
            fs::write(host.join("job.toml"), &spec).unwrap();
            write_key(host, 0);
        }
        Some(Self {
            network,
            _folder: folder,
        })
    }

    fn alone(&self, number: u8, line: &str) -> Run {
        let host = self.network.host(number);
        let mut command = host.command(Path::new("unshare"));
        command.args(["--uts", "sh", "-c", "hostname \"$0\" && exec \"$@\""]);
        command
            .arg(format!("n{number}"))
            .arg(binary("convoy"))
            .args(line.split(' '));
        Run::start(command, host.outside())
    }

    /// The nodes meet at host `at`.
    fn start(&self, number: u8, at: u8, line: &str) -> Run {
        let endpoint = self.network.host(at).address();
        self.alone(
            number,
            &format!("{line} --rdzv-endpoint {endpoint} --cluster-key key"),
        )
    }

    fn json(&self, number: u8, file: &str) -> Value {
        let file = self.network.host(number).outside().join(file);
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
    }
}

fn write_key(folder: &Path, first: u8) {
    let file = folder.join("key");
    let _ = fs::remove_file(&file);
    fs::write(&file, Vec::from_iter(first..first + 32)).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o400)).unwrap();
}

fn ends_with(run: Run, code: i32) -> String {
    let ended = run.wait();
    assert_eq!(ended.code, Some(code), "{}", ended.text);
    ended.text
}

#[test]
fn nodes_that_meet_train_one_job_with_the_weights_of_one_machine_and_turn_strangers_away() {
    let Some(hosts) = Hosts::new(3, 2) else {
        return;
    };
    let line = format!("{RUN} --nnodes 2 --nproc-per-node 2");
    let first = hosts.start(1, 1, &line);
    let stranger = hosts.network.host(3).outside();
    let images = stranger.join("data/train-images-idx3-ubyte");
    let mut pixels = fs::read(&images).unwrap();
    pixels[1_000] ^= 1;
    fs::write(images, pixels).unwrap();
    assert!(ends_with(hosts.start(3, 1, &line), 1).contains("n3 has other data"));
    fs::write(stranger.join("job.toml"), harness::spec(1)).unwrap();
    assert!(ends_with(hosts.start(3, 1, &line), 1).contains("another spec"));
    write_key(stranger, 1);
    assert!(ends_with(hosts.start(3, 1, &line), 1).contains("another secret"));

    let second = ends_with(hosts.start(2, 1, &line), 0);
    let first = ends_with(first, 0);
    assert!(
        first.contains("only 3 of 4 slots are used, as training.data_shards = 3"),
        "{first}"
    );
    assert!(
        first.contains("generation 1 begins with 3 workers") && !second.contains("generation 1")
    );
    let together = hosts.json(2, "summary.json");
    ends_with(hosts.alone(1, &format!("{RUN} --workers 1")), 0);
    let alone = hosts.json(1, "summary.json");
    assert_eq!(
        (&together["job"], &alone["job"]),
        (&"tiny-1".into(), &"tiny-2".into())
    );
    assert_eq!(
        together["weights_sha256"].as_str().unwrap(),
        alone["weights_sha256"]
    );
}

#[test]
fn run_outlives_its_first_node_takes_it_back_and_continues_on_fewer_from_the_step_that_it_saved() {
    let Some(hosts) = Hosts::new(3, ENDLESS) else {
        return;
    };
    let line = format!("{RUN} --nnodes 2:3 --resume-or-start");
    let [mut first, mut second, third] = [1, 2, 3].map(|number| hosts.start(number, 1, &line));
    first.wait_for_line("checkpoint after step");
    signal(first.pid(), "KILL");
    first.wait();
    second.wait_for_line("node n2 shows the progress");
    second.wait_for_line("checkpoint after step");

    let first = hosts.start(1, 1, &line);
    second.wait_for_line_with("with 3 workers");
    // Without its coordinator no majority would be left, so all stop.
    signal(third.pid(), "TERM");
    ends_with(third, 143);
    ends_with(first, 1);
    assert!(ends_with(second, 1).contains("--resume continues after step"));
    let saved = hosts.json(2, "summary.json")["steps"].as_u64().unwrap();

    // The host of the rendezvous has the oldest log.
    let line = format!("{RUN} --nnodes 2 --resume");
    let [first, mut second] = [1, 2].map(|number| hosts.start(number, 1, &line));
    second.wait_for_line("resumed from");
    second.wait_for_line_with("with 2 workers");
    second.wait_for_line("evaluation after step");
    signal(second.pid(), "TERM");
    ends_with(second, 143);
    ends_with(first, 1);
    let summary = hosts.json(2, "summary.json");
    assert_eq!(summary["job"], "tiny-1");
    assert!(summary["steps"].as_u64().unwrap() > saved);
}

#[test]
#[ignore = "the test before it shows a resume"]
fn long_run_moves_from_one_machine_to_three_nodes_and_back() {
    let Some(hosts) = Hosts::new(3, ENDLESS) else {
        return;
    };
    let shared = hosts.network.host(1).inside().with_file_name("shared");
    let line = format!("{RUN} --resume-or-start --work-dir {}", shared.display());
    for spec in [1, 2, 3].map(|number| hosts.network.host(number).outside().join("job.toml")) {
        let text = fs::read_to_string(&spec).unwrap();
        fs::write(
            spec,
            text.replace("\"checkpoints\"", "\"../shared/checkpoints\""),
        )
        .unwrap();
    }
    let stop = |mut run: Run| {
        run.wait_for_line_with("training: generation");
        run.wait_for_line("evaluation after step");
        signal(run.pid(), "TERM");
        ends_with(run, 143);
        let summary = hosts.json(1, "summary.json");
        assert_eq!(summary["job"], "tiny-1");
        summary["steps"].as_u64().unwrap()
    };
    let alone = || hosts.alone(1, &format!("{line} --workers 2"));
    let before = stop(alone());
    let [first, others @ ..] =
        [1, 2, 3].map(|number| hosts.start(number, 1, &format!("{line} --nnodes 3")));
    let between = stop(first);
    drop(others.map(|run| ends_with(run, 1)));
    assert!(before < between && between < stop(alone()));
}

#[test]
fn allreduce_across_four_hosts_names_the_one_with_a_slow_link() {
    let Some(hosts) = Hosts::new(4, 1) else {
        return;
    };
    // A hundredth of what loopback carries, so that no load on this machine changes the verdict.
    let mut limit = hosts.network.host(3).command(Path::new("tc"));
    limit.args("qdisc add dev eth0 root tbf rate 20mbit burst 16kb latency 100ms".split(' '));
    if !limit.status().is_ok_and(|status| status.success()) {
        return harness::say_skipped("a slow link needs `tc` and the kernel's token bucket filter");
    }
    let line = "bench allreduce --nodes 4 --nnodes 4 --sizes 256KiB --rounds 1 --json out.json";
    let runs = [1, 2, 3, 4].map(|number| hosts.start(number, 1, line));
    let [text, ..] = runs.map(|run| ends_with(run, 0));
    assert!(
        text.contains("slow node: n3 ") && text.contains("busbw"),
        "{text}"
    );
    let figures = hosts.json(1, "out.json");
    assert_eq!(figures["slow_nodes"], serde_json::json!(["n3"]), "{text}");
    assert_eq!(figures["links"].as_array().unwrap().len(), 6);
    assert_eq!(figures["rows"][0]["contenders"][0]["wrong"], 0);
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_scaling_is_measured_for_each_number_of_workers_and_leaves_no_checkpoints() {
    let Some(hosts) = Hosts::new(2, 1) else {
        return;
    };
    let line = "bench scaling job.toml --workers 2,1 --nnodes 2 --seconds 1 --json out.json --plot out.svg";
    let runs = [1, 2].map(|number| hosts.start(number, 1, line));
    let [text, _] = runs.map(|run| ends_with(run, 0));
    assert!(
        text.contains("efficiency") && !text.contains("warning"),
        "{text}"
    );
    let rows = &hosts.json(1, "out.json")["rows"];
    assert_eq!(
        (&rows[0]["efficiency"], &rows[1]["nodes"]),
        (&1.0.into(), &2.into())
    );
    let parts = rows[1]["parts_ms"].as_array().unwrap().iter();
    let sum: f64 = parts.map(|ms| ms.as_f64().unwrap()).sum();
    assert!(
        (sum - rows[1]["step_ms"].as_f64().unwrap()).abs() < 1e-6,
        "{rows}"
    );
    let host = hosts.network.host(1).outside();
    assert!(
        fs::read_to_string(host.join("out.svg"))
            .unwrap()
            .contains("all-reduce")
    );
    assert_eq!(
        harness::files_below(host)
            .iter()
            .find(|file| file.starts_with("checkpoints")),
        None
    );
}
