//! Tests nodes that compute different results because of another CPU, corrupt data or corrupt
//! memory. They must be detected and excluded without affecting the final weights.

use std::fs::{self, Permissions};
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;

use convoy_checkpoint::{StoredCheckpoint, find_manifest, read_manifest};
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{IMAGES, Run, SIDE, TestBench, binary, signal, write_dataset};

use crate::ENDLESS_EPOCHS;
use crate::cluster::Cluster;
use crate::leaders::{completed_steps, node_command};

/// Restricts libtorch to instructions that every x86 CPU has.
pub(crate) const OLD_CPU_ENV: [(&str, &str); 1] = [("ATEN_CPU_CAPABILITY", "default")];

/// An epoch has 10 steps.
const EPOCHS: u32 = 6;

/// Enough that the job is still running while a test scans a worker's memory.
const MANY_EPOCHS: u32 = 80;

/// Three coordinators, and single-slot nodes that each have their own copy of the data.
struct Nodes {
    cluster: Cluster,
    bench: TestBench,
    agents: Vec<Run>,
    jobs: JobsClient,
}

impl Nodes {
    fn new() -> Self {
        let cluster = Cluster::start();
        let jobs = cluster.client();
        Self {
            cluster,
            bench: TestBench::new(),
            agents: Vec::new(),
            jobs,
        }
    }

    /// Starts a node after applying `corrupt` to its folder. Returns the agent's pid.
    fn add(&mut self, name: &str, environment: &[(&str, &str)], corrupt: impl Fn(&Path)) -> u32 {
        let folder = self.bench.folder.path().join(name);
        write_dataset(&folder.join("work/data"), IMAGES);
        let mut command = node_command(name, &self.cluster, &folder, 1);
        corrupt(&folder);
        command.envs(environment.iter().copied());
        let agent = Run::start(command, &folder);
        let pid = agent.pid();
        self.agents.push(agent);
        pid
    }

    /// Submits the default spec, with `extra_lines` inserted before `[optimizer]`.
    fn submit(&self, workers: u32, epochs: u32, extra_lines: &str) -> JobId {
        self.submit_with(workers, epochs, |spec| {
            spec.replace("[optimizer]", &format!("{extra_lines}\n[optimizer]"))
        })
    }

    fn submit_with(&self, workers: u32, epochs: u32, change: impl Fn(String) -> String) -> JobId {
        // The previous job's workers release their slots with a delay. Wait, so that this job also
        // gets the first nodes.
        self.cluster.eventually("free slots on all nodes", || {
            let nodes = self.cluster.block_on(self.jobs.list_nodes()).unwrap();
            let all_registered = nodes.len() == self.agents.len();
            // A node withholds its slots until it has checked that it can start a worker.
            let is_free = |node: &v1::NodeView| {
                let withheld = node.withheld.as_ref();
                node.used.is_empty() && withheld.is_none_or(|withheld| withheld.slots == 0)
            };
            (all_registered && nodes.iter().all(is_free)).then_some(())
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
        self.cluster.block_on(submitted).unwrap()
    }

    /// Polls the job until `poll` returns a value. Panics if the job ends first.
    fn wait_until<T>(
        &self,
        job: &JobId,
        description: &str,
        poll: impl Fn(&v1::JobView) -> Option<T>,
    ) -> T {
        self.cluster.eventually(description, || {
            let view = self.cluster.block_on(self.jobs.describe(job)).unwrap();
            let result = poll(&view);
            assert!(
                result.is_some() || !JobState::from(view.state()).has_ended(),
                "the end before {description}: {}",
                view.reason
            );
            result
        })
    }

    /// Waits until the job excludes `node` for a reason that starts with `reason_prefix`.
    fn wait_for_exclusion(&self, job: &JobId, node: &str, reason_prefix: &str) {
        let matches = |excluded: &v1::BarredNode| {
            excluded.node_id == node && excluded.reason.starts_with(reason_prefix)
        };
        self.wait_until(job, &format!("without {node}"), |view| {
            view.barred_nodes.iter().any(matches).then_some(())
        });
    }

    fn wait_for_end(&self, job: &JobId) -> v1::JobView {
        self.wait_until(job, "the end", |view| {
            JobState::from(view.state())
                .has_ended()
                .then(|| view.clone())
        })
    }
}

fn no_corruption(_: &Path) {}

/// Changes one pixel of each training image as a worker starts, after the node verified the file.
fn corrupt_training_images(node: &Path) {
    let file = node.join("work/data/train-images-idx3-ubyte");
    let mut bytes = fs::read(&file).unwrap();
    let values = (SIDE * SIDE) as usize;
    // Skip the 16-byte IDX header.
    for image in bytes[16..].chunks_mut(values) {
        image[values / 2] ^= 1;
    }
    let (corrupt_copy, worker) = (node.join("rotten"), node.join("worker"));
    fs::write(&corrupt_copy, bytes).unwrap();
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *--job*) cp {corrupt_copy:?} {file:?};; esac\nexec {:?} \"$@\"\n",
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
fn mixed_cpus_fail_a_new_bitwise_job_and_are_excluded_from_a_running_one() {
    let mut nodes = Nodes::new();
    nodes.add("n1", &[], no_corruption);
    nodes.add("n9", &OLD_CPU_ENV, no_corruption);
    let failed_job = nodes.wait_for_end(&nodes.submit(2, EPOCHS, ""));
    assert_eq!(failed_job.state(), v1::JobState::Failed);
    for phrase in [
        "worker 0 on node n1 and worker 1 on node n9",
        "give different results",
        "instruction set",
    ] {
        assert!(
            failed_job.reason.contains(phrase),
            "{phrase:?}: {}",
            failed_job.reason
        );
    }
    // A job that starts on modern CPUs does not accept the old one as a replacement.
    let second_agent = nodes.add("n2", &[], no_corruption);
    let job = nodes.submit(2, ENDLESS_EPOCHS, "");
    nodes.wait_until(&job, "training", |view| {
        (completed_steps(view) > 0).then_some(())
    });
    signal(second_agent, "KILL");
    nodes.wait_for_exclusion(&job, "n9", "worker 1 on node n9");
    let before = nodes.wait_until(&job, "its step", |view| Some(completed_steps(view)));
    nodes.wait_until(&job, "the next step", |view| {
        (completed_steps(view) > before).then_some(())
    });
}

#[test]
fn node_with_corrupt_data_is_caught_by_recomputation_and_does_not_affect_the_weights() {
    let mut nodes = Nodes::new();
    nodes.add("n1", &[], no_corruption);
    nodes.add("n2", &[], no_corruption);
    nodes.add("n3", &[], corrupt_training_images);
    let checks = "[checks]\ndigest_every_steps = 5\nrecompute_every_steps = 5";
    let job = nodes.submit(3, EPOCHS, checks);
    nodes.wait_for_exclusion(&job, "n3", "the result for data shard");
    let actual = weights(&nodes.wait_for_end(&job));
    let expected = weights(&nodes.wait_for_end(&nodes.submit(1, EPOCHS, checks)));
    assert_eq!(actual, expected);
}

#[test]
#[ignore = "over ten seconds"]
fn long_node_with_corrupt_memory_is_caught_by_digests_and_does_not_affect_the_weights() {
    let mut nodes = Nodes::new();
    for name in ["n1", "n2", "n3"] {
        nodes.add(name, &[], no_corruption);
    }
    // Updates are too small to change the weights, so their bytes can be found in memory.
    let with_tiny_updates = |spec: String| {
        spec.replace("learning_rate = 0.05", "learning_rate = 1e-9")
            + "every_epochs = 10\nkeep_last = 10\n"
            + &format!("[schedule]\nwarmup_epochs = {}\n", MANY_EPOCHS - 1)
            + "[checks]\ndigest_every_steps = 5\nrecompute_every_steps = 0\n"
    };
    let job = nodes.submit_with(3, MANY_EPOCHS, with_tiny_updates);
    let (folder, pid) = nodes.wait_until(&job, "a checkpoint", |view| {
        let folder = view.checkpoints.first()?.folder.clone();
        let worker = view.workers.iter().find(|worker| worker.node_id == "n3")?;
        Some((folder, worker.pid))
    });
    flip_bit_in_memory(pid, &find_weight_pattern(Path::new(&folder)));
    nodes.wait_for_exclusion(&job, "n3", "the checksum of the training state after step");
    let actual = weights(&nodes.wait_for_end(&job));
    let expected =
        weights(&nodes.wait_for_end(&nodes.submit_with(1, MANY_EPOCHS, with_tiny_updates)));
    assert_eq!(actual, expected);
}

/// The raw bytes of four consecutive weights that are large enough for tiny updates to round away.
fn find_weight_pattern(checkpoint: &Path) -> Vec<u8> {
    let manifest = find_manifest(checkpoint).unwrap();
    let folder = manifest.parent().unwrap();
    let stored = StoredCheckpoint::open(folder, &read_manifest(&manifest).unwrap()).unwrap();
    let is_large = |value: &[u8; 4]| f32::from_le_bytes(*value).abs() > 0.1;
    let tensors = stored.tensors("model.");
    let mut convolutions = tensors.filter(|tensor| tensor.shape.len() == 4);
    let result = convolutions.find_map(|tensor| {
        let mut runs = tensor.bytes.as_chunks::<16>().0.iter();
        let run = runs.find(|run| run.as_chunks().0.iter().all(is_large))?;
        Some(run.to_vec())
    });
    result.expect("weights of the first layer are as large")
}

/// Flips the lowest bit of the first byte of every occurrence of `bytes` in a process's memory.
fn flip_bit_in_memory(pid: u32, bytes: &[u8]) {
    let memory = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(format!("/proc/{pid}/mem"))
        .unwrap();
    let mut flipped = 0;
    for range in resident_ranges(pid) {
        let mut content = vec![0; usize::try_from(range.end - range.start).unwrap()];
        // Memory that was unmapped meanwhile holds no weights.
        if memory.read_exact_at(&mut content, range.start).is_err() {
            continue;
        }
        for offset in memchr::memmem::find_iter(&content, bytes) {
            let write_result = memory.write_all_at(&[bytes[0] ^ 1], range.start + offset as u64);
            if flipped > 0 && write_result.is_err() {
                // An earlier flip was already detected, and the worker has exited.
                return;
            }
            write_result.unwrap();
            flipped += 1;
        }
    }
    assert!(
        flipped > 0,
        "the weights are in the memory of process {pid}"
    );
}

/// The writable addresses of a process that are in RAM. Allocators reserve gigabytes more, and
/// reading those could outlast the job.
fn resident_ranges(pid: u32) -> Vec<Range<u64>> {
    const PAGE_BYTES: u64 = 4096;
    // The page map has a little-endian word for each page, whose top bit says that it is present.
    const ENTRY_BYTES: u64 = 8;
    let page_map = fs::File::open(format!("/proc/{pid}/pagemap")).unwrap();
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for map in maps.lines().filter(|map| map.contains(" rw-p ")) {
        let (from, to) = map.split(' ').next().unwrap().split_once('-').unwrap();
        let [from, to] = [from, to].map(|end| u64::from_str_radix(end, 16).unwrap());
        let mut entries = vec![0; ((to - from) / PAGE_BYTES * ENTRY_BYTES) as usize];
        let first_entry = from / PAGE_BYTES * ENTRY_BYTES;
        page_map.read_exact_at(&mut entries, first_entry).unwrap();
        let pages = (from..to).step_by(PAGE_BYTES as usize);
        for (page, entry) in pages.zip(entries.as_chunks::<{ ENTRY_BYTES as usize }>().0) {
            let is_present = entry[7] & 0x80 != 0;
            if !is_present {
                continue;
            }
            match ranges.last_mut() {
                Some(last) if last.end == page && page != from => last.end += PAGE_BYTES,
                _ => ranges.push(page..page + PAGE_BYTES),
            }
        }
    }
    ranges
}
