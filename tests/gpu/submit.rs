//! Tests the warnings of `convoy submit` about small data shards (parts of a batch), which depend
//! on whether the cluster has GPUs.

use std::fs;

use convoy_gpu_stand_in::StandIn;
use harness::{SIDE, Site, eventually};

use crate::gpus::skip_on_real_gpus;

/// Submits a job and returns the command's stderr. The job never trains, as it needs a second slot.
fn submit(site: &Site, model: &str, global_batch: u32) -> String {
    let text = format!(
        "name = \"photos\"\n[model]\n{model}\n[data]\nformat = \"images\"\ntrain = \"photos\"\n\
         test = \"photos\"\nimage_size = {SIDE}\nmean = [0.5]\nstd = [0.25]\n[training]\nepochs = 1\n\
         global_batch = {global_batch}\ndata_shards = 2\n[optimizer]\nname = \"sgd\"\n\
         learning_rate = 0.05\n[elastic]\nmin_workers = 2\nmax_workers = 2\n\
         [checkpoints]\nfolder = \"checkpoints\"\n"
    );
    fs::write(site.laptop().join("photos.toml"), text).unwrap();
    site.convoy("submit photos.toml --workers 2").unwrap()
}

#[test]
fn submit_warns_of_small_shards_for_batch_norm_and_once_a_node_has_a_gpu() {
    if skip_on_real_gpus() {
        return;
    }
    let stand_in = StandIn::new().devices(1);
    let mut site = Site::start(&[]);
    let built_in = "name = \"small_cnn\"";
    let expected =
        "4 samples per shard, too few for BatchNorm, which computes its statistics per shard";
    let output = submit(&site, built_in, 8);
    assert!(output.contains(expected), "{output}");
    let output = submit(&site, built_in, 16);
    assert!(!output.contains("too few"), "{output}");

    let driver = stand_in.driver_environment();
    let variables = driver
        .iter()
        .map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
    site.add_nodes(&["gpu"], &Vec::from_iter(variables));
    eventually("the node reports its GPU", || {
        site.json("nodes").to_string().contains("Stand-in GPU")
    });
    let output = submit(&site, built_in, 16);
    for phrase in [
        "too few to keep a GPU busy [batch-size]",
        "hint: for up to 2 workers, set `global_batch = 32`",
    ] {
        assert!(output.contains(phrase), "{output}");
    }

    // Uploading a network file needs the node.
    let (file, side) = (site.laptop().join("net.graph"), SIDE as usize);
    convoy_network::example::write(&file, [1, side, side], 4).unwrap();
    let output = submit(&site, "file = \"net.graph\"", 8);
    let expected = "4 samples per shard, too few for BatchNorm and to keep a GPU busy";
    assert!(output.contains(expected), "{output}");
}
