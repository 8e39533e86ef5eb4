//! Tests of what members (non-admin users) and admins can access through a node's input service.

mod streaming;

use std::fs;
use std::path::{Path, PathBuf};

use convoy_common::config::AgentConfig;
use convoy_common::ids::{SlotIndex, WorkerRef};
use convoy_common::owner::{Adoption, JobOwner, OwnerToken};
use convoy_data::synthetic::write_idx_dataset;
use convoy_network::example;
use convoy_process::Spawner;
use convoy_session::agent::Assignment;
use inputs_server::Inputs as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::Code;

use super::*;
use crate::arguments::RunAccess;
use crate::errors::error_text;
use crate::inputs::StagedInputs;
use crate::settings::Settings;

/// A node with the same data in `open`, which is in its `member_folders`, and in `closed`.
struct Node {
    root: TempDir,
    service: StoreService,
    /// The `[data]` table as JSON, pointing into `open`.
    data: String,
}

impl Node {
    fn new() -> Self {
        Self::opening("s3://team")
    }

    /// A node that also has `address` in its `member_folders`.
    fn opening(address: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let text = format!(
            "node_id = 'n1'\ncoordinators = ['http://127.0.0.1:1']\nslots = 1\n\
            work_dir = 'work'\ninput_dir = 'store'\nmember_folders = ['open', '{address}']"
        );
        let mut config = AgentConfig::parse(&text, "agent.toml").unwrap();
        convoy_common::document::resolve_paths(&mut config, root.path());
        let node = config.node_id.clone();
        let settings =
            Settings::from_config(config, Spawner::start().unwrap(), RunAccess::default()).unwrap();
        let inputs = Inputs::new(Arc::new(settings.context), node);
        let jobs = [("toy-1".to_owned().try_into().unwrap(), Default::default())].into();
        inputs.apply_orders(convoy_common::inputs::InputOrders {
            jobs,
            ..Default::default()
        });
        let [_, data] = ["closed", "open"].map(|name| write_data(&root.path().join(name)));
        let service = StoreService::new(inputs);
        Self {
            root,
            service,
            data,
        }
    }

    fn spec(&self, folder: &str) -> Value {
        let data = self.data.replace("/open/", &format!("/{folder}/"));
        json!({
            "name": "toy",
            "model": {"name": "small_cnn"},
            "data": serde_json::from_str::<Value>(&data).unwrap(),
            "training": {"epochs": 1, "global_batch": 64},
            "optimizer": {"name": "sgd", "learning_rate": 0.1},
            "checkpoints": {"folder": "checkpoints"},
        })
    }

    async fn find(&self, spec_json: String, trust: Trust) -> v1::FindReply {
        let kind = wire::kind(InputKind::Data);
        let message = request(v1::FindRequest { spec_json, kind }, trust);
        self.service.find(message).await.unwrap().into_inner()
    }

    async fn survey(&self, spec: &Value, trust: Trust) -> Result<Vec<u8>, Status> {
        let message = v1::SurveyRequest {
            spec_json: spec.to_string(),
            kind: wire::kind(InputKind::Data),
            sources: Vec::new(),
        };
        let updates = self.service.survey(request(message, trust)).await?;
        let updates: Result<Vec<_>, _> = updates.into_inner().collect().await;
        Ok(updates?.pop().unwrap().id)
    }

    async fn stage(&self, spec: &Value, is_confined: bool) -> Result<Arc<StagedInputs>, String> {
        let worker: WorkerRef = convoy_wire::parse_worker_ref(Some(&v1::WorkerRef {
            job_id: "toy-1".to_owned(),
            worker_id: 0,
            incarnation: 1,
        }))
        .unwrap();
        let spec_json = spec.to_string();
        let spec = JobSpec::from_json(&spec_json).unwrap();
        let assignment = Assignment {
            token: String::new(),
            owner: JobOwner {
                token: OwnerToken::from_spec(&worker.job, &spec_json),
                checkpoints: Adoption::Always,
                logs: Adoption::Always,
            },
            worker,
            slot: SlotIndex(0),
            spec_json,
            is_confined,
            user: None,
            rendezvous: None,
        };
        let staged = self.service.inputs.stage(&assignment, &spec).await;
        staged.map_err(|error| error_text(&error))
    }

    /// Stores `file` under `name`, as if `convoy submit` had uploaded it.
    fn upload(&self, file: &Path, name: &str) -> Claim {
        let store = self.service.inputs.store();
        let imported = store.import(file, Path::new(name), "", &Progress::default());
        imported.unwrap()
    }
}

fn write_data(folder: &Path) -> String {
    let files = write_idx_dataset(folder, 8, 4, 12, 4, 1).unwrap();
    serde_json::to_string(&files.data_spec()).unwrap()
}

fn request<M>(message: M, trust: Trust) -> Request<M> {
    let mut request = Request::new(message);
    if trust == Trust::Confined {
        request.extensions_mut().insert(Confined);
    }
    request
}

#[tokio::test]
async fn denied_data_is_reported_missing_to_members_and_for_confined_jobs() {
    let node = Node::new();
    let (open, closed) = (node.spec("open"), node.spec("closed"));
    let reply = node.find(open.to_string(), Trust::Confined).await;
    assert_eq!(reply.missing, "");
    assert_eq!(node.find(closed.to_string(), Trust::Full).await.missing, "");
    let marked = Trust::Confined.mark(&closed).unwrap();
    for (json, trust) in [(closed.to_string(), Trust::Confined), (marked, Trust::Full)] {
        let reply = node.find(json, trust).await;
        assert!(reply.missing.contains("member_folders"), "{reply:?}");
        assert!(reply.identity.is_empty());
    }
    let error = node.survey(&closed, Trust::Confined).await.unwrap_err();
    assert!(error.message().contains("member_folders"), "{error}");
}

#[tokio::test]
async fn member_can_read_own_survey_list_but_no_files() {
    let node = Node::new();
    let own = node.survey(&node.spec("open"), Trust::Confined).await;
    let other = node.survey(&node.spec("closed"), Trust::Full).await;
    let lookup = |id: &Vec<u8>| request(v1::LookRequest { id: id.clone() }, Trust::Confined);
    let (id, other) = (own.unwrap(), other.unwrap());
    assert!(node.service.read_list(lookup(&id)).await.is_ok());
    let error = node.service.read_list(lookup(&other)).await.err().unwrap();
    assert_eq!(error.code(), Code::PermissionDenied);
    let wanted = v1::WantedFiles {
        id,
        ..Default::default()
    };
    let read = node.service.read(request(wanted, Trust::Confined)).await;
    assert_eq!(read.err().unwrap().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn confined_job_is_staged_only_with_open_data_and_always_pinned() {
    let node = Node::new();
    let staged = node.stage(&node.spec("open"), true).await.unwrap();
    assert!(!staged.environment.is_empty());
    let mut closed = node.spec("closed");
    node.stage(&closed, false).await.unwrap();
    let by_path = node.stage(&closed, true).await.unwrap_err();
    let id = node.survey(&closed, Trust::Full).await.unwrap();
    closed["inputs"] = json!({"data": digest(&id).unwrap()});
    let by_digest = node.stage(&closed, true).await.unwrap_err();
    for error in [by_path, by_digest] {
        assert!(error.contains("non-admin users may not read"), "{error}");
    }
}

#[tokio::test]
async fn network_of_a_confined_job_calls_only_listed_operators() {
    let node = Node::new();
    let file = node.root.path().join("net.graph");
    let network = example::description([1, 12, 12], 4).to_string();
    let network = network.replace("aten::amax", "aten::as_strided");
    example::write_with_description(&file, &network, 1, 4).unwrap();
    let (uploaded, mut spec) = (node.upload(&file, "net.graph"), node.spec("open"));
    spec["model"] = json!({"file": "net.graph"});
    spec["inputs"] = json!({"network": uploaded.id()});
    node.stage(&spec, false).await.unwrap();
    let error = node.stage(&spec, true).await.unwrap_err();
    assert!(error.contains("aten::as_strided"), "{error}");
}

#[tokio::test]
async fn uploaded_file_name_cannot_escape_the_store() {
    let node = Node::new();
    let write = |name: &str| -> PathBuf {
        let path = node.root.path().join(name);
        fs::write(&path, name).unwrap();
        path
    };
    write("secret");
    let name = node.root.path().join("store/../secret");
    let uploaded = node.upload(&write("sent"), name.to_str().unwrap());
    let mut spec = node.spec("open");
    spec["model"]["init"] = "sent".into();
    spec["inputs"] = json!({"weights": uploaded.id()});
    let staged = node.stage(&spec, true).await.unwrap();
    let mut spec = JobSpec::from_json(&spec.to_string()).unwrap();
    staged.apply(&mut spec);
    let weights = PathBuf::from(spec.model.init.unwrap());
    assert_eq!(fs::read_to_string(weights).unwrap(), "sent");
}

#[test]
fn cleanup_skips_a_denied_folder_that_the_job_never_claimed() {
    let node = Node::new();
    let folder = node.root.path().join("closed/toy-1");
    fs::create_dir(&folder).unwrap();
    let mut spec = node.spec("open");
    spec["checkpoints"]["folder"] = "../closed".into();
    let known = v1::RemovedJob {
        spec_json: spec.to_string(),
        owner_token: 0xab,
        ..Default::default()
    };
    let job = v1::JobToClean {
        job_id: "toy-1".to_owned(),
        known: Some(known),
    };
    let directive = v1::Clean {
        jobs: vec![job],
        ..Default::default()
    };
    crate::cleaning::clean(&node.service.inputs.context, &directive);
    assert!(folder.exists());
    fs::write(folder.join("convoy-owner"), "00000000000000ab\n").unwrap();
    crate::cleaning::clean(&node.service.inputs.context, &directive);
    assert!(!folder.exists(), "an admin's job has claimed it");
}

#[tokio::test]
async fn credentials_are_not_read_for_another_host() {
    let node = Node::new();
    let path_of = |name: &str| node.root.path().join(name);
    std::fs::create_dir(path_of(".credentials")).unwrap();
    for name in [".credentials/node.pem", "authority.key", "team.token"] {
        std::fs::write(path_of(name), "secret").unwrap();
    }
    std::os::unix::fs::symlink(path_of("authority.key"), path_of("link.pt")).unwrap();
    for name in [".credentials/node.pem", "link.pt", "team.token"] {
        let mut spec = node.spec("open");
        spec["model"]["init"] = json!(path_of(name));
        let error = node.survey(&spec, Trust::Remote).await.unwrap_err();
        assert!(
            error.message().contains("named like a Convoy key"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn complete_upload_is_pruned_only_with_forgotten_and_when_unused() {
    let node = Node::new();
    let (file, store) = (node.root.path().join("file"), node.service.inputs.store());
    let ids = ["of a job", "asked for", "in use", "abandoned"].map(|name| {
        fs::write(&file, name).unwrap();
        node.upload(&file, name).id()
    });
    let _in_use = store.claim(ids[2]).unwrap();
    for id in ids {
        let claim = fs::File::open(store.folder().join(format!("claims/{id}"))).unwrap();
        claim.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let id = ids[1].0.to_vec();
    node.service
        .look(Request::new(v1::LookRequest { id }))
        .await
        .unwrap();
    for forgotten_idle_s in [None, Some(0)] {
        let directive = v1::Clean {
            known_inputs: vec![ids[0].0.to_vec()],
            options: Some(v1::CleanOptions {
                uploads_idle_s: Some(0),
                forgotten_idle_s,
                ..Default::default()
            }),
            ..Default::default()
        };
        crate::cleaning::clean(&node.service.inputs.context, &directive);
        let retained = ids.map(|id| store.is_complete(&id));
        assert_eq!(retained, [true, true, true, forgotten_idle_s.is_none()]);
    }
}
