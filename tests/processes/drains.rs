//! After `convoy drain --wait`, a node's disk can be deleted without losing a job's code, losses or
//! output files.

use std::fs;
use std::path::{Path, PathBuf};

use harness::python::{SPEC, TINY_SCRIPT};
use harness::{Site, eventually, files_below};
use serde_json::Value;

use crate::ENDLESS_EPOCHS;
use crate::inputs::{assert_contains_all, start_site};
use crate::sandbox::has_pytorch;

/// More than any disk of a test has free. A sparse file of this size takes no space.
const HUGE_BYTES: u64 = 1 << 43;

/// Slow enough to leave the machine's CPUs to the other jobs.
const SCRIPT_ENDING: &str = "
import os, pathlib, time
def loss(model, batch, progress):
    points, labels, indexes = batch
    return nn.functional.cross_entropy(model(points, indexes), labels, reduction='none')
def after_step(model, progress):
    pathlib.Path(os.environ['CONVOY_OUTPUT_DIR'], f'after-{progress.step}.txt').write_text('mine')
    time.sleep(0.1)
";

/// Also deletes the submitter's cache, from which commands could take the job's inputs.
fn delete_disk(site: &mut Site, node: &str) {
    site.kill(node);
    eventually("the node is lost", || site.node_state(node) == "lost");
    fs::remove_dir_all(site.node(node)).unwrap();
    let _ = fs::remove_dir_all(site.laptop().join("cache"));
}

fn output_folder(site: &Site, job: &str) -> PathBuf {
    let copies = &site.json(&format!("describe {job}"))["output_copies"];
    copies[0]["folder"].as_str().unwrap().into()
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn has_finished(job: &Value) -> bool {
    job["state"] == "finished"
}

#[test]
#[ignore = "over ten seconds"]
fn long_ended_job_keeps_its_uploads_losses_and_outputs_through_two_drains() {
    let mut site = start_site(&["a"], 2);
    site.convoy("submit photos.toml --workers 1").unwrap();
    site.wait_for_job("photos-1", "the end", has_finished);
    let samples = site.json("samples photos-1");
    assert_eq!(samples["recorded_share"], 1.0);
    let folder = site.node("a").join("checkpoints/photos-1");
    let long_text = "0123456789".repeat(250_000);
    write(&folder.join("plots/long.txt"), &long_text);
    write(&folder.join("empty"), "");
    std::os::unix::fs::symlink(site.laptop(), folder.join("link")).unwrap();
    let huge = fs::File::create(folder.join("huge")).unwrap();
    huge.set_len(HUGE_BYTES).unwrap();

    let files = "the losses and output files of job photos-1";
    let error = site.convoy("drain a --wait").unwrap_err();
    assert_contains_all(&error, &[files, "uploads of job photos-1", "no other node"]);
    site.add_nodes(&["b"], &[]);
    let error = site.convoy("drain a --wait").unwrap_err();
    assert_contains_all(&error, &[files, "node b could not make a copy", "is full"]);
    fs::remove_file(folder.join("huge")).unwrap();
    site.convoy("drain a --wait").unwrap();
    delete_disk(&mut site, "a");
    site.add_nodes(&["c"], &[]);
    site.convoy("drain b --wait").unwrap();
    delete_disk(&mut site, "b");

    let error = site.convoy("forget a b c").unwrap_err();
    assert_contains_all(&error, &["node c", "these nodes were not removed: c\n"]);
    assert_eq!(site.json("nodes")["nodes"].as_array().unwrap().len(), 1);
    let outputs = output_folder(&site, "photos-1");
    assert!(outputs.starts_with(site.node("c")));
    let expected = ["a/empty", "a/plots/long.txt"].map(PathBuf::from);
    assert_eq!(files_below(&outputs), expected.into());
    assert!(fs::read_to_string(outputs.join("a/plots/long.txt")).unwrap() == long_text);
    fs::remove_dir_all(site.laptop().join("photos")).unwrap();
    assert_eq!(site.json("samples photos-1"), samples);
    let messages = site.convoy("samples photos-1").unwrap();
    assert!(!messages.contains("warning"), "{messages}");
    site.convoy("resubmit photos-1").unwrap();
    site.wait_for_job("photos-2", "the end", has_finished);
}

#[test]
fn files_in_a_shared_folder_stay_where_they_are() {
    let mut site = start_site(&["a"], 1);
    let shared = site.node("shared");
    let folder = format!("--set checkpoints.folder={}", shared.display());
    site.convoy(&format!("submit photos.toml --workers 1 {folder}"))
        .unwrap();
    site.wait_for_job("photos-1", "the end", has_finished);
    write(&shared.join("photos-1/notes.txt"), "mine");
    let files = files_below(&shared);
    site.add_nodes(&["b"], &[]);
    site.convoy("drain a --wait").unwrap();
    assert_eq!(files_below(&shared), files);
    site.kill("a");
    assert_eq!(site.json("samples photos-1")["recorded_share"], 1.0);
}

#[test]
#[ignore = "starts PyTorch about twenty times"]
fn long_ended_paused_and_running_scripts_work_after_their_disk_is_deleted() {
    if !has_pytorch() {
        return;
    }
    let mut site = Site::start(&["a"]);
    let project = site.laptop().join("project");
    write(&project.join("train.toml"), SPEC);
    let submit = |name: &str, epochs: u32| {
        // Each job has code of its own.
        let script = format!("{TINY_SCRIPT}{SCRIPT_ENDING}# {name}");
        write(&project.join("train.py"), &script);
        let settings = format!("--set name={name} --set training.epochs={epochs}");
        site.convoy(&format!("submit project/train.toml --workers 1 {settings}"))
            .unwrap();
    };
    let has_checkpoint = |job: &Value| !job["checkpoints"][0].is_null();
    submit("ended", 1);
    site.wait_for_job("ended-1", "the end", has_finished);
    submit("paused", ENDLESS_EPOCHS);
    site.wait_for_job("paused-2", "a checkpoint", has_checkpoint);
    site.convoy("pause paused-2").unwrap();
    submit("running", ENDLESS_EPOCHS);
    site.wait_for_job("running-3", "a checkpoint", has_checkpoint);

    site.add_nodes(&["b", "c"], &[]);
    site.convoy("drain a --wait").unwrap();
    delete_disk(&mut site, "a");
    fs::remove_dir_all(project).unwrap();
    site.convoy("forget a").unwrap();
    site.wait_for_job("running-3", "training", |job| job["state"] == "training");
    site.convoy("pause running-3").unwrap();

    for (job, number) in [("ended-1", 4), ("paused-2", 6), ("running-3", 8)] {
        assert!(
            output_folder(&site, job).join("a/after-2.txt").is_file(),
            "{job}"
        );
        assert_eq!(
            site.json(&format!("samples {job}"))["recorded_share"],
            1.0,
            "{job}"
        );
        site.convoy(&format!("verify {job}")).unwrap();
        site.convoy(&format!("resubmit {job}")).unwrap();
        let epochs = format!("--set training.epochs={ENDLESS_EPOCHS}");
        site.convoy(&format!("fork {job} {epochs} --set name=fork"))
            .unwrap();
        let name = job.split('-').next().unwrap();
        for new_job in [format!("{name}-{number}"), format!("fork-{}", number + 1)] {
            site.wait_for_job(&new_job, "a checkpoint", has_checkpoint);
            let _ = site.convoy(&format!("cancel {new_job}"));
        }
    }
}
