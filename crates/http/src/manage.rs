//! The management API for provisioning tools and the console, `/v1/…`: authorizes a request, and records it in the audit log.

mod access;
mod acting;
mod cluster;
mod databases;
mod jobs;
mod openapi;
mod operations;
mod reports;
mod routes;
mod schedule;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use meridian_admin::spec::requested_name;
use meridian_audit::Event;
use meridian_rt::blocking;
use serde_json::Value;
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    answer::{self, Body},
    encoding::decoded,
    peer::{HttpConnection, STALL_TIMEOUT},
};
use access::{Principal, RouteAccess};
use acting::ActingProcess;
use operations::{ManageFailure, ManageOutput, ManageRequest};
use routes::RouteMatch;

/// The prefix of all paths of this API.
const PREFIX: &str = "/v1/";
/// The maximum size of a request body, in bytes.
const BODY_MAX: usize = 64 << 10;
/// The maximum length of the name of a database in a path, in bytes. Valid names are shorter.
const NAME_MAX: usize = 255;

/// Whether a request is for this API and not a command.
pub(crate) fn is_for(path: &str) -> bool {
    path.starts_with(PREFIX)
}

/// Answers a request for this API.
pub(crate) async fn answer(peer: &Arc<HttpConnection>, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let query = head.uri.query().unwrap_or_default();
    let routes = routes::matching(head.uri.path());
    let is_known_path = !routes.is_empty();
    let matched = routes.into_iter().find(|matched| matched.route.method == head.method);
    let (principal, event) = match Principal::of(peer, &head.headers, query, matched.as_ref()).await {
        Ok(authenticated) => authenticated,
        Err(refused) => return *refused,
    };
    let process = peer.db.process();
    if !principal.may_use(matched.as_ref()) {
        let command =
            format!("{} {}", head.method, matched.as_ref().map_or(PREFIX, |matched| matched.route.path));
        let names = matched.iter().flat_map(|matched| &matched.parameters).cloned().collect();
        process.audit().conclude(Event { command, names, ..event }.denied());
        let line = match principal.role {
            Some(_) => "NOPERM this needs the role admin",
            None => {
                "NOPERM managing databases requires a user of the default database who may run ACL SETUSER"
            }
        };
        return answer::error_as(StatusCode::FORBIDDEN, line.as_bytes());
    }
    let Some(matched) = matched else {
        let (status, line) = if !is_known_path {
            (StatusCode::NOT_FOUND, "ERR there is no such path, see /v1/openapi.json")
        } else {
            (StatusCode::METHOD_NOT_ALLOWED, "ERR method not allowed for this path, see /v1/openapi.json")
        };
        return answer::error_as(status, line.as_bytes());
    };
    if matched.route.path.contains("{name}") && matched.parameters[0].len() > NAME_MAX {
        return answer::error_as(StatusCode::BAD_REQUEST, b"ERR the name of the database is too long");
    }
    let body = match read_body(body, &head.headers).await {
        Ok(body) => body,
        Err(refused) => return *refused,
    };
    let success = matched.route.success;
    let is_long = head.method == Method::GET && process.map().databases.is_large();
    let process = ActingProcess::new(&peer.db, principal.author.clone());
    let request = ManageRequest { process, principal, matched, query: query.to_owned(), body };
    // A separate task completes the change and its audit record even if the client disconnects.
    let respond = async move { response(success, execute_audited(request, event).await) };
    let responded =
        tokio::spawn(if is_long { off_the_workers(respond.boxed()).boxed() } else { respond.boxed() });
    responded.await.unwrap_or_else(|error| {
        response(success, Err(ManageFailure::new(StatusCode::INTERNAL_SERVER_ERROR, error)))
    })
}

/// Computes a report of many databases on a blocking thread, so that it delays no heartbeat and no command.
async fn off_the_workers(report: BoxFuture<'static, Response<Body>>) -> Response<Body> {
    // Far fewer than the threads of the pool, of which a report may need a second one.
    static THREADS: Semaphore = Semaphore::const_new(64);
    let _permit = THREADS.acquire().await.expect("it is never closed");
    blocking::drive(report).await
}

fn response(success: StatusCode, outcome: Result<ManageOutput, ManageFailure>) -> Response<Body> {
    match outcome {
        Ok(ManageOutput::Json(Value::Null)) => answer::json(success, Vec::new()),
        Ok(ManageOutput::Json(value)) => answer::json(success, value.to_string().into_bytes()),
        Ok(ManageOutput::Csv(text)) => answer::csv(text),
        Err(ManageFailure { status, line }) => answer::error_as(status, line.as_bytes()),
    }
}

/// Executes a request. A change gets one audit record before it starts, and one with its outcome.
async fn execute_audited(request: ManageRequest, event: Event) -> Result<ManageOutput, ManageFailure> {
    let ManageRequest { process, matched: RouteMatch { route, parameters }, body, .. } = &request;
    let is_change = route.access == RouteAccess::Admin;
    let work = Box::pin(async {
        // Reports need no lease, because they must work while the other nodes are down.
        if is_change {
            process.confirm_revocations().await?;
        }
        // The caller decides when its body arrives, so it may have been revoked since it was authenticated.
        operations::execute(&request, process.check_caller()?).await
    });
    if !is_change {
        return work.await;
    }
    let (database, ids) = parameters.split_at(usize::from(route.path.contains("{name}")));
    let database = database
        .first()
        .cloned()
        .or_else(|| if route.path == "/v1/databases" { requested_name(body) } else { None });
    let names = ids.iter().cloned().chain(request.is_dry_run().then(|| "dry run".to_owned())).collect();
    let event = Event {
        command: format!("{} {}", route.method, route.path),
        database: database.unwrap_or_default(),
        names,
        ..event
    };
    let recorded = process.audit().record(vec![event.clone()]).await;
    recorded.map_err(|error| ManageFailure::new(StatusCode::SERVICE_UNAVAILABLE, error))?;
    let result = work.await;
    let new_id = if let Ok(ManageOutput::Json(created)) = &result { created["id"].as_str() } else { None };
    let event = Event { names: new_id.map_or(event.names, |id| vec![id.to_owned()]), ..event };
    let failure = result.as_ref().err();
    let uncertain = failure.is_some_and(|failure| failure.status == StatusCode::GATEWAY_TIMEOUT);
    process.audit().conclude(Event { uncertain, ..event.ended(failure.map(|failure| failure.line.clone())) });
    result
}

/// Reads and decompresses the body of a request. The error is the response to send.
async fn read_body(body: Incoming, headers: &HeaderMap) -> Result<Bytes, Box<Response<Body>>> {
    Err(Box::new(match timeout(STALL_TIMEOUT, Limited::new(body, BODY_MAX).collect()).await {
        Ok(Ok(body)) => return decoded(body.to_bytes(), headers, BODY_MAX as u64, |_| Ok(())),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            answer::error_as(StatusCode::PAYLOAD_TOO_LARGE, b"ERR the body is too large")
        }
        Ok(Err(_)) => answer::error_as(StatusCode::BAD_REQUEST, b"ERR the body is incomplete or malformed"),
        Err(_) => answer::stalled(),
    }))
}
