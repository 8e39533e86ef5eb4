//! The agent's part in streaming a dataset from an object store. It runs one cache that a job's
//! workers share, and waits until the store is reachable before they start.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use convoy_client::inputs::run_on_thread;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_data::stream::BlockServer;
use convoy_data::{DataError, DataSource, ImagesError};
use convoy_inputs::{InputError, PinnedFiles, Progress};
use convoy_stores::StoreError;
use tokio::runtime::Handle;

use super::members::Trust;
use super::{Inputs, locked};
use crate::confinement::{Confinement, ConfinementError};

/// How long to retry a store that has never answered. After this time, its address is probably
/// wrong.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The cache of one job on this node.
#[derive(Debug)]
pub(super) struct JobCache {
    pub(super) socket: PathBuf,
    server: Option<BlockServer>,
}

impl Drop for JobCache {
    fn drop(&mut self) {
        // Drop the server on another thread: it deletes many files, which takes long enough to
        // delay heartbeats.
        if let (server, Ok(runtime)) = (self.server.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(server));
        }
    }
}

impl Inputs {
    /// Returns the cache that the job's workers use, or starts one. `None` if nothing is streamed.
    pub(super) async fn cache(
        &self,
        job: &JobId,
        spec: &JobSpec,
        trust: Trust,
        files: &Arc<PinnedFiles>,
        has_trained: bool,
        progress: Arc<Progress>,
    ) -> anyhow::Result<Option<Arc<JobCache>>> {
        let key = (job.clone(), files.list().id());
        let running = locked(&self.caches).get(&key).and_then(Weak::upgrade);
        // Return the running cache, or `None` if the job has no data source.
        let (None, Some(mut data)) = (&running, self.data_source(spec)) else {
            return Ok(running);
        };
        if trust == Trust::Confined {
            let (context, files) = (Arc::clone(&self.context), Arc::clone(files));
            let progress = Arc::clone(&progress);
            let check = move || {
                let confinement = &context.confinement;
                check_member_objects(confinement, &data, &files, has_trained, &progress)?;
                data.restrict(Arc::new(confinement.paths()));
                anyhow::Ok(data)
            };
            data = run_on_thread(check).await?;
        }
        let (files, store) = (Arc::clone(files), self.store().clone());
        let Some(server) = run_on_thread(move || data.serve(&files, &store)).await? else {
            return Ok(None);
        };
        // Check access first, because a worker that can't read its data would hold up the group
        // that it joins.
        let probe = move || wait_for_access(&server, has_trained, &progress).map(|()| server);
        let server = run_on_thread(probe).await?;
        let cache = Arc::new(JobCache {
            socket: server.socket(),
            server: Some(server),
        });
        let mut caches = locked(&self.caches);
        caches.retain(|_, cache| cache.strong_count() > 0);
        caches.insert(key, Arc::downgrade(&cache));
        Ok(Some(cache))
    }
}

/// Checks that a member may read each object in `files`, which the cache would fetch with this
/// node's credentials. Checking the spec is not enough, because a job that continues another can
/// inherit any list. Blocks, and waits for the store as [`wait_for_access`] does.
fn check_member_objects(
    confinement: &Confinement,
    data: &DataSource,
    files: &PinnedFiles,
    has_trained: bool,
    progress: &Progress,
) -> anyhow::Result<()> {
    let is_open = |address: &str| confinement.allows_address(address);
    loop {
        match wait_for_store(progress, || data.find_foreign_object(files, &is_open)) {
            Ok(None) => return Ok(()),
            Ok(Some(address)) => return Err(ConfinementError::Address(address).into()),
            Err(DataError::Images(error)) if has_trained && error.is_temporary_denial() => {
                report_denial(&error, progress)?;
                std::thread::sleep(RETRY_DELAY);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Blocks until `server` can read from its store. If access is denied before the job has trained,
/// its credentials are wrong, so this fails. Afterwards they have probably expired, so this waits
/// for new ones.
fn wait_for_access(
    server: &BlockServer,
    has_trained: bool,
    progress: &Progress,
) -> Result<(), ImagesError> {
    loop {
        match server.wait_for_store(progress) {
            Err(error) if has_trained && error.is_temporary_denial() => {
                report_denial(&error, progress)?;
                std::thread::sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
}

/// Shows why staging waits, and counts that as progress. Fails if staging was cancelled.
pub(super) fn report_denial(error: &ImagesError, progress: &Progress) -> Result<(), InputError> {
    progress.start_stage(format!("waiting for the store ({error})"), 0);
    progress.advance(0)
}

/// Repeats `list` while the store is unavailable. Blocks.
pub(super) fn wait_for_store<T>(
    progress: &Progress,
    list: impl Fn() -> Result<T, DataError>,
) -> Result<T, DataError> {
    let (started, mut has_responded) = (Instant::now(), false);
    loop {
        let result = list();
        let Err(DataError::Images(ImagesError::Store(error @ StoreError::Unreachable { .. }))) =
            &result
        else {
            return result;
        };
        // A store that has answered once is retried without a limit. `advance` fails if staging was
        // cancelled.
        has_responded |= error.is_outage();
        let may_return = has_responded || started.elapsed() < FIRST_RESPONSE_TIMEOUT;
        if !may_return || progress.advance(0).is_err() {
            return result;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}
