//! Nodes that compute other bits than the others: found, named and left out, and nothing of them stays in the weights.

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;

use convoy_checkpoint::{StoredCheckpoint, find_manifest, read_manifest};
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{Bench, IMAGES, Run, SIDE, binary, dataset, signal};

use crate::ENDLESS;
use crate::cluster::Cluster;
use crate::leaders::{node_command, step};

/// Holds libtorch to instructions that every x86 processor has.
pub(crate) const OLD_PROCESSOR: [(&str, &str); 1] = [("ATEN_CPU_CAPABILITY", "default")];

/// Of 10 steps each.
const EPOCHS: u32 = 6;

/// Enough that a job does not end while a test looks through the memory of a worker.
const LONG: u32 = 80;

/// Three coordinators, and nodes of one slot each that have data of their own.
struct Nodes {
    cluster: Cluster,
    bench: Bench,
    agents: Vec<Run>,
    jobs: JobsClient,
}

impl Nodes {
    fn new() -> Self {
        let cluster = Cluster::start();
        let jobs = cluster.client();
        Self {
            cluster,
            bench: Bench::new(),
            agents: Vec::new(),
            jobs,
        }
    }

    /// One node more; the process of its agent.
    fn add(&mut self, name: &str, environment: &[(&str, &str)], spoil: impl Fn(&Path)) -> u32 {
        let folder = self.bench.folder.path().join(name);
        dataset(&folder.join("work/data"), IMAGES);
        let mut command = node_command(name, &self.cluster, &folder, 1);
        spoil(&folder);
        command.envs(environment.iter().copied());
        let agent = Run::start(command, &folder);
        let pid = agent.pid();
        self.agents.push(agent);
        pid
    }

    /// Submits a job for so many workers; its spec has these lines beside the usual ones.
    fn submit(&self, workers: u32, epochs: u32, more: &str) -> JobId {
        self.submit_changed(workers, epochs, |spec| {
            spec.replace("[optimizer]", &format!("{more}\n[optimizer]"))
        })
    }

    fn submit_changed(
        &self,
        workers: u32,
        epochs: u32,
        change: impl Fn(String) -> String,
    ) -> JobId {
        // Who leaves a job still has its slot for a moment: the first nodes are to be the next job's too.
        self.cluster.eventually("free slots on all nodes", || {
            let nodes = self.cluster.wait_on(self.jobs.list_nodes()).unwrap();
            let are_there = nodes.len() == self.agents.len();
            // A node offers none before it has started a worker to see whether it can.
            let is_free = |node: &v1::NodeView| {
                let withheld = node.withheld.as_ref();
                node.used.is_empty() && withheld.is_none_or(|withheld| withheld.slots == 0)
            };
            (are_there && nodes.iter().all(is_free)).then_some(())
        });
        let folder = self.bench.folder.path().join("checkpoints");
        let path = self.bench.spec(epochs, |text| {
            let text = text
                .replace("folder = \"checkpoints\"", &format!("folder = {folder:?}"))
                .replace("data_shards = 2", "data_shards = 3")
                .replace("max_workers = 2", "max_workers = 3");
            change(text)
        });
        let spec = JobSpec::parse(&fs::read_to_string(path).unwrap(), "tiny.toml").unwrap();
        let submitted = self.jobs.submit(spec.to_json().unwrap(), workers);
        self.cluster.wait_on(submitted).unwrap()
    }

    /// Looks at a job until there is something to see.
    fn until<T>(&self, job: &JobId, what: &str, look: impl Fn(&v1::JobView) -> Option<T>) -> T {
        self.cluster.eventually(what, || {
            let view = self.cluster.wait_on(self.jobs.describe(job)).unwrap();
            let found = look(&view);
            assert!(
                found.is_some() || !JobState::from(view.state()).has_ended(),
                "the end before {what}: {}",
                view.reason
            );
            found
        })
    }

    /// Waits until a job does without a node for a reason that begins so.
    fn until_without(&self, job: &JobId, node: &str, why: &str) {
        let is_it =
            |barred: &v1::BarredNode| barred.node_id == node && barred.reason.starts_with(why);
        self.until(job, &format!("without {node}"), |view| {
            view.barred_nodes.iter().any(is_it).then_some(())
        });
    }

    fn end_of(&self, job: &JobId) -> v1::JobView {
        self.until(job, "the end", |view| {
            JobState::from(view.state())
                .has_ended()
                .then(|| view.clone())
        })
    }
}

fn whole(_: &Path) {}

/// Changes one pixel of each training image as a worker starts, after the node verified the file.
fn one_pixel_each(node: &Path) {
    let file = node.join("work/data/train-images-idx3-ubyte");
    let mut bytes = fs::read(&file).unwrap();
    let values = (SIDE * SIDE) as usize;
    // Behind a header of 16 bytes.
    for image in bytes[16..].chunks_mut(values) {
        image[values / 2] ^= 1;
    }
    let (rotten, worker) = (node.join("rotten"), node.join("worker"));
    fs::write(&rotten, bytes).unwrap();
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *--job*) cp {rotten:?} {file:?};; esac\nexec {:?} \"$@\"\n",
        binary("convoy-worker")
    );
    fs::write(&worker, script).unwrap();
    fs::set_permissions(&worker, Permissions::from_mode(0o755)).unwrap();
    let config = node.join("agent.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(config, format!("{text}worker_binary = {worker:?}\n")).unwrap();
}

fn weights(view: &v1::JobView) -> Vec<u8> {
    assert_eq!(view.state(), v1::JobState::Finished, "{}", view.reason);
    view.checkpoints.last().unwrap().weights_sha256.clone()
}

#[test]
fn processors_of_two_kinds_fail_a_job_that_wants_the_same_bits_or_are_left_out_of_it() {
    let mut nodes = Nodes::new();
    nodes.add("n1", &[], whole);
    nodes.add("n9", &OLD_PROCESSOR, whole);
    let refused = nodes.end_of(&nodes.submit(2, EPOCHS, ""));
    assert_eq!(refused.state(), v1::JobState::Failed);
    for words in [
        "worker 0 on node n1 and worker 1 on node n9",
        "compute other bits",
        "instruction set",
    ] {
        assert!(
            refused.reason.contains(words),
            "{words:?}: {}",
            refused.reason
        );
    }
    // One that begins on new processors does not take the old one in later.
    let second = nodes.add("n2", &[], whole);
    let job = nodes.submit(2, ENDLESS, "");
    nodes.until(&job, "training", |view| (step(view) > 0).then_some(()));
    signal(second, "KILL");
    nodes.until_without(&job, "n9", "worker 1 on node n9");
    let before = nodes.until(&job, "its step", |view| Some(step(view)));
    nodes.until(&job, "the next step", |view| {
        (step(view) > before).then_some(())
    });
}

#[test]
fn node_whose_data_rotted_is_found_by_recomputation_and_leaves_no_trace_in_the_weights() {
    let mut nodes = Nodes::new();
    nodes.add("n1", &[], whole);
    nodes.add("n2", &[], whole);
    nodes.add("n3", &[], one_pixel_each);
    let checks = "[checks]\ndigest_every_steps = 5\nrecompute_every_steps = 5";
    let job = nodes.submit(3, EPOCHS, checks);
    nodes.until_without(&job, "n3", "what they make of data shard");
    let disturbed = weights(&nodes.end_of(&job));
    let undisturbed = weights(&nodes.end_of(&nodes.submit(1, EPOCHS, checks)));
    assert_eq!(disturbed, undisturbed);
}

#[test]
fn node_whose_memory_rots_is_found_by_digests_and_leaves_no_trace_in_the_weights() {
    let mut nodes = Nodes::new();
    for name in ["n1", "n2", "n3"] {
        nodes.add(name, &[], whole);
    }
    // Steps so small that the weights stay as they are, to be found in memory.
    let still = |spec: String| {
        spec.replace("learning_rate = 0.05", "learning_rate = 1e-9")
            + "every_epochs = 10\nkeep_last = 10\n"
            + &format!("[schedule]\nwarmup_epochs = {}\n", LONG - 1)
            + "[checks]\ndigest_every_steps = 5\nrecompute_every_steps = 0\n"
    };
    let job = nodes.submit_changed(3, LONG, still);
    let (folder, pid) = nodes.until(&job, "a checkpoint", |view| {
        let folder = view.checkpoints.first()?.folder.clone();
        let worker = view.workers.iter().find(|worker| worker.node_id == "n3")?;
        Some((folder, worker.pid))
    });
    flip_a_bit(pid, &some_weights(Path::new(&folder)));
    nodes.until_without(&job, "n3", "the digest of their state after step");
    let disturbed = weights(&nodes.end_of(&job));
    let undisturbed = weights(&nodes.end_of(&nodes.submit_changed(1, LONG, still)));
    assert_eq!(disturbed, undisturbed);
}

/// As they lie in memory. They are large, so that steps are lost in rounding.
fn some_weights(checkpoint: &Path) -> Vec<u8> {
    let manifest = find_manifest(checkpoint).unwrap();
    let folder = manifest.parent().unwrap();
    let stored = StoredCheckpoint::open(folder, &read_manifest(&manifest).unwrap()).unwrap();
    let is_large = |value: &[u8]| f32::from_le_bytes(value.try_into().unwrap()).abs() > 0.1;
    let tensors = stored.tensors("model.");
    let mut convolutions = tensors.filter(|tensor| tensor.shape.len() == 4);
    let found = convolutions.find_map(|tensor| {
        let mut runs = tensor.bytes.chunks_exact(16);
        let run = runs.find(|run| run.chunks_exact(4).all(is_large))?;
        Some(run.to_vec())
    });
    found.expect("weights of the first layer are as large")
}

/// Changes the lowest bit of the first byte wherever a process has these bytes.
fn flip_a_bit(pid: u32, bytes: &[u8]) {
    let memory = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(format!("/proc/{pid}/mem"))
        .unwrap();
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let (first, mut flipped) = (&bytes[..4], 0);
    for map in maps.lines().filter(|map| map.contains(" rw-p ")) {
        let (from, to) = map.split(' ').next().unwrap().split_once('-').unwrap();
        let [from, to] = [from, to].map(|end| u64::from_str_radix(end, 16).unwrap());
        let mut content = vec![0; usize::try_from(to - from).unwrap()];
        // What the kernel does not show holds no weights.
        if memory.read_exact_at(&mut content, from).is_err() {
            continue;
        }
        // Allocators reserve gigabytes, of which most is zero.
        let values = content.chunks_exact(4).enumerate();
        for (place, _) in values.filter(|(_, value)| *value == first) {
            let at = 4 * place;
            if content[at..].starts_with(bytes) {
                let written = memory.write_all_at(&[bytes[0] ^ 1], from + at as u64);
                if flipped > 0 && written.is_err() {
                    // It was found out by what was changed before, and ended.
                    return;
                }
                written.unwrap();
                flipped += 1;
            }
        }
    }
    assert!(
        flipped > 0,
        "the weights are in the memory of process {pid}"
    );
}
