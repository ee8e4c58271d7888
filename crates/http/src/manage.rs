//! Databases and their credentials, for provisioning tools: `/v1/databases…`.
//!
//! The routes stand once, in [`ROUTES`]: requests are matched with them, and the OpenAPI document is made of them.

mod fields;
mod openapi;
mod placement;
mod wanted;

use openapi::document;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use meridian_audit::Event;
use meridian_proxy::{ManageError, Shared};
use meridian_topology::{
    AllowList, ChangeDatabaseError, DatabaseChange, Limits, ListedDatabase, Traffic, UserChange, slot_count,
};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    answer::{self, Body},
    credentials::{Access, Credential},
    described,
    encoding::decoded,
    peer::{Peer, STALLED},
    shown_tokens,
};

use fields::Fields;
use placement::shown_placement;
use wanted::Wanted;

/// What all paths of this API begin with.
const PREFIX: &str = "/v1/";
/// A larger body is none for this API.
const BODY_MAX: usize = 64 << 10;

/// Whether a request is for this API and not a command.
pub(crate) fn is_for(path: &str) -> bool {
    path.starts_with(PREFIX)
}

/// What a route does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    List,
    Create,
    Show,
    Alter,
    Drop,
    ListTokens,
    CreateToken,
    RevokeToken,
    Document,
}

/// One thing that can be asked for.
#[derive(Debug)]
struct Route {
    method: Method,
    /// Segments in braces are parameters.
    path: &'static str,
    action: Action,
    summary: &'static str,
    /// The status of an answer without an error.
    success: StatusCode,
    /// Names of the schemas of body and answer; empty: there is none.
    schemas: [&'static str; 2],
}

const fn route(
    method: Method,
    path: &'static str,
    action: Action,
    summary: &'static str,
    success: StatusCode,
    schemas: [&'static str; 2],
) -> Route {
    Route { method, path, action, summary, success, schemas }
}

const ROUTES: &[Route] = &[
    route(
        Method::GET,
        "/v1/databases",
        Action::List,
        "List all databases",
        StatusCode::OK,
        ["", "Databases"],
    ),
    route(
        Method::POST,
        "/v1/databases",
        Action::Create,
        "Create a database, with credentials that are shown only now",
        StatusCode::CREATED,
        ["NewDatabase", "CreatedDatabase"],
    ),
    route(
        Method::GET,
        "/v1/databases/{name}",
        Action::Show,
        "Show a database: its limits and what it uses",
        StatusCode::OK,
        ["", "Database"],
    ),
    route(
        Method::PATCH,
        "/v1/databases/{name}",
        Action::Alter,
        "Change limits of a database, where it lives, or how it is read. What is not named stays",
        StatusCode::OK,
        ["Alteration", "Database"],
    ),
    route(
        Method::DELETE,
        "/v1/databases/{name}",
        Action::Drop,
        "Drop a database with all of its data, for ever",
        StatusCode::NO_CONTENT,
        ["", ""],
    ),
    route(
        Method::GET,
        "/v1/databases/{name}/tokens",
        Action::ListTokens,
        "List the credentials of a database, without their secrets",
        StatusCode::OK,
        ["", "Tokens"],
    ),
    route(
        Method::POST,
        "/v1/databases/{name}/tokens",
        Action::CreateToken,
        "Create a credential, which is shown only now",
        StatusCode::CREATED,
        ["NewToken", "CreatedToken"],
    ),
    route(
        Method::DELETE,
        "/v1/databases/{name}/tokens/{id}",
        Action::RevokeToken,
        "Revoke a credential. Its connections are closed before this is answered",
        StatusCode::NO_CONTENT,
        ["", ""],
    ),
    route(
        Method::GET,
        "/v1/openapi.json",
        Action::Document,
        "This document",
        StatusCode::OK,
        ["", "Document"],
    ),
];

/// Why a request fails.
#[derive(Debug)]
struct Failed(StatusCode, String);

impl Failed {
    fn bad_request(reason: impl std::fmt::Display) -> Failed {
        Failed(StatusCode::BAD_REQUEST, format!("ERR {reason}"))
    }
}

impl From<ManageError> for Failed {
    fn from(error: ManageError) -> Failed {
        let status = match &error {
            ManageError::Refused(_) => StatusCode::BAD_REQUEST,
            ManageError::Conflict => StatusCode::CONFLICT,
            ManageError::Unreachable(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Failed(status, format!("ERR {error}"))
    }
}

/// The failure of a change of the database `name`. The meta group sends its refusals as text, so the two that are about the
/// resource itself are recognised by their whole text.
fn change_failed(name: &str, error: ManageError) -> Failed {
    let is = |refusal: ChangeDatabaseError| error == ManageError::Refused(refusal.to_string());
    if is(ChangeDatabaseError::Unknown(name.to_owned())) {
        Failed(StatusCode::NOT_FOUND, format!("ERR {error}"))
    } else if is(ChangeDatabaseError::Exists(name.to_owned())) {
        Failed(StatusCode::CONFLICT, format!("ERR {error}"))
    } else {
        error.into()
    }
}

/// An eviction policy by its name in any case; `noeviction` is none.
///
/// # Errors
/// If there is none of that name: says which there are.
pub fn checked_eviction(policy: &str) -> Result<String, String> {
    use meridian_command::settings::eviction::WORDS;
    let policy = policy.trim().to_ascii_lowercase();
    match policy.as_str() {
        "" | "noeviction" => Ok(String::new()),
        _ if WORDS.contains(&policy.as_str()) => Ok(policy),
        _ => Err(format!("\"{policy}\" is no eviction policy, write one of {}", WORDS.join(", "))),
    }
}

#[derive(Debug, Serialize)]
struct ShownTraffic {
    commands: u64,
    input_bytes: u64,
    output_bytes: u64,
}

impl From<Traffic> for ShownTraffic {
    fn from(traffic: Traffic) -> ShownTraffic {
        let Traffic { commands, input_bytes, output_bytes } = traffic;
        ShownTraffic { commands, input_bytes, output_bytes }
    }
}

fn shown_limits(limits: &Limits) -> Value {
    let eviction = if limits.eviction.is_empty() { "noeviction" } else { &limits.eviction };
    let mut shown = json!({
        "memory_bytes": limits.memory_bytes,
        "eviction": eviction,
        "connections": limits.connections,
        "commands_per_second": limits.commands_per_second,
        "burst": limits.burst,
        "request_bytes": limits.request_bytes,
        "commands_per_day": limits.commands_per_day,
    });
    if limits.allowed != AllowList::default() {
        shown["allowed_ips"] = limits.allowed.networks().into();
    }
    shown
}

/// A database with its limits and what it uses, as JSON.
pub fn shown(listed: &ListedDatabase) -> Value {
    json!({
        "name": listed.database.name,
        "limits": shown_limits(&listed.database.limits),
        "reads": listed.database.reads.to_string(),
        "placement": shown_placement(&listed.database),
        "slots": {
            "shards": listed.database.slots.shards().len(),
            "moving": listed.database.moving.as_ref().map_or(0, |in_flight| slot_count(&in_flight.runs)),
        },
        "usage": {
            "memory_bytes": listed.memory_bytes,
            "storage_bytes": listed.storage_bytes,
            "keys": listed.keys,
            "connections": listed.connections,
            "commands_per_second": listed.rate,
            "today": ShownTraffic::from(listed.today),
            "total": ShownTraffic::from(listed.total),
        },
    })
}

/// The change that makes a database of this name with the limits, placement and reads of one that [`shown`] has shown.
///
/// # Errors
/// If it is none, or has something that this version does not know.
pub fn made_like(name: &str, shown: &Value) -> Result<DatabaseChange, String> {
    let said = |Failed(_, line): Failed| line.trim_start_matches("ERR ").to_owned();
    let settings = ["limits", "placement", "reads"].map(|field| (field.to_owned(), shown[field].clone()));
    if !shown.is_object() {
        return Err("the description of the database is no JSON object".to_owned());
    }
    let wanted = Wanted::parse(Value::from_iter(settings).to_string().as_bytes());
    wanted.and_then(|wanted| wanted.creation(name, Vec::new())).map_err(said)
}

fn shown_credential(credential: &Credential, access: Access) -> Value {
    json!({ "id": credential.name, "access": access, "token": credential.token() })
}

/// Answers a request for this API.
pub(crate) async fn answer(peer: &Arc<Peer>, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let query = head.uri.query().unwrap_or_default();
    let caller = match peer.let_in(&head.headers, query).await {
        Ok(caller) => caller,
        Err(refused) => return *refused,
    };
    let (may, event) = (caller.is_administrator(), caller.audit_event());
    peer.idle.lock().push(caller);
    let path = head.uri.path();
    let found: Vec<(&Route, Vec<String>)> =
        ROUTES.iter().filter_map(|route| Some((route, matched(route.path, path)?))).collect();
    if !may {
        let route = found.iter().find(|(route, _)| route.method == head.method);
        let command = format!("{} {}", head.method, route.map_or(PREFIX, |(route, _)| route.path));
        let names = route.map(|(_, parameters)| parameters.iter().map(|name| shortened(name)).collect());
        let denied = Event { command: shortened(&command), names: names.unwrap_or_default(), ..event };
        peer.shared.audit().conclude(denied.denied());
        let line = b"NOPERM databases are managed by users of the database default that may change users";
        return answer::error_as(StatusCode::FORBIDDEN, line);
    }
    let Some((route, parameters)) = found.iter().find(|(route, _)| route.method == head.method) else {
        let (status, line) = match found.is_empty() {
            true => (StatusCode::NOT_FOUND, "ERR there is no such path, /v1/openapi.json lists all"),
            false => {
                (StatusCode::METHOD_NOT_ALLOWED, "ERR the path has no such method, see /v1/openapi.json")
            }
        };
        return answer::error_as(status, line.as_bytes());
    };
    let body = match timeout(STALLED, Limited::new(body, BODY_MAX).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(_)) => return answer::error_as(StatusCode::PAYLOAD_TOO_LARGE, b"ERR the body is too large"),
        Err(_) => return answer::stalled(),
    };
    let body = match decoded(body, &head.headers, BODY_MAX as u64, |_| Ok(())) {
        Ok(body) => body,
        Err(refused) => return *refused,
    };
    // A task of its own: the change and its record go on if the client goes away.
    let acted = tokio::spawn(act_audited(Arc::clone(&peer.shared), event, (route, parameters.clone()), body));
    match acted
        .await
        .unwrap_or_else(|error| Err(Failed(StatusCode::INTERNAL_SERVER_ERROR, format!("ERR {error}"))))
    {
        Ok(Value::Null) => answer::json(route.success, Vec::new()),
        Ok(value) => answer::json(route.success, value.to_string().into_bytes()),
        Err(Failed(status, line)) => answer::error_as(status, line.as_bytes()),
    }
}

/// Does what a route says. A change has its records in the audit log.
async fn act_audited(
    shared: Arc<Shared>,
    event: Event,
    (route, parameters): (&Route, Vec<String>),
    body: Bytes,
) -> Result<Value, Failed> {
    let parameter = |at: usize| parameters.get(at).map_or("", String::as_str);
    let work = act(&shared, route.action, [parameter(0), parameter(1)], &body);
    if route.method == Method::GET {
        return work.await;
    }
    let created =
        || Fields::parse(&body).and_then(|mut new| new.take("name")).ok().flatten().unwrap_or_default();
    let event = Event {
        command: format!("{} {}", route.method, route.path),
        database: shortened(&parameters.first().cloned().unwrap_or_else(created)),
        names: parameters.iter().skip(1).map(|name| shortened(name)).collect(),
        ..event
    };
    let recorded = shared.audit().record(vec![event.clone()]).await;
    recorded.map_err(|error| Failed(StatusCode::SERVICE_UNAVAILABLE, format!("ERR {error}")))?;
    let result = work.await;
    let made = result.as_ref().ok().and_then(|made| made["id"].as_str());
    let event = Event { names: made.map_or(event.names, |id| vec![id.to_owned()]), ..event };
    shared.audit().conclude(event.ended(result.as_ref().err().map(|Failed(_, line)| shortened(line))));
    result
}

/// A client's text for the audit log.
fn shortened(text: &str) -> String {
    text.chars().take(200).collect()
}

/// The parameters of a path; `None` if it is another.
fn matched(template: &str, path: &str) -> Option<Vec<String>> {
    let (wanted, given) = (template.split('/'), path.trim_end_matches('/').split('/'));
    if wanted.clone().count() != given.clone().count() {
        return None;
    }
    let mut parameters = Vec::new();
    for (wanted, given) in wanted.zip(given) {
        if wanted.starts_with('{') {
            let decoded = percent_encoding::percent_decode_str(given).decode_utf8().ok()?;
            parameters.push(decoded.into_owned());
        } else if wanted != given {
            return None;
        }
    }
    Some(parameters)
}

fn made(credential: &Credential) -> Result<UserChange, Failed> {
    let bug = |error: meridian_command::acl::RuleError| {
        Failed(StatusCode::INTERNAL_SERVER_ERROR, format!("ERR {}", error.text()))
    };
    credential.change().map_err(bug)
}

/// Changes what is named of a database, on top of concurrent changes.
async fn alter(shared: &Shared, name: &str, body: &[u8]) -> Result<(), Failed> {
    let wanted = Wanted::parse(body)?;
    for _ in 0..DatabaseChange::ATTEMPTS {
        let ListedDatabase { id, database, .. } = found(shared, name).await?;
        let Some(change) = wanted.clone().alteration(id, &database)? else { return Ok(()) };
        match shared.change_database(change).await {
            Err(ManageError::Conflict) => {}
            changed => return changed.map_err(|error| change_failed(name, error)),
        }
    }
    Err(ManageError::Conflict.into())
}

async fn act(shared: &Shared, action: Action, [name, id]: [&str; 2], body: &[u8]) -> Result<Value, Failed> {
    match action {
        Action::List => {
            let listed = shared.list_databases(None).await?;
            Ok(listed.iter().map(shown).collect())
        }
        Action::Create => {
            let wanted = Wanted::parse(body)?;
            let name = wanted
                .name
                .clone()
                .ok_or_else(|| Failed::bad_request("invalid request: missing field `name`"))?;
            let credentials = [Access::Full, Access::ReadOnly].map(|access| Credential::draw(&name, access));
            let users = credentials.iter().map(made).collect::<Result<_, _>>()?;
            let create = wanted.creation(&name, users)?;
            shared.change_database(create).await.map_err(|error| change_failed(&name, error))?;
            let [full, read_only] = &credentials;
            let mut value = shown(&found(shared, &name).await?);
            value["tokens"] =
                json!([shown_credential(full, Access::Full), shown_credential(read_only, Access::ReadOnly)]);
            Ok(value)
        }
        Action::Show => Ok(shown(&found(shared, name).await?)),
        Action::Alter => {
            alter(shared, name, body).await?;
            Ok(shown(&found(shared, name).await?))
        }
        Action::Drop => {
            let dropped = shared.change_database(DatabaseChange::Drop { name: name.to_owned() }).await;
            dropped.map_err(|error| change_failed(name, error))?;
            Ok(Value::Null)
        }
        Action::ListTokens => Ok(shown_tokens(&found(shared, name).await?).into()),
        Action::CreateToken => {
            let mut fields = Fields::parse(body)?;
            let (read_only, no_admin) = (fields.take("read_only")?, fields.take("no_admin")?);
            let label: String = fields.take("label")?.unwrap_or_default();
            let expires_in_seconds = fields.count("expires_in_seconds")?;
            fields.finish()?;
            let access = Access::asked(read_only.unwrap_or(false), no_admin.unwrap_or(false));
            let database = found(shared, name).await?.id;
            let mut credential = Credential::draw(name, access);
            credential.details = described(&label, expires_in_seconds.map(Duration::from_secs))
                .map_err(Failed::bad_request)?;
            let changes = vec![made(&credential)?];
            shared.change_database(DatabaseChange::Users { database, changes }).await?;
            Ok(shown_credential(&credential, access))
        }
        Action::RevokeToken => {
            let listed = found(shared, name).await?;
            let unknown = || Failed(StatusCode::NOT_FOUND, format!("ERR there is no token \"{id}\""));
            let user = listed.database.users.get(id.as_bytes()).ok_or_else(unknown)?;
            let change = UserChange::removal(id.as_bytes(), user);
            let (database, changes) = (listed.id, vec![change]);
            shared.change_database(DatabaseChange::Users { database, changes }).await?;
            Ok(Value::Null)
        }
        Action::Document => Ok(document()),
    }
}

async fn found(shared: &Shared, name: &str) -> Result<ListedDatabase, Failed> {
    let listed = shared.list_databases(Some(name)).await?;
    let found = listed.into_iter().find(|listed| listed.database.name == name);
    found.ok_or_else(|| Failed(StatusCode::NOT_FOUND, format!("ERR there is no database \"{name}\"")))
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Database, ReadLevel};

    use super::*;

    #[test]
    fn every_schema_that_is_named_is_there() {
        let document = document();
        let text = document.to_string();
        let named = text.split("#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next());
        for name in named {
            assert!(document["components"]["schemas"].get(name).is_some(), "{name}");
        }
        assert_eq!(ROUTES.len(), text.matches("operationId").count());
    }

    #[test]
    fn a_path_has_its_parameters() {
        let path = "/v1/databases/{name}/tokens/{id}";
        assert_eq!(matched(path, "/v1/databases/a%2Fb/tokens/c/"), Some(vec!["a/b".into(), "c".into()]));
        assert_eq!(matched(path, "/v1/databases/a/tokens"), None);
        assert_eq!(matched("/v1/databases", "/v1/databases"), Some(Vec::new()));
        assert!(is_for("/v1/databases") && !is_for("/get/v1"));
    }

    #[test]
    fn a_database_is_made_like_one_that_was_shown() {
        let slots = meridian_topology::SlotMap::spread(&[meridian_topology::ShardId(1)]);
        let mut database = Database::new("shop", slots);
        database.limits = Limits { memory_bytes: 5, eviction: "allkeys-lru".to_owned(), ..Limits::default() };
        database.reads = ReadLevel::Session;
        database.placement.home = Some(meridian_topology::Region("iad".into()));
        let listed = ListedDatabase {
            last_used_ms: [].into(),
            id: meridian_topology::DatabaseId(3),
            database: database.clone(),
            connections: 1,
            rate: 2,
            memory_bytes: 3,
            storage_bytes: 4,
            keys: 5,
            total: Traffic::default(),
            today: Traffic::default(),
        };
        let Database { limits, placement, spread, reads, .. } = database;
        let create = DatabaseChange::Create {
            name: "copy".to_owned(),
            limits,
            users: Vec::new(),
            placement,
            spread,
            reads,
        };
        assert_eq!(made_like("copy", &shown(&listed)), Ok(create));
        assert!(made_like("copy", &json!({ "name": "shop", "limits": { "wishes": 3 } })).is_err());
    }

    #[test]
    fn only_a_missing_database_is_not_found() {
        let status = |text: &str| change_failed("a", ManageError::Refused(text.to_owned())).0.as_u16();
        assert_eq!(status("there is no database \"a\""), 404);
        assert_eq!(status("there is a database \"a\" already"), 409);
        assert_eq!(status("there is no node in the region \"sin\", only in fra"), 400);
    }
}
