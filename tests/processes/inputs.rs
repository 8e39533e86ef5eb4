//! Tests the distribution of job inputs (data, network and weights) to nodes that lack them or have
//! different versions. A job pins its input files by hash; its final weights must match a local
//! `convoy run` on those files.

use std::fs;
use std::path::Path;

use convoy_common::spec::TaskName;
use convoy_data::synthetic::write_shapes;
use harness::{Run, SIDE, Site, eventually, files_below, signal};
use image::{GrayImage, Luma};
use serde_json::Value;

use super::ENDLESS_EPOCHS;

const JOB: &str = "photos-1";
const SUBMIT: &str = "submit photos.toml --workers 2";

pub(crate) fn write_image(path: &Path, seed: u32) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let pixel = |x, y| Luma([(seed * 37 + x * 11 + y * (seed % 4) * 29) as u8]);
    GrayImage::from_fn(SIDE, SIDE, pixel).save(path).unwrap();
}

/// 24 images of 4 classes below `photos`.
pub(crate) fn write_images(folder: &Path) {
    for seed in 0..24 {
        write_image(
            &folder.join(format!("photos/{}/{seed}.png", seed % 4)),
            seed,
        );
    }
}

/// Pads an image file to `bytes` without changing its pixels.
fn pad(image: &Path, bytes: u64) {
    fs::File::options()
        .write(true)
        .open(image)
        .unwrap()
        .set_len(bytes)
        .unwrap();
}

fn write_spec(site: &Site, epochs: u32, model: &str) {
    let text = format!(
        "name = \"photos\"\n[model]\n{model}\n[data]\nformat = \"images\"\ntrain = \"photos\"\n\
         test = \"photos\"\nimage_size = {SIDE}\nmean = [0.5]\nstd = [0.25]\n[training]\n\
         epochs = {epochs}\nglobal_batch = 12\ndata_shards = 2\n[optimizer]\nname = \"sgd\"\n\
         learning_rate = 0.05\n[elastic]\nmax_workers = 2\n[checkpoints]\nfolder = \"checkpoints\"\n"
    );
    fs::write(site.laptop().join("photos.toml"), text).unwrap();
}

/// Starts a cluster in which only the user's laptop has the images.
pub(crate) fn start_site(nodes: &[&str], epochs: u32) -> Site {
    let site = Site::start(nodes);
    write_images(&site.laptop());
    write_spec(&site, epochs, "name = \"small_cnn\"");
    site
}

fn local_run_weights(site: &Site) -> Value {
    site.convoy("run photos.toml --workers 1 --summary run.json")
        .unwrap();
    let summary = fs::read(site.laptop().join("run.json")).unwrap();
    serde_json::from_slice::<Value>(&summary).unwrap()["weights_sha256"].clone()
}

fn final_weights(site: &Site, job: &str) -> Value {
    let job = site.wait_for_job(job, "the end", |job| job["state"] == "finished");
    let weights = &job["checkpoints"].as_array().unwrap().last().unwrap()["weights_sha256"];
    assert!(weights.is_string(), "{job}");
    weights.clone()
}

/// The nodes that hold all inputs of a job.
fn holders(job: &Value) -> Vec<String> {
    let inputs = job["inputs"].as_array().unwrap();
    let nodes =
        |input: &Value| serde_json::from_value::<Vec<String>>(input["nodes"].clone()).unwrap();
    let mut common_nodes = inputs.first().map(nodes).unwrap_or_default();
    common_nodes.retain(|node| inputs.iter().all(|input| nodes(input).contains(node)));
    common_nodes
}

fn wait_for_training(site: &Site, workers: u32, after_generation: u64) -> Value {
    site.wait_for_job(JOB, "training", |job| {
        job["workers_training"] == workers && job["generation"].as_u64() > Some(after_generation)
    })
}

#[track_caller]
pub(crate) fn assert_contains_all(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in\n{text}");
    }
}

#[test]
fn laptop_inputs_are_uploaded_once_and_match_a_local_run() {
    let site = start_site(&["a", "b", "c"], 2);
    let (laptop, side) = (site.laptop(), SIDE as usize);
    convoy_network::example::write(&laptop.join("net.graph"), [1, side, side], 4).unwrap();
    write_spec(&site, 1, "file = \"net.graph\"");
    local_run_weights(&site);
    site.convoy("checkpoint export checkpoints/photos-1 --out start.safetensors")
        .unwrap();
    write_spec(
        &site,
        2,
        "file = \"net.graph\"\ninit = \"start.safetensors\"",
    );

    let output = site.convoy(SUBMIT).unwrap();
    let source_messages =
        ["network", "weights", "data"].map(|kind| format!("{kind}: using local files"));
    assert_contains_all(
        &output,
        &[
            &source_messages[0],
            &source_messages[1],
            &source_messages[2],
            "24 files, ",
            " sent), stored on nodes ",
        ],
    );
    let expected = local_run_weights(&site);
    assert_eq!(final_weights(&site, JOB), expected);
    site.convoy("predict photos-1 photos/0/0.png").unwrap();

    let second_output = site.convoy(SUBMIT).unwrap();
    assert_eq!(
        second_output.matches("(already uploaded)").count(),
        3,
        "{second_output}"
    );
    fs::remove_dir_all(laptop.join("photos")).unwrap();
    site.convoy("resubmit photos-1").unwrap();
    assert_eq!(final_weights(&site, "photos-3"), expected);
}

#[test]
fn masks_of_a_built_in_segmenter_are_uploaded_with_their_images() {
    let site = Site::start(&["a"]);
    let laptop = site.laptop();
    write_shapes(&laptop.join("shapes"), TaskName::Segmentation, [32, 8]).unwrap();
    site.convoy("new shapes").unwrap();
    let text = fs::read_to_string(laptop.join("shapes.toml")).unwrap();
    let is_kept = |line: &&str| !line.starts_with("init") && !line.starts_with("freeze");
    let lines = Vec::from_iter(text.lines().filter(is_kept));
    fs::write(laptop.join("shapes.toml"), lines.join("\n")).unwrap();
    // More workers than there are slots, so that the job waits.
    let output = site.convoy("submit shapes.toml --workers 2").unwrap();
    assert_contains_all(&output, &["80 files, "]);
}

#[test]
fn upload_survives_a_killed_node_and_lost_copies_are_repaired() {
    let mut site = start_site(&["a", "b", "c"], 1);
    pad(&site.laptop().join("photos/0/0.png"), 48 << 20);
    // Allow more workers than there are slots, so that the job stays queued.
    fs::write(
        site.laptop().join("photos.toml"),
        fs::read_to_string(site.laptop().join("photos.toml"))
            .unwrap()
            .replace("max_workers = 2", "max_workers = 6")
            .replace("data_shards = 2", "data_shards = 6"),
    )
    .unwrap();
    let mut submit = site
        .command("submit photos.toml --workers 6")
        .spawn()
        .unwrap();
    let mut receiver = None;
    eventually("a node receives", || {
        let receives = |node: &&str| Site::bytes_below(&site.node(node).join(".inputs")) > 1 << 20;
        receiver = ["a", "b", "c"].into_iter().find(receives);
        receiver.is_some()
    });
    site.kill(receiver.unwrap());
    assert!(submit.wait().unwrap().success());
    let mut survivors = Vec::from(["a", "b", "c"]);
    survivors.retain(|node| Some(*node) != receiver);
    site.wait_for_job(JOB, "two copies", |job| holders(job) == survivors);

    site.add_nodes(&["d"], &[]);
    site.kill(survivors[0]);
    site.wait_for_job(JOB, "a repair", |job| holders(job) == [survivors[1], "d"]);
    site.kill("d");
    site.add_nodes(&["e"], &[]);
    site.convoy(&format!("drain {} --wait", survivors[1]))
        .unwrap();
    assert!(Site::bytes_below(&site.node("e").join(".inputs/objects")) > 48 << 20);
}

#[test]
fn upload_over_the_cache_limit_is_rejected_early_and_ended_jobs_are_evicted() {
    let mut site = start_site(&[], 1);
    site.add_nodes(&["a"], &[("CONVOY_CACHE_MB", "3")]);
    let large = site.laptop().join("photos/0/0.png");
    pad(&large, 2_000_000);
    site.convoy(SUBMIT).unwrap();
    pad(&large, 2_000_001);
    let error = site.convoy(SUBMIT).unwrap_err();
    assert_contains_all(
        &error,
        &[
            "node a: 2.1 MB of job files don't fit",
            "is limited to 3.0 MB",
            "input_limit_mb",
        ],
    );
    assert!(Site::bytes_below(&site.node("a")) < 2_100_000);
    site.convoy("cancel photos-1").unwrap();
    eventually("the room is given up", || site.convoy(SUBMIT).is_ok());
    assert!(Site::bytes_below(&site.node("a")) < 2_100_000);
    site.wait_for_job(JOB, "the eviction", |job| holders(job).is_empty());
    let error = site.convoy("resubmit photos-1").unwrap_err();
    assert_contains_all(&error, &["no live node has", "run `convoy submit`"]);
}

#[test]
fn node_files_are_used_and_differing_node_receives_the_pinned_ones() {
    let mut site = start_site(&["a"], 2);
    write_images(&site.node("a"));
    let expected = local_run_weights(&site);
    write_image(&site.laptop().join("photos/1/1.png"), 99);
    write_spec(&site, ENDLESS_EPOCHS, "name = \"small_cnn\"");
    let refusal = site.convoy("submit photos.toml --workers 1").unwrap_err();
    assert_contains_all(&refusal, &["1/1.png", "--upload", "--use-node-files"]);
    let output = site
        .convoy("submit photos.toml --workers 1 --use-node-files")
        .unwrap();
    let warning = "warning: the local files for the data differ from those on node a: ";
    assert_contains_all(
        &output,
        &[
            "data: using the files on the nodes",
            warning,
            "1/1.png\" has different content",
        ],
    );
    site.convoy("cancel photos-1").unwrap();

    // Node b's copy has one file changed, one missing and one added. Both nodes must train on
    // whichever copy gets pinned.
    write_spec(&site, 2, "name = \"small_cnn\"");
    fs::remove_file(site.laptop().join("photos/2/2.png")).unwrap();
    write_image(&site.laptop().join("photos/3/new.png"), 77);
    let other_weights = local_run_weights(&site);
    site.add_nodes(&["b"], &[]);
    fs::rename(site.laptop().join("photos"), site.node("b").join("photos")).unwrap();
    site.convoy(SUBMIT).unwrap();
    let weights = final_weights(&site, "photos-2");
    assert!(weights == expected || weights == other_weights);
    let objects = |node| files_below(&site.node(node).join(".inputs/objects")).len();
    assert!(
        objects("a") + objects("b") < 10,
        "only what differs is copied"
    );
}

#[test]
fn added_file_is_ignored_and_changed_file_fails_the_job_until_restored() {
    let site = start_site(&["a"], ENDLESS_EPOCHS);
    // Disable the image cache, or the worker would never read the changed file.
    let spec = site.laptop().join("photos.toml");
    let text = fs::read_to_string(&spec).unwrap();
    fs::write(
        spec,
        text.replace("[training]", "[training]\nimage_cache_mb = 0"),
    )
    .unwrap();
    fs::rename(site.laptop().join("photos"), site.node("a").join("photos")).unwrap();
    site.convoy("submit photos.toml --workers 1").unwrap();
    let job = wait_for_training(&site, 1, 0);
    write_image(&site.node("a").join("photos/0/new.png"), 77);
    harness::signal(job["workers"][0]["pid"].as_u64().unwrap() as u32, "KILL");
    let job = wait_for_training(&site, 1, job["generation"].as_u64().unwrap());

    let changed = site.node("a").join("photos/1/1.png");
    write_image(&changed, 99);
    let failed = site.wait_for_job(JOB, "the failure", |job| job["state"] == "failed");
    assert_contains_all(
        failed["reason"].as_str().unwrap(),
        &["photos/1/1.png", "has changed"],
    );
    write_image(&changed, 1);
    site.convoy("resume photos-1").unwrap();
    wait_for_training(&site, 1, job["generation"].as_u64().unwrap());
}

#[test]
fn network_that_an_earlier_release_left_on_the_coordinator_moves_into_the_stores() {
    let mut site = start_site(&[], 1);
    let (network, side) = (site.laptop().join("net.graph"), SIDE as usize);
    convoy_network::example::write(&network, [1, side, side], 4).unwrap();
    let sha256 = convoy_files::sha256_of(&network).unwrap();
    let stored = site.coordinator_data().join("networks");
    fs::create_dir_all(&stored).unwrap();
    fs::copy(&network, stored.join(&sha256)).unwrap();
    // Such a job has only the hash, and no upload.
    write_spec(&site, 1, &format!("file = \"sha256:{sha256}\""));
    let output = site.convoy(SUBMIT).unwrap();
    assert_contains_all(
        &output,
        &["warning: the data will not be uploaded", "no live node"],
    );
    site.convoy("pause photos-1").unwrap();
    site.add_nodes(&["a", "b"], &[]);
    // Node a gets the data from node b.
    write_images(&site.node("b"));
    site.convoy("resume photos-1").unwrap();
    let weights = final_weights(&site, JOB);
    write_spec(&site, 1, "file = \"net.graph\"");
    assert_eq!(weights, local_run_weights(&site));
}

#[test]
fn interrupted_upload_prints_a_resume_hint_and_is_pruned_only_once_abandoned() {
    let site = start_site(&["a"], 1);
    pad(&site.laptop().join("photos/0/0.png"), 200 << 20);
    let stored_bytes = || Site::bytes_below(&site.node("a").join(".inputs"));
    let submit = Run::start(site.command(SUBMIT), &site.laptop());
    eventually("the node receives", || stored_bytes() > 1 << 20);
    signal(submit.pid(), "STOP");
    let output = site.convoy("prune --older-than 0s --forgotten").unwrap();
    assert_contains_all(&output, &["may be in use"]);
    signal(submit.pid(), "INT");
    signal(submit.pid(), "CONT");
    assert_contains_all(&submit.wait().text, &["Run the same command to resume"]);
    site.convoy("prune --older-than 1h").unwrap();
    site.convoy("prune --older-than 0s --dry-run").unwrap();
    assert!(stored_bytes() > 1 << 20);
    eventually("the upload is freed", || {
        site.convoy("prune --older-than 0s").unwrap();
        stored_bytes() == 0
    });
}
