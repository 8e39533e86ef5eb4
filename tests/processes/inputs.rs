//! Jobs whose data, network and weights the nodes lack, or have otherwise. The weights in the end
//! are the bytes of `convoy run` on the pinned files.

use std::fs;
use std::path::Path;

use convoy_common::spec::TaskName;
use convoy_data::synthetic::write_shapes;
use harness::{Run, SIDE, Site, eventually, files_below, signal};
use image::{GrayImage, Luma};
use serde_json::Value;

use super::ENDLESS;

const JOB: &str = "photos-1";
const SUBMIT: &str = "submit photos.toml --workers 2";

pub(crate) fn write_image(path: &Path, seed: u32) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let pixel = |x, y| Luma([(seed * 37 + x * 11 + y * (seed % 4) * 29) as u8]);
    GrayImage::from_fn(SIDE, SIDE, pixel).save(path).unwrap();
}

/// 24 images of 4 classes below `photos`.
fn write_photos(folder: &Path) {
    for seed in 0..24 {
        write_image(
            &folder.join(format!("photos/{}/{seed}.png", seed % 4)),
            seed,
        );
    }
}

/// Makes an image longer without changing its pixels.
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

/// With the photos on the laptop only.
pub(crate) fn site(nodes: &[&str], epochs: u32) -> Site {
    let site = Site::start(nodes);
    write_photos(&site.laptop());
    write_spec(&site, epochs, "name = \"small_cnn\"");
    site
}

fn weights_of_a_run(site: &Site) -> Value {
    site.convoy("run photos.toml --workers 1 --summary run.json")
        .unwrap();
    let summary = fs::read(site.laptop().join("run.json")).unwrap();
    serde_json::from_slice::<Value>(&summary).unwrap()["weights_sha256"].clone()
}

fn final_weights(site: &Site, job: &str) -> Value {
    let job = site.until(job, "the end", |job| job["state"] == "finished");
    let weights = &job["checkpoints"].as_array().unwrap().last().unwrap()["weights_sha256"];
    assert!(weights.is_string(), "{job}");
    weights.clone()
}

/// The nodes that hold all inputs of a job.
fn holders(job: &Value) -> Vec<String> {
    let inputs = job["inputs"].as_array().unwrap();
    let nodes =
        |input: &Value| serde_json::from_value::<Vec<String>>(input["nodes"].clone()).unwrap();
    let mut all = inputs.first().map(nodes).unwrap_or_default();
    all.retain(|node| inputs.iter().all(|input| nodes(input).contains(node)));
    all
}

fn trains_with(site: &Site, workers: u32, after_generation: u64) -> Value {
    site.until(JOB, "training", |job| {
        job["workers_training"] == workers && job["generation"].as_u64() > Some(after_generation)
    })
}

#[track_caller]
pub(crate) fn assert_says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in\n{text}");
    }
}

#[test]
fn network_weights_and_data_of_the_laptop_are_uploaded_once_and_train_as_they_do_there() {
    let site = site(&["a", "b", "c"], 2);
    let (laptop, side) = (site.laptop(), SIDE as usize);
    convoy_network::example::write(&laptop.join("net.graph"), [1, side, side], 4).unwrap();
    write_spec(&site, 1, "file = \"net.graph\"");
    weights_of_a_run(&site);
    site.convoy("checkpoint export checkpoints/photos-1 --out start.safetensors")
        .unwrap();
    write_spec(
        &site,
        2,
        "file = \"net.graph\"\ninit = \"start.safetensors\"",
    );

    let told = site.convoy(SUBMIT).unwrap();
    let uses = ["network", "weights", "data"]
        .map(|kind| format!("{kind}: uses the files of this machine"));
    assert_says(
        &told,
        &[
            &uses[0],
            &uses[1],
            &uses[2],
            "24 files of ",
            " sent), kept on nodes ",
        ],
    );
    let expected = weights_of_a_run(&site);
    assert_eq!(final_weights(&site, JOB), expected);
    site.convoy("predict photos-1 photos/0/0.png").unwrap();
    assert!(!site.coordinator_data().join("networks").exists());

    let again = site.convoy(SUBMIT).unwrap();
    assert_eq!(again.matches("(already there)").count(), 3, "{again}");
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
    let told = site.convoy("submit shapes.toml --workers 2").unwrap();
    assert_says(&told, &["80 files of "]);
}

#[test]
fn upload_goes_on_without_a_node_that_is_killed_and_lost_copies_are_repaired() {
    let mut site = site(&["a", "b", "c"], 1);
    pad(&site.laptop().join("photos/0/0.png"), 48 << 20);
    // More than there will be slots, so that the job waits.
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
    let mut left = Vec::from(["a", "b", "c"]);
    left.retain(|node| Some(*node) != receiver);
    site.until(JOB, "two copies", |job| holders(job) == left);

    site.add_nodes(&["d"], &[]);
    site.kill(left[0]);
    site.until(JOB, "a repair", |job| holders(job) == [left[1], "d"]);
    site.kill("d");
    site.add_nodes(&["e"], &[]);
    site.convoy(&format!("drain {} --wait", left[1])).unwrap();
    assert!(Site::bytes_below(&site.node("e").join(".inputs/objects")) > 48 << 20);
}

#[test]
fn too_little_room_is_refused_before_the_transfer_and_ended_jobs_give_theirs_up() {
    let mut site = site(&[], 1);
    site.add_nodes(&["a"], &[("CONVOY_CACHE_MB", "3")]);
    let large = site.laptop().join("photos/0/0.png");
    pad(&large, 2_000_000);
    site.convoy(SUBMIT).unwrap();
    pad(&large, 2_000_001);
    let refused = site.convoy(SUBMIT).unwrap_err();
    assert_says(
        &refused,
        &[
            "node a: 2.1 MB don't fit",
            "its limit is 3.0 MB",
            "input_limit_mb",
        ],
    );
    assert!(Site::bytes_below(&site.node("a")) < 2_100_000);
    site.convoy("cancel photos-1").unwrap();
    eventually("the room is given up", || site.convoy(SUBMIT).is_ok());
    assert!(Site::bytes_below(&site.node("a")) < 2_100_000);
    site.until(JOB, "the eviction", |job| holders(job).is_empty());
    let refused = site.convoy("resubmit photos-1").unwrap_err();
    assert_says(&refused, &["no live node has", "run `convoy submit`"]);
}

#[test]
fn files_of_the_nodes_are_used_and_a_node_with_other_pixels_gets_the_pinned_ones() {
    let mut site = site(&["a"], 2);
    write_photos(&site.node("a"));
    let expected = weights_of_a_run(&site);
    write_image(&site.laptop().join("photos/1/1.png"), 99);
    write_spec(&site, ENDLESS, "name = \"small_cnn\"");
    let told = site.convoy("submit photos.toml --workers 1").unwrap();
    let warning = "warning: the data on this machine differ from those of node a: ";
    assert_says(
        &told,
        &[
            "data: uses the files of the nodes",
            warning,
            "1/1.png\" has other content",
        ],
    );
    site.convoy("cancel photos-1").unwrap();

    // Whichever node pins, both train on its files: one changed, one missing, one added.
    write_spec(&site, 2, "name = \"small_cnn\"");
    fs::remove_file(site.laptop().join("photos/2/2.png")).unwrap();
    write_image(&site.laptop().join("photos/3/new.png"), 77);
    let other = weights_of_a_run(&site);
    site.add_nodes(&["b"], &[]);
    fs::rename(site.laptop().join("photos"), site.node("b").join("photos")).unwrap();
    site.convoy(SUBMIT).unwrap();
    let weights = final_weights(&site, "photos-2");
    assert!(weights == expected || weights == other);
    let objects = |node| files_below(&site.node(node).join(".inputs/objects")).len();
    assert!(
        objects("a") + objects("b") < 10,
        "only what differs is copied"
    );
}

#[test]
fn added_file_is_ignored_and_a_changed_one_is_named_until_it_is_put_back() {
    let site = site(&["a"], ENDLESS);
    // Or the worker would keep the pinned pixels, and never read the changed file.
    let spec = site.laptop().join("photos.toml");
    let text = fs::read_to_string(&spec).unwrap();
    fs::write(
        spec,
        text.replace("[training]", "[training]\nimage_cache_mb = 0"),
    )
    .unwrap();
    fs::rename(site.laptop().join("photos"), site.node("a").join("photos")).unwrap();
    site.convoy("submit photos.toml --workers 1").unwrap();
    let job = trains_with(&site, 1, 0);
    write_image(&site.node("a").join("photos/0/new.png"), 77);
    harness::signal(job["workers"][0]["pid"].as_u64().unwrap() as u32, "KILL");
    let job = trains_with(&site, 1, job["generation"].as_u64().unwrap());

    let changed = site.node("a").join("photos/1/1.png");
    write_image(&changed, 99);
    let failed = site.until(JOB, "the failure", |job| job["state"] == "failed");
    assert_says(
        failed["reason"].as_str().unwrap(),
        &["photos/1/1.png", "has changed"],
    );
    write_image(&changed, 1);
    site.convoy("resume photos-1").unwrap();
    trains_with(&site, 1, job["generation"].as_u64().unwrap());
}

#[test]
fn network_that_was_submitted_before_any_node_joined_moves_into_the_stores() {
    let mut site = site(&[], 1);
    let side = SIDE as usize;
    convoy_network::example::write(&site.laptop().join("net.graph"), [1, side, side], 4).unwrap();
    write_spec(&site, 1, "file = \"net.graph\"");
    let told = site.convoy(SUBMIT).unwrap();
    assert_says(
        &told,
        &["warning: the data are not uploaded", "no live node"],
    );
    site.convoy("pause photos-1").unwrap();
    site.add_nodes(&["a", "b"], &[]);
    site.until(JOB, "two copies", |job| holders(job).len() == 2);
    // As after all coordinators were replaced. Node a, which has no data, gets them from b.
    fs::remove_dir_all(site.coordinator_data().join("networks")).unwrap();
    write_photos(&site.node("b"));
    site.convoy("resume photos-1").unwrap();
    assert_eq!(final_weights(&site, JOB), weights_of_a_run(&site));
}

#[test]
fn interrupted_upload_says_how_it_continues_and_is_pruned_only_once_it_is_abandoned() {
    let site = site(&["a"], 1);
    pad(&site.laptop().join("photos/0/0.png"), 200 << 20);
    let stored = || Site::bytes_below(&site.node("a").join(".inputs"));
    let submit = Run::start(site.command(SUBMIT), &site.laptop());
    eventually("the node receives", || stored() > 1 << 20);
    signal(submit.pid(), "STOP");
    let kept = site.convoy("prune --older-than 0s --forgotten").unwrap();
    assert_says(&kept, &["may be in use"]);
    signal(submit.pid(), "INT");
    signal(submit.pid(), "CONT");
    assert_says(&submit.wait().text, &["the same command continues"]);
    site.convoy("prune --older-than 1h").unwrap();
    site.convoy("prune --older-than 0s --dry-run").unwrap();
    assert!(stored() > 1 << 20);
    eventually("the upload is freed", || {
        site.convoy("prune --older-than 0s").unwrap();
        stored() == 0
    });
}
