//! The `Profiles` gRPC service: starts and reads profiles of running jobs.

use convoy_proto::v1;
use convoy_proto::v1::profiles_server::Profiles;
use tonic::{Request, Response, Status};

use super::{Api, convert};
use crate::leader::{Event, LiveRequest, Profile};

#[tonic::async_trait]
impl Profiles for Api {
    async fn start_profile(
        &self,
        request: Request<v1::StartProfileRequest>,
    ) -> Result<Response<v1::Profile>, Status> {
        let request = convert::profile_request(request.into_inner())?;
        let profile = self
            .call_leader(|reply| Event::client(LiveRequest::StartProfile { request, reply }))
            .await?;
        Ok(Response::new(convert::profile(profile, |_| false)))
    }

    async fn read_profile(
        &self,
        request: Request<v1::ReadProfileRequest>,
    ) -> Result<Response<v1::Profile>, Status> {
        let request = request.into_inner();
        let profile = self.newest_profile(&request.job_id).await?;
        let has_timeline = |worker| request.timeline_of == Some(worker);
        Ok(Response::new(convert::profile(profile, has_timeline)))
    }
}

impl Api {
    pub(super) async fn newest_profile(&self, job: &str) -> Result<Profile, Status> {
        let job = convert::job_id(job)?;
        self.call_leader(|reply| Event::client(LiveRequest::ReadProfile { job, reply }))
            .await
    }
}
