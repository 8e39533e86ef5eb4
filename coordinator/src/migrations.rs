//! Hands out the network files that earlier releases stored in a coordinator's data folder, under
//! their SHA-256. An agent moves such a file into its input store when a job needs it, and checks
//! the hash. Nothing adds files.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use convoy_common::spec::is_sha256;
use convoy_proto::v1;
use convoy_proto::v1::migrations_server::Migrations;
use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status};

use crate::recovery::data_files;

const NETWORKS_FOLDER: &str = "networks";
/// Large enough for efficient disk I/O, small enough for one message.
const PART_BYTES: u64 = 1 << 20;

pub(crate) struct StoredNetworks {
    folder: PathBuf,
}

impl StoredNetworks {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let folder = data_dir.join(NETWORKS_FOLDER);
        Self { folder }
    }

    /// Copies the files to the data folder of a recovered coordinator.
    pub(crate) fn copy_to(&self, data_dir: &Path) -> anyhow::Result<()> {
        if !self.folder.is_dir() {
            return Ok(());
        }
        let target = data_dir.join(NETWORKS_FOLDER);
        convoy_files::ensure_folder(&target)?;
        for entry in data_files(&self.folder)? {
            convoy_files::create_new(&target.join(entry.file_name()), |file| {
                io::copy(&mut File::open(entry.path())?, file).map(drop)
            })?;
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Migrations for StoredNetworks {
    async fn read_network(
        &self,
        request: Request<v1::NetworkWanted>,
    ) -> Result<Response<v1::NetworkPart>, Status> {
        let v1::NetworkWanted { sha256, offset } = request.into_inner();
        if !is_sha256(&sha256) {
            return Err(Status::invalid_argument("invalid SHA-256 checksum"));
        }
        let path = self.folder.join(sha256);
        let read = spawn_blocking(move || read_part(&path, offset)).await;
        let read = read.map_err(|error| Status::internal(error.to_string()))?;
        let content = read.map_err(|error| Status::not_found(error.to_string()))?;
        Ok(Response::new(v1::NetworkPart { content }))
    }
}

fn read_part(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut content = Vec::new();
    file.take(PART_BYTES).read_to_end(&mut content)?;
    Ok(content)
}
