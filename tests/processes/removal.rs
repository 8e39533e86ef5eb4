//! `convoy rm` and `convoy prune` on what real jobs have left.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use harness::{Bench, Run, convoy, files_below, signal};

use crate::cluster::Cluster;
use crate::disturbed_job::is_gone;
use crate::leaders::start_node;
use crate::unchanged;

/// What `convoy` printed in `folder`, which must end with `code`.
fn says(cluster: Option<&Cluster>, folder: &Path, line: &str, code: i32) -> String {
    let mut command = convoy();
    command.args(line.split(' ')).current_dir(folder);
    command.env("CONVOY_CACHE", folder.join("cache"));
    if let Some(cluster) = cluster {
        command.env("CONVOY_COORDINATORS", cluster.coordinators.endpoints());
    }
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

/// The names of all files in the job's folders below `folder`, up to their first `-` or `.`.
fn left(folder: &Path) -> Vec<String> {
    let files = files_below(folder).into_iter();
    let of_job = files.filter(|file| file.iter().any(|part| part == "tiny-1"));
    let names = of_job.map(|file| {
        let name = file.file_name().unwrap().to_string_lossy();
        name.split(['-', '.']).next().unwrap().to_owned()
    });
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// One final checkpoint, the spec, and the owner of both folders.
const MODEL_ONLY: [&str; 5] = ["convoy", "convoy", "manifest", "slice", "spec"];

/// Two nodes with one slot each and no folder in common.
struct Nodes(Bench);

impl Nodes {
    fn start(&self, name: &str, cluster: &Cluster) -> Run {
        let folder = self.0.folder.path().join(name);
        fs::create_dir_all(&folder).unwrap();
        let agent = start_node(name, cluster, &folder, 1);
        wait_for_node(cluster, name, true);
        agent
    }

    fn left(&self, name: &str) -> Vec<String> {
        left(&self.0.folder.path().join(name))
    }

    /// Trains `tiny-1` on both to its end.
    fn train(&self, cluster: &Cluster) -> [Run; 2] {
        let agents = ["n1", "n2"].map(|name| self.start(name, cluster));
        let data = format!("\"{}/data/", self.0.folder.path().display());
        let spec =
            JobSpec::parse(&harness::spec(3).replace("\"data/", &data), "tiny.toml").unwrap();
        let jobs = cluster.client();
        let job = cluster
            .wait_on(jobs.submit(spec.to_json().unwrap(), 2))
            .unwrap();
        cluster.eventually("the end of the job", || {
            let view = cluster.wait_on(jobs.describe(&job)).unwrap();
            assert_ne!(view.state(), v1::JobState::Failed, "{}", view.reason);
            (view.state() == v1::JobState::Finished).then_some(())
        });
        agents
    }
}

fn wait_for_node(cluster: &Cluster, name: &str, is_up: bool) {
    cluster.eventually("the state of a node", || {
        let nodes = cluster.wait_on(cluster.client().list_nodes()).ok()?;
        let is_so = |node: &v1::NodeView| node.node_id == name && node.lost.is_none() == is_up;
        nodes.iter().any(is_so).then_some(())
    });
}

fn stop(agent: Run) {
    signal(agent.pid(), "TERM");
    is_gone(agent);
}

#[test]
fn rm_frees_all_nodes_keeps_the_model_usable_and_names_a_node_that_is_down() {
    let (mut cluster, nodes) = (Cluster::start(), Nodes(Bench::new()));
    let [first, second] = nodes.train(&cluster);
    let here = nodes.0.folder.path();
    says(Some(&cluster), here, "fetch tiny-1 --out before", 0);
    stop(second);
    wait_for_node(&cluster, "n2", false);
    let before = [nodes.left("n1"), nodes.left("n2")];
    let listed = says(Some(&cluster), here, "rm tiny-1 --dry-run", 1);
    for words in [
        "tiny-1: would free",
        "of checkpoints in",
        "of inputs in",
        "of logs in",
        "on node n1",
    ] {
        assert!(listed.contains(words), "{listed}");
    }
    assert_eq!(nodes.left("n1"), before[0]);

    let said = says(Some(&cluster), here, "rm tiny-1", 1);
    assert!(
        said.contains("node n2 keeps whatever it has of tiny-1: it is down"),
        "{said}"
    );
    assert_eq!(nodes.left("n1"), MODEL_ONLY);
    assert_eq!(nodes.left("n2"), before[1]);
    assert!(said.contains("of inputs in"), "{said}");

    let leader = cluster.leader();
    cluster.coordinators.kill(&[leader]);
    let second = nodes.start("n2", &cluster);
    says(Some(&cluster), here, "prune --older-than 0s", 0);
    assert_eq!(nodes.left("n2"), MODEL_ONLY);
    says(Some(&cluster), here, "fetch tiny-1 --out after", 0);
    assert!(fs::read(here.join("before")).unwrap() == fs::read(here.join("after")).unwrap());

    says(Some(&cluster), here, "rm tiny-1 --models", 0);
    assert_eq!(left(here), [""; 0]);
    says(Some(&cluster), here, "audit tiny-1", 0);
    assert!(says(Some(&cluster), here, "fetch tiny-1", 1).contains("removed"));
    [first, second].into_iter().for_each(stop);
}

#[test]
fn job_that_no_coordinator_knows_is_pruned_only_when_asked_for() {
    let nodes = Nodes(Bench::new());
    nodes.train(&Cluster::start()).into_iter().for_each(drop);
    let (cluster, here) = (Cluster::start(), nodes.0.folder.path());
    let agent = nodes.start("n1", &cluster);
    let before = nodes.left("n1");
    for line in ["prune --older-than 0s", "prune --older-than 1h --forgotten"] {
        assert!(says(Some(&cluster), here, line, 0).contains("freed nothing\n"));
    }
    assert_eq!(nodes.left("n1"), before);
    says(Some(&cluster), here, "prune --older-than 0s --forgotten", 0);
    assert_eq!(nodes.left("n1"), MODEL_ONLY);
    says(Some(&cluster), here, "rm tiny-1 --forgotten --models", 0);
    assert_eq!(nodes.left("n1"), [""; 0]);
    stop(agent);
}

#[test]
fn pruned_run_keeps_its_model_and_is_not_trained_again() {
    let bench = Bench::new();
    let (spec, here) = (bench.spec(3, unchanged), bench.folder.path());
    let run = || {
        let ended = bench.run(&spec, 1, &["--resume-or-start"]).wait();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
        bench.summary()["job"].clone()
    };
    assert_eq!(run(), "tiny-1");
    assert_eq!(
        says(None, here, "prune --older-than 1h --work-dir work", 0),
        "freed nothing\n"
    );
    says(None, here, "prune --older-than 0s --work-dir work", 0);
    let expected = BTreeSet::from_iter(
        MODEL_ONLY
            .into_iter()
            .chain(["finished", "state"])
            .map(str::to_owned),
    );
    assert_eq!(BTreeSet::from_iter(left(here)), expected);
    says(
        None,
        here,
        "checkpoint export checkpoints/tiny-1 --out model",
        0,
    );
    assert_eq!(run(), "tiny-1");
    says(None, here, "rm tiny-1 --models --work-dir work", 0);
    assert_eq!(left(here), [""; 0]);
}

#[test]
fn inputs_go_with_the_last_job_that_has_them() {
    let (cluster, nodes) = (Cluster::start(), Nodes(Bench::new()));
    let agent = nodes.start("n1", &cluster);
    let (_spec, here) = (nodes.0.spec(1, unchanged), nodes.0.folder.path());
    let convoy = |line| says(Some(&cluster), here, line, 0);
    for _ in 0..2 {
        convoy("submit tiny.toml --workers 1 --upload --wait");
    }
    let has_objects = || {
        let mut files = files_below(&here.join("n1")).into_iter();
        files.any(|file| file.iter().any(|part| part == "objects"))
    };
    for (line, mentions) in [
        ("prune --older-than 0s --dry-run", 1),
        ("rm tiny-2 --dry-run", 0),
        ("rm tiny-1", 0),
        ("rm tiny-2", 1),
    ] {
        assert!(has_objects(), "before {line}");
        let said = convoy(line);
        assert_eq!(
            said.matches("of inputs in").count(),
            mentions,
            "{line}: {said}"
        );
    }
    assert!(!has_objects());
    stop(agent);
}
