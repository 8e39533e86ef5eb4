//! What `convoy submit` says about data shards, which depends on the cluster's GPUs.

use std::fs;

use convoy_gpu_stand_in::StandIn;
use harness::{SIDE, Site, eventually};

use crate::gpus::lacks_stand_in;

/// Its job waits for a second slot, so nothing is trained.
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
    if lacks_stand_in() {
        return;
    }
    let stand_in = StandIn::new().devices(1);
    let mut site = Site::start(&[]);
    let (file, side) = (site.laptop().join("net.graph"), SIDE as usize);
    convoy_network::example::write(&file, [1, side, side], 4).unwrap();
    let built_in = "name = \"small_cnn\"";
    for model in [built_in, "file = \"net.graph\""] {
        let said = submit(&site, model, 8);
        let expected = "4 samples in each, too few for BatchNorm, which sees one shard";
        assert!(said.contains(expected), "{said}");
    }
    let said = submit(&site, built_in, 16);
    assert!(!said.contains("too few"), "{said}");

    let driver = stand_in.driver_environment();
    let variables = driver
        .iter()
        .map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
    site.add_nodes(&["gpu"], &Vec::from_iter(variables));
    eventually("the node reports its GPU", || {
        site.json("nodes").to_string().contains("Stand-in GPU")
    });
    let said = submit(&site, built_in, 16);
    let expected = "too few to keep a GPU busy; for up to 2 workers, write `global_batch = 32`";
    assert!(said.contains(expected), "{said}");
}
