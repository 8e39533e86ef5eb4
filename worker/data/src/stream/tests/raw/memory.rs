//! Measures the memory of a worker as the number of samples grows.

use std::os::unix::fs::{FileExt, symlink};
use std::process::Command;

use convoy_common::spec::RawSpec;

use super::*;

/// Names the folder of shards for the process that is measured.
const FOLDER_VARIABLE: &str = "CONVOY_TEST_RAW_SHARDS";
const SAMPLES_PER_SHARD: u64 = 10_000;
/// Like a photograph, which makes a shard 1 GB.
const SAMPLE_BYTES: u64 = 200 * 512;

/// Writes a sparse shard and its index file.
fn write_shard(folder: &Path) {
    let file = fs::File::create(folder.join("0.tar")).unwrap();
    file.set_len(SAMPLES_PER_SHARD * SAMPLE_BYTES + 1_024)
        .unwrap();
    for sample in 0..SAMPLES_PER_SHARD {
        let mut header = tar::Header::new_gnu();
        header.set_path(format!("{sample}.jpg")).unwrap();
        header.set_size(SAMPLE_BYTES - 512);
        header.set_cksum();
        file.write_all_at(header.as_bytes(), sample * SAMPLE_BYTES)
            .unwrap();
    }
    let environment = convoy_stores::Environment::from_process();
    let existing = ExistingIndexes::Keep;
    write_indexes(
        folder,
        IndexKind::Raw,
        existing,
        &environment,
        &Arc::default(),
    )
    .unwrap();
}

/// Links `shards` names to the shard in `original`, with index files or else with counts.
fn link_shards(original: &Path, shards: usize, has_index_files: bool) -> TempDir {
    let folder = TempDir::new().unwrap();
    let names = Vec::from_iter((0..shards).map(|number| format!("{number}.tar")));
    for name in &names {
        let path = folder.path().join(name);
        symlink(original.join("0.tar"), &path).unwrap();
        if has_index_files {
            let index = path.with_added_extension("raw.index");
            symlink(original.join("0.tar.raw.index"), index).unwrap();
        }
    }
    let lengths = vec![SAMPLES_PER_SHARD; shards];
    let info = json!({"splits": {"train": {"filenames": names, "shard_lengths": lengths}}});
    fs::write(folder.path().join("_info.json"), info.to_string()).unwrap();
    folder
}

/// Reads the steps around the end of an epoch, and prints the peak memory of this process.
fn train_and_report(folder: &Path) {
    let spec = RawSpec {
        train: vec![folder.into()],
        lazy_index: true,
        ..RawSpec::default()
    };
    let data = Files::default().open_raw(&spec).unwrap();
    let samples = data.fingerprint().train_samples;
    let plan = SamplePlan::new(samples, 8, 1, 2, Batching::EverySample).unwrap();
    let pipeline = batches(&data, plan, &[ShardIndex(0)], plan.steps_per_epoch() - 2);
    for _ in 0..4 {
        assert_eq!(pipeline.next().unwrap().unwrap().samples.len(), 8);
    }
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let (_, peak) = status.split_once("VmHWM:").unwrap();
    println!(
        "\npeak {samples} {}",
        peak.split_whitespace().next().unwrap()
    );
}

#[test]
#[ignore = "links 10,000 shards, and reads each index"]
fn long_memory_stays_flat_from_a_million_to_a_hundred_million_samples() {
    if let Some(folder) = std::env::var_os(FOLDER_VARIABLE) {
        return train_and_report(Path::new(&folder));
    }
    let original = TempDir::new().unwrap();
    write_shard(original.path());
    let test_name = std::thread::current().name().unwrap().to_owned();
    for has_index_files in [true, false] {
        let [small_kb, large_kb] = [100, 10_000].map(|shards| {
            let folder = link_shards(original.path(), shards, has_index_files);
            let mut command = Command::new(std::env::current_exe().unwrap());
            command.args(["--exact", &test_name, "--ignored", "--nocapture"]);
            let output = command
                .env(FOLDER_VARIABLE, folder.path())
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            let prefix = format!("peak {} ", shards as u64 * SAMPLES_PER_SHARD);
            let peak = text.lines().find_map(|line| line.strip_prefix(&prefix));
            peak.and_then(|peak| peak.parse::<u64>().ok())
                .unwrap_or_else(|| panic!("{output:?}"))
        });
        println!("index files: {has_index_files}; peaks of {small_kb} kB and {large_kb} kB");
        // One byte for each sample would add 99 MB.
        assert!(large_kb < small_kb + 25_000);
    }
}
