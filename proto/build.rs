//! Generates Rust types from the files in `proto/`, without needing `protoc` installed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let descriptors = protox::compile(
        [
            "accounts.proto",
            "convoy.proto",
            "cluster.proto",
            "handover.proto",
            "inputs.proto",
            "migrations.proto",
            "nodes.proto",
            "outputs.proto",
            "profile.proto",
            "queue.proto",
            "removal.proto",
            "chaos.proto",
            "raft.proto",
            "recovery.proto",
        ],
        ["proto"],
    )?;
    let mut methods = Vec::new();
    for file in &descriptors.file {
        for service in &file.service {
            let prefix = format!("/{}.{}", file.package(), service.name());
            methods.extend(
                service
                    .method
                    .iter()
                    .map(|method| format!("{prefix}/{}", method.name())),
            );
        }
    }
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("methods.rs"), format!("&{methods:?}"))?;
    tonic_prost_build::configure()
        // Ordered maps make the encoding deterministic.
        .btree_map(".")
        .boxed(".convoy.v1.KeepCopy.in_bucket")
        .boxed(".convoy.v1.SyncBucket.checkpoint")
        .boxed(".convoy.v1.Heartbeat.extremes")
        .boxed(".convoy.v1.Heartbeat.not_finite")
        .boxed(".convoy.v1.Heartbeat.recording")
        .boxed(".convoy.v1.ReadLog.losses")
        .boxed(".convoy.v1.ReadLog.outputs")
        .boxed(".convoy.v1.InputOrders.job_files")
        .boxed(".convoy.v1.InputReport.copied")
        .boxed(".convoy.v1.InputReport.copy_cost")
        .boxed(".convoy.v1.Diagnostic.place")
        .boxed(".convoy.v1.JobView.diagnostic")
        .boxed(".convoy.v1.JobView.time")
        .boxed(".convoy.v1.JobView.upload_note")
        .boxed(".convoy.v1.WorkerFailed.diagnostic")
        // `Bytes` lets Raft entries be passed around without copying.
        .bytes(".convoy.raft.v1")
        .compile_fds(descriptors)?;
    Ok(())
}
