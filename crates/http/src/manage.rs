//! The management API for provisioning tools and the console, `/v1/…`: authorizes a request, and records it in the audit log.

mod access;
mod jobs;
mod openapi;
mod operations;
mod reports;
mod routes;

use std::sync::Arc;

use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use meridian_admin::spec::requested_name;
use meridian_audit::Event;
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    answer::{self, Body},
    encoding::decoded,
    peer::{HttpConnection, STALL_TIMEOUT},
};
use access::{Principal, RouteAccess};
use operations::{ManageFailure, ManageOutput, ManageRequest};
use routes::RouteMatch;

/// The prefix of all paths of this API.
const PREFIX: &str = "/v1/";
/// The maximum size of a request body, in bytes.
const BODY_MAX: usize = 64 << 10;

/// Whether a request is for this API and not a command.
pub(crate) fn is_for(path: &str) -> bool {
    path.starts_with(PREFIX)
}

/// Answers a request for this API.
pub(crate) async fn answer(peer: &Arc<HttpConnection>, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let query = head.uri.query().unwrap_or_default();
    let (principal, event) = match Principal::of(peer, &head.headers, query).await {
        Ok(authenticated) => authenticated,
        Err(refused) => return *refused,
    };
    let process = peer.db.process();
    let routes = routes::matching(head.uri.path());
    let is_known_path = !routes.is_empty();
    let matched = routes.into_iter().find(|matched| matched.route.method == head.method);
    if !principal.may_use(matched.as_ref()) {
        let command =
            format!("{} {}", head.method, matched.as_ref().map_or(PREFIX, |matched| matched.route.path));
        let names =
            matched.iter().flat_map(|matched| &matched.parameters).map(|name| shortened(name)).collect();
        process.audit().conclude(Event { command: shortened(&command), names, ..event }.denied());
        let line = match principal.role {
            Some(_) => "NOPERM this needs the role admin",
            None => {
                "NOPERM managing databases requires a user of the default database who may run ACL SETUSER"
            }
        };
        return answer::error_as(StatusCode::FORBIDDEN, line.as_bytes());
    }
    let Some(matched) = matched else {
        let (status, line) = match is_known_path {
            false => (StatusCode::NOT_FOUND, "ERR there is no such path, see /v1/openapi.json"),
            true => {
                (StatusCode::METHOD_NOT_ALLOWED, "ERR method not allowed for this path, see /v1/openapi.json")
            }
        };
        return answer::error_as(status, line.as_bytes());
    };
    let body = match timeout(STALL_TIMEOUT, Limited::new(body, BODY_MAX).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            return answer::error_as(StatusCode::PAYLOAD_TOO_LARGE, b"ERR the body is too large");
        }
        Ok(Err(_)) => {
            return answer::error_as(StatusCode::BAD_REQUEST, b"ERR the body is incomplete or malformed");
        }
        Err(_) => return answer::stalled(),
    };
    let body = match decoded(body, &head.headers, BODY_MAX as u64, |_| Ok(())) {
        Ok(body) => body,
        Err(refused) => return *refused,
    };
    let success = matched.route.success;
    // A separate task completes the change and its audit record even if the client disconnects.
    let request =
        ManageRequest { process: Arc::clone(process), principal, matched, query: query.to_owned(), body };
    let outcome = tokio::spawn(execute_audited(request, event)).await;
    match outcome.unwrap_or_else(|error| Err(ManageFailure::new(StatusCode::INTERNAL_SERVER_ERROR, error))) {
        Ok(ManageOutput::Json(Value::Null)) => answer::json(success, Vec::new()),
        Ok(ManageOutput::Json(value)) => answer::json(success, value.to_string().into_bytes()),
        Ok(ManageOutput::Csv(text)) => answer::csv(text),
        Err(ManageFailure { status, line }) => answer::error_as(status, line.as_bytes()),
    }
}

/// Executes a request. A change gets one audit record before it starts, and one with its outcome.
async fn execute_audited(request: ManageRequest, event: Event) -> Result<ManageOutput, ManageFailure> {
    let ManageRequest { process, matched: RouteMatch { route, parameters }, body, .. } = &request;
    let work = Box::pin(operations::execute(&request));
    if route.access != RouteAccess::Admin {
        return work.await;
    }
    let (database, ids) = parameters.split_at(usize::from(route.path.contains("{name}")));
    let database = database.first().cloned().or_else(|| requested_name(body));
    let event = Event {
        command: format!("{} {}", route.method, route.path),
        database: shortened(&database.unwrap_or_default()),
        names: ids.iter().map(|id| shortened(id)).collect(),
        ..event
    };
    let recorded = process.audit().record(vec![event.clone()]).await;
    recorded.map_err(|error| ManageFailure::new(StatusCode::SERVICE_UNAVAILABLE, error))?;
    let result = work.await;
    let new_id = if let Ok(ManageOutput::Json(created)) = &result { created["id"].as_str() } else { None };
    let event = Event { names: new_id.map_or(event.names, |id| vec![id.to_owned()]), ..event };
    process.audit().conclude(event.ended(result.as_ref().err().map(|failure| shortened(&failure.line))));
    result
}

/// Truncates a client's text for the audit log.
fn shortened(text: &str) -> String {
    text.chars().take(200).collect()
}
