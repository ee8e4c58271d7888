//! The routes of the management API. Both request matching and the OpenAPI document use this table.

use http::{Method, StatusCode};
use meridian_admin::{
    credentials::{CreatedToken, NewToken},
    spec::{DatabasePatch, NewDatabase},
};
use schemars::{Schema, SchemaGenerator};

use super::{
    openapi::OpenApiDocument,
    operations::{CreatedDatabase, DatabaseList, ReachableDatabase, RegionList, TokenList},
};

/// The operation of a route. The name of a variant is its `operationId`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ManageOperation {
    List,
    Create,
    Show,
    Alter,
    Drop,
    ListTokens,
    CreateToken,
    RevokeToken,
    ListRegions,
    Document,
}

/// Registers the schema of a type, and returns a reference to it.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// A method and a path of the API.
#[derive(Debug)]
pub(super) struct ManageRoute {
    pub(super) method: Method,
    /// Segments in braces are parameters.
    pub(super) path: &'static str,
    pub(super) operation: ManageOperation,
    pub(super) summary: &'static str,
    /// The status of a successful response.
    pub(super) success: StatusCode,
    /// The schema of the request body, if there is one.
    pub(super) request: Option<SchemaFn>,
    /// The schema of the response body, if there is one.
    pub(super) response: Option<SchemaFn>,
}

pub(super) const ROUTES: &[ManageRoute] = &[
    ManageRoute {
        method: Method::GET,
        path: "/v1/databases",
        operation: ManageOperation::List,
        summary: "List all databases",
        success: StatusCode::OK,
        request: None,
        response: Some(SchemaGenerator::subschema_for::<DatabaseList>),
    },
    ManageRoute {
        method: Method::POST,
        path: "/v1/databases",
        operation: ManageOperation::Create,
        summary: "Create a database and its credentials, which are shown only once",
        success: StatusCode::CREATED,
        request: Some(SchemaGenerator::subschema_for::<NewDatabase>),
        response: Some(SchemaGenerator::subschema_for::<CreatedDatabase>),
    },
    ManageRoute {
        method: Method::GET,
        path: "/v1/databases/{name}",
        operation: ManageOperation::Show,
        summary: "Show a database with its limits and usage",
        success: StatusCode::OK,
        request: None,
        response: Some(SchemaGenerator::subschema_for::<ReachableDatabase>),
    },
    ManageRoute {
        method: Method::PATCH,
        path: "/v1/databases/{name}",
        operation: ManageOperation::Alter,
        summary: "Change a database's limits, placement or read level. Omitted fields keep their values",
        success: StatusCode::OK,
        request: Some(SchemaGenerator::subschema_for::<DatabasePatch>),
        response: Some(SchemaGenerator::subschema_for::<ReachableDatabase>),
    },
    ManageRoute {
        method: Method::DELETE,
        path: "/v1/databases/{name}",
        operation: ManageOperation::Drop,
        summary: "Permanently delete a database and all its data",
        success: StatusCode::NO_CONTENT,
        request: None,
        response: None,
    },
    ManageRoute {
        method: Method::GET,
        path: "/v1/databases/{name}/tokens",
        operation: ManageOperation::ListTokens,
        summary: "List the credentials of a database, without their secrets",
        success: StatusCode::OK,
        request: None,
        response: Some(SchemaGenerator::subschema_for::<TokenList>),
    },
    ManageRoute {
        method: Method::POST,
        path: "/v1/databases/{name}/tokens",
        operation: ManageOperation::CreateToken,
        summary: "Create a credential, which is shown only once",
        success: StatusCode::CREATED,
        request: Some(SchemaGenerator::subschema_for::<NewToken>),
        response: Some(SchemaGenerator::subschema_for::<CreatedToken>),
    },
    ManageRoute {
        method: Method::DELETE,
        path: "/v1/databases/{name}/tokens/{id}",
        operation: ManageOperation::RevokeToken,
        summary: "Revoke a credential. Its connections are closed before the response is sent",
        success: StatusCode::NO_CONTENT,
        request: None,
        response: None,
    },
    ManageRoute {
        method: Method::GET,
        path: "/v1/regions",
        operation: ManageOperation::ListRegions,
        summary: "List the regions with their public endpoints and round-trip times",
        success: StatusCode::OK,
        request: None,
        response: Some(SchemaGenerator::subschema_for::<RegionList>),
    },
    ManageRoute {
        method: Method::GET,
        path: "/v1/openapi.json",
        operation: ManageOperation::Document,
        summary: "This document",
        success: StatusCode::OK,
        request: None,
        response: Some(SchemaGenerator::subschema_for::<OpenApiDocument>),
    },
];

/// A route whose path matches a request.
#[derive(Debug)]
pub(super) struct RouteMatch {
    pub(super) route: &'static ManageRoute,
    /// The decoded path parameters: the name of the database, then the id of the token.
    pub(super) parameters: Vec<String>,
}

/// The routes of all methods for a path.
pub(super) fn matching(path: &str) -> Vec<RouteMatch> {
    let matched =
        |route: &'static ManageRoute| Some(RouteMatch { route, parameters: parameters(route.path, path)? });
    ROUTES.iter().filter_map(matched).collect()
}

/// The parameters of a path; `None` if it does not match the template.
fn parameters(template: &str, path: &str) -> Option<Vec<String>> {
    let (expected, given) = (template.split('/'), path.trim_end_matches('/').split('/'));
    if expected.clone().count() != given.clone().count() {
        return None;
    }
    let mut parameters = Vec::new();
    for (expected, given) in expected.zip(given) {
        if expected.starts_with('{') {
            let decoded = percent_encoding::percent_decode_str(given).decode_utf8().ok()?;
            parameters.push(decoded.into_owned());
        } else if expected != given {
            return None;
        }
    }
    Some(parameters)
}

#[cfg(test)]
mod tests {
    use super::{super::is_for, *};

    #[test]
    fn a_path_has_its_parameters() {
        let path = "/v1/databases/{name}/tokens/{id}";
        assert_eq!(parameters(path, "/v1/databases/a%2Fb/tokens/c/"), Some(vec!["a/b".into(), "c".into()]));
        assert_eq!(parameters(path, "/v1/databases/a/tokens"), None);
        assert_eq!(parameters("/v1/databases", "/v1/databases"), Some(Vec::new()));
        assert!(is_for("/v1/databases") && !is_for("/get/v1"));
    }
}
