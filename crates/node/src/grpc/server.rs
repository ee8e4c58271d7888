//! Routes the calls of a process's gRPC listener. The admin service is available from the start, the others once the
//! process has joined a cluster.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use meridian_proto::CLUSTER_HEADER;
use meridian_topology::ClusterId;
use tonic::{
    Status,
    body::Body,
    codegen::{Service, http},
    service::Routes,
};

use crate::grpc::{cluster_id::OnMismatch, guard::AccessGuard};

/// Routes a request to the services available from the start, or to those added on joining a cluster.
#[derive(Clone)]
pub(crate) struct ServiceRouter {
    first: Routes,
    /// The path prefix of the calls that `first` serves.
    prefix: &'static str,
    rest: MemberRoutesCell,
}

/// The listener's service: access control, then routing.
#[derive(Clone)]
pub(crate) struct GuardedRouter {
    pub(crate) gate: ServiceRouter,
    pub(crate) guard: Arc<AccessGuard>,
}

/// Holds the services that become available once the process is a node. Clones share the cell.
#[derive(Clone, Default)]
pub(crate) struct MemberRoutesCell(Arc<OnceLock<MemberRoutes>>);

struct MemberRoutes {
    routes: Routes,
    /// Path prefix of the calls whose header must name `cluster`.
    guarded: &'static str,
    cluster: ClusterId,
    /// `cluster` as callers write it in the header.
    cluster_header: String,
}

impl ServiceRouter {
    pub(crate) fn new(first: Routes, prefix: &'static str, rest: MemberRoutesCell) -> ServiceRouter {
        ServiceRouter { first, prefix, rest }
    }
}

impl MemberRoutesCell {
    /// Installs the routes; must be called only once. Calls whose path starts with `guarded` are refused unless their
    /// header names `cluster`.
    pub(crate) fn open(&self, routes: Routes, guarded: &'static str, cluster: ClusterId) {
        if self.0.set(MemberRoutes { routes, guarded, cluster, cluster_header: cluster.to_string() }).is_err()
        {
            unreachable!("a process becomes a node once");
        }
    }
}

impl Service<http::Request<Body>> for GuardedRouter {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let guard = Arc::clone(&self.guard);
        let routes = self.gate.routes(&request);
        Box::pin(async move {
            let (pass, mut routes) =
                match guard.admit(&mut request).await.and_then(|pass| Ok((pass, routes?))) {
                    Ok(admitted) => admitted,
                    Err(refused) => return Ok(refused.into_http()),
                };
            let response = routes.call(request).await?;
            // An immediate error carries its status in the headers, which must end the stream: leave its body unwrapped.
            let has_ended = response.headers().contains_key("grpc-status");
            Ok(if has_ended { response } else { response.map(|body| pass.follow(body)) })
        })
    }
}

impl ServiceRouter {
    fn routes(&self, request: &http::Request<Body>) -> Result<Routes, Status> {
        let path = request.uri().path();
        if path.starts_with(self.prefix) {
            return Ok(self.first.clone());
        }
        let Some(rest) = self.rest.0.get() else {
            return Err(Status::unavailable("this process belongs to no cluster yet"));
        };
        let requested = request.headers().get(CLUSTER_HEADER).map(http::HeaderValue::as_bytes);
        if path.starts_with(rest.guarded) && requested != Some(rest.cluster_header.as_bytes()) {
            return Err(OnMismatch::FailedPrecondition.status(rest.cluster));
        }
        Ok(rest.routes.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(gate: &ServiceRouter, path: &str, cluster: Option<ClusterId>) -> Result<(), tonic::Code> {
        let mut request = http::Request::builder().uri(path);
        if let Some(cluster) = cluster {
            request = request.header(CLUSTER_HEADER, cluster.to_string());
        }
        gate.routes(&request.body(Body::empty()).unwrap()).map(|_| ()).map_err(|status| status.code())
    }

    #[test]
    fn member_requests_need_the_matching_cluster_id() {
        let door = MemberRoutesCell::default();
        let gate = ServiceRouter::new(Routes::default(), "/admin/", door.clone());
        let mine = Some(ClusterId(7));
        assert_eq!(asked(&gate, "/admin/Status", None), Ok(()));
        assert_eq!(asked(&gate, "/exec/Exec", mine), Err(tonic::Code::Unavailable));
        door.open(Routes::default(), "/exec/", ClusterId(7));
        assert_eq!(asked(&gate, "/exec/Exec", mine), Ok(()));
        assert_eq!(asked(&gate, "/raft/Vote", None), Ok(()));
        for other in [None, Some(ClusterId(8))] {
            assert_eq!(asked(&gate, "/exec/Exec", other), Err(tonic::Code::FailedPrecondition));
        }
    }
}
