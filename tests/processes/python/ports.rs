//! `convoy verify-port` passes a faithful port, and names the mistake in any other.

use std::fs;

use harness::python::ScriptJob;

const PORT: &str = include_str!("ports/port.py");
const SPEC: &str = "name = 'train'\n[python]\nscript = 'train.py'\nclip_norm = 50.0\n\
                    [training]\nepochs = 150\nglobal_batch = 4\ndata_shards = 1\n\
                    [checkpoints]\nfolder = 'checkpoints'\n";
const PASSED: &str = "the port trains like the original";

fn project() -> Option<ScriptJob> {
    let job = ScriptJob::new(PORT)?;
    job.write("train.toml", SPEC);
    job.write("parts.py", include_str!("ports/parts.py"));
    job.write("original.py", include_str!("ports/original.py"));
    Some(job)
}

fn verify(job: &ScriptJob, flags: &str, launcher: &str, code: i32, phrase: &str) {
    let python = std::env::var("CONVOY_PYTHON").unwrap();
    let command = format!("verify-port train.toml {flags} -- {python} {launcher} original.py");
    let words = Vec::from_iter(command.split_whitespace());
    job.expect(&words.join(" "), code, &[phrase]);
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_faithful_port_passes_and_the_original_changes_no_file() {
    let Some(job) = project() else { return };
    job.write("notes.txt", "earlier");
    verify(&job, "", "", 0, PASSED);
    let notes = fs::read_to_string(job.path("notes.txt")).unwrap();
    assert_eq!(notes, "earlier");
    assert!(!job.path("runs").exists());
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_port_is_compared_with_all_processes_of_torchrun() {
    let Some(job) = project() else { return };
    let flags = "--set training.global_batch=8 --set training.data_shards=2";
    let torchrun =
        "-m torch.distributed.run --standalone --local-addr 127.0.0.1 --nproc-per-node 2";
    verify(&job, flags, torchrun, 0, PASSED);
}

#[test]
#[ignore = "starts PyTorch twice for each mistake"]
fn long_each_mistake_in_the_script_is_named() {
    let Some(job) = project() else { return };
    let mistakes = [
        ("Spots()", "Spots(flips=False)", "random variation"),
        ("network()", "network(0.5)", "the model gives other outputs"),
        ("=0.1)", "=0.1, reduction='none').sum()", "a sum or a mean"),
        (
            "groups(model.net)",
            "model.net.parameters()",
            "weight_decay of",
        ),
        ("fn(0.9)", "fn(0.99)", "changes differently"),
        ("140]", "145]", "the learning rate in epoch 141"),
    ];
    for (right, wrong, phrase) in mistakes {
        job.write("train.py", &PORT.replace(right, wrong));
        verify(&job, "", "", 1, phrase);
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_all_mistakes_in_the_spec_are_listed() {
    let Some(job) = project() else { return };
    let spec = SPEC.replace("clip_norm = 50.0\n", "").replace("150", "15");
    job.write("train.toml", &spec.replace("batch = 4", "batch = 8"));
    let python = std::env::var("CONVOY_PYTHON").unwrap();
    let phrases = [
        "a step is 4 in the original, but 8",
        "clipping is clip_grad_norm_(50) in the original, but none",
        "epochs is 150 in the original, but 15",
    ];
    let command = format!("verify-port train.toml -- {python} original.py");
    job.expect(&command, 1, &phrases);
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_short_last_batch_of_a_sampler_counts_as_a_step() {
    let Some(job) = project() else { return };
    let sampler = "\ndef sampler(dataset):\n    return [*range(len(dataset)), 0, 1]\n";
    job.write("train.py", &format!("{PORT}{sampler}"));
    let flags = "--set python.sampler=true --set training.short_last_batch=true";
    verify(&job, flags, "", 1, "18 in the original, but 19");
}

#[test]
#[ignore = "starts PyTorch"]
fn long_original_that_fails_is_reported_with_its_output() {
    let Some(job) = project() else { return };
    let python = std::env::var("CONVOY_PYTHON").unwrap();
    let phrases = ["no-such-file", "the original failed in its first steps"];
    let command = format!("verify-port train.toml -- {python} no-such-file");
    job.expect(&command, 1, &phrases);
}

#[test]
fn shell_script_is_refused_as_an_original() {
    let Some(job) = project() else { return };
    let phrases = ["cannot record what `sh` runs"];
    job.expect("verify-port train.toml -- sh train.sh", 2, &phrases);
}

#[test]
#[ignore = "starts PyTorch twice for each port"]
fn long_gan_is_compared_despite_its_previews_and_a_wrong_interval_is_found() {
    let Some(job) = project() else { return };
    let spec = SPEC.replace("clip_norm = 50.0", "form = 'step'");
    job.write("train.toml", &spec.replace("150", "2"));
    job.write("original.py", include_str!("ports/gan_original.py"));
    let port = include_str!("ports/gan_port.py");
    job.write("train.py", port);
    verify(&job, "", "", 0, PASSED);
    assert!(!job.path("preview.pt").exists());
    job.write("train.py", &port.replace("% 6", "% 9"));
    verify(&job, "", "", 1, "is made by optimizer");
}
