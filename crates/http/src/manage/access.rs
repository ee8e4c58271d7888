//! Identifies the caller of the management API, and decides which routes it may use.

use std::net::IpAddr;

use http::{HeaderMap, Response, StatusCode, header::AUTHORIZATION};
use meridian_audit::Event;
use meridian_proxy::Rejection;
use meridian_topology::{AdminRole, Author, ClusterMap, DatabaseId};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use super::routes::{ManageOperation, RouteMatch};
use crate::{
    answer::{self, Body},
    peer::HttpConnection,
    service::bearer,
};

/// The callers that a route admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteAccess {
    /// Every valid token.
    Anyone,
    /// Every administrator, and a tenant of the database in the path that may call INFO.
    Tenant,
    /// Every administrator.
    View,
    /// The role `admin`, for a route that changes nothing.
    AdminRead,
    /// The role `admin`.
    Admin,
}

/// The owner of a token, and its rights.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Session")]
pub(super) struct Principal {
    /// The name of the user or administrator.
    name: String,
    /// `view`, `backup` or `admin`; null for a tenant.
    #[serde(serialize_with = "role_name")]
    #[schemars(with = "Option<String>")]
    pub(super) role: Option<AdminRole>,
    /// The database in which the token runs commands; null for the token of an administrator.
    database: Option<String>,
    /// The token may read the settings, activity, findings, usage and backups of its database.
    may_inspect: bool,
    /// The token may write any key.
    may_write: bool,
    /// The token may list keys.
    may_scan: bool,
    /// The name of the cluster; null if it has none.
    cluster_name: Option<String>,
    #[serde(skip)]
    pub(super) database_id: Option<DatabaseId>,
    /// The slow log, hot keys and big keys may name keys.
    #[serde(skip)]
    pub(super) sees_keys: bool,
    #[serde(skip)]
    pub(super) author: Author,
    /// The address of the client, as allow-lists see it.
    #[serde(skip)]
    pub(super) address: IpAddr,
}

/// Whether a tenant needs a route to learn that its daily quota is used up.
fn explains_quota(matched: &RouteMatch) -> bool {
    use ManageOperation as Op;
    matches!(matched.route.operation, Op::Session | Op::DatabaseFindings | Op::DatabaseUsage)
}

fn role_name<S: Serializer>(role: &Option<AdminRole>, serializer: S) -> Result<S::Ok, S::Error> {
    role.map(|role| role.to_string()).serialize(serializer)
}

fn cluster_name(map: &ClusterMap) -> Option<String> {
    Some(map.name.clone()).filter(|name| !name.is_empty())
}

impl Principal {
    /// Authenticates a request, and charges a tenant's to its quotas. Also returns the start of its audit record. The error
    /// is the response to send.
    pub(super) async fn of(
        peer: &HttpConnection,
        headers: &HeaderMap,
        query: &str,
        matched: Option<&RouteMatch>,
    ) -> Result<(Principal, Event), Box<Response<Body>>> {
        let token =
            headers.get(AUTHORIZATION).and_then(|value| str::from_utf8(bearer(value.as_bytes())?).ok());
        if let Some((name, role, author)) = token.and_then(|token| peer.db.process().administrator(token)) {
            return Principal::of_administrator(peer, headers, name, role, author);
        }
        let caller = peer.authenticate(headers, query).await?;
        let event = caller.audit_event();
        let (id, database) = caller.database();
        let role = caller.is_administrator().then_some(AdminRole::Admin);
        let principal = Principal {
            name: event.user.clone(),
            role,
            database: Some(database.to_owned()),
            may_inspect: role.is_some() || caller.may_call(&[b"INFO"]),
            may_write: caller.may_call(&[b"SET", b"key", b"value"]),
            may_scan: caller.may_call(&[b"SCAN", b"0"]),
            cluster_name: cluster_name(&peer.db.process().map()),
            database_id: Some(id),
            sees_keys: role.is_some() || caller.may_call(&[b"SLOWLOG", b"GET"]),
            author: caller.author(),
            address: caller.address().ip(),
        };
        let charged = match role {
            // An administrator must be able to raise an exhausted limit.
            Some(_) => Ok(()),
            None if matched
                .is_some_and(|matched| explains_quota(matched) && principal.may_use(Some(matched))) =>
            {
                caller.charge_rate()
            }
            None => caller.charge(),
        };
        peer.idle.lock().push(caller);
        charged.map_err(|error| Box::new(answer::error(error.line())))?;
        Ok((principal, event))
    }

    fn of_administrator(
        peer: &HttpConnection,
        headers: &HeaderMap,
        name: &str,
        role: AdminRole,
        author: Author,
    ) -> Result<(Principal, Event), Box<Response<Body>>> {
        let address = peer.client_address(headers)?;
        let map = peer.db.process().map();
        // This port may be public, so the allow-list that guards its other administrators applies.
        if map
            .databases
            .get(&DatabaseId::DEFAULT)
            .is_some_and(|first| !first.limits.allowed.allows(address.ip()))
        {
            return Err(Box::new(answer::error_as(
                StatusCode::FORBIDDEN,
                Rejection::Address.prefix().as_bytes(),
            )));
        }
        let principal = Principal {
            name: name.to_owned(),
            role: Some(role),
            database: None,
            may_inspect: true,
            may_write: false,
            may_scan: false,
            cluster_name: cluster_name(&map),
            database_id: None,
            sees_keys: role >= AdminRole::Backup,
            author,
            address: address.ip(),
        };
        let event = Event {
            user: name.to_owned(),
            from: address.to_string(),
            via: "http",
            allowed: true,
            ..Event::default()
        };
        Ok((principal, event))
    }

    /// Whether it may use a route. Only administrators learn that a route does not exist.
    pub(super) fn may_use(&self, matched: Option<&RouteMatch>) -> bool {
        let Some(RouteMatch { route, parameters }) = matched else { return self.role.is_some() };
        match route.access {
            RouteAccess::Anyone => true,
            RouteAccess::Tenant if self.role.is_none() => {
                self.may_inspect && parameters.first() == self.database.as_ref()
            }
            RouteAccess::Tenant | RouteAccess::View => self.role.is_some(),
            RouteAccess::AdminRead | RouteAccess::Admin => self.role == Some(AdminRole::Admin),
        }
    }
}
