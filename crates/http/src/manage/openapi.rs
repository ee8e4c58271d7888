//! The OpenAPI document of the routes.

use serde_json::{Value, json};

use super::{ROUTES, placement};

/// The OpenAPI document.
pub(super) fn document() -> Value {
    let mut paths = serde_json::Map::new();
    for route in ROUTES {
        let content = |schema: &str| {
            let reference = format!("#/components/schemas/{schema}");
            json!({ "application/json": { "schema": { "$ref": reference } } })
        };
        let [body, reply] = route.schemas;
        let mut success = json!({ "description": route.summary });
        if !reply.is_empty() {
            success["content"] = content(reply);
        }
        let mut operation = json!({
            "operationId": format!("{:?}", route.action),
            "summary": route.summary,
            "responses": {
                (route.success.as_str()): success,
                "default": { "description": "It failed", "content": content("Error") },
            },
        });
        let parameters: Vec<Value> = route
            .path
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
            .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }))
            .collect();
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        if !body.is_empty() {
            operation["requestBody"] = json!({ "content": content(body) });
        }
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        methods[route.method.as_str().to_ascii_lowercase()] = operation;
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "meridian databases", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": schemas(),
        },
    })
}

fn schemas() -> Value {
    let object = |properties: Value| json!({ "type": "object", "properties": properties });
    let closed = |properties: Value| json!({ "type": "object", "properties": properties, "additionalProperties": false });
    let reference = |name: &str| json!({ "$ref": format!("#/components/schemas/{name}") });
    let (count, text) = (|| json!({ "type": "integer", "minimum": 0 }), || json!({ "type": "string" }));
    let (flag, time) =
        (|| json!({ "type": "boolean" }), || json!({ "type": ["string", "null"], "format": "date-time" }));
    let list = |name: &str| json!({ "type": "array", "items": reference(name) });
    let traffic = || object(json!({ "commands": count(), "input_bytes": count(), "output_bytes": count() }));
    let access = json!({ "type": "string", "enum": ["full", "read-only"] });
    let mut storage = count();
    storage["description"] = json!(
        "What one copy takes on disk: the keys in the last snapshot, and the commands in the log since then"
    );
    let database = json!({
        "name": text(),
        "limits": reference("Limits"),
        "reads": text(),
        "placement": reference("Placement"),
        "slots": object(json!({ "shards": count(), "moving": count() })),
        "usage": object(json!({
            "memory_bytes": count(), "storage_bytes": storage, "keys": count(), "connections": count(),
            "commands_per_second": count(), "today": traffic(), "total": traffic(),
        })),
    });
    let mut created = database.clone();
    created["tokens"] = list("CreatedToken");
    let mut limits = closed(json!({
        "memory_bytes": count(), "eviction": text(), "connections": count(), "commands_per_second": count(),
        "burst": count(), "request_bytes": count(), "commands_per_day": count(),
        "allowed_ips": { "type": "array", "items": text(), "description": "Networks in CIDR notation; none: all" },
    }));
    limits["description"] = json!("0 is no limit");
    let mut alteration = limits.clone();
    alteration["properties"]["placement"] = reference("Placement");
    alteration["properties"]["reads"] = text();
    alteration["properties"]["limits"] = reference("Limits");
    alteration["properties"]["name"] = text();
    alteration["description"] =
        json!("Limits stand in `limits` or at the top level; 0 is no limit. The name cannot change");
    let mut new = alteration.clone();
    new["required"] = json!(["name"]);
    json!({
        "Databases": list("Database"),
        "Database": object(database),
        "NewDatabase": new,
        "CreatedDatabase": object(created),
        "Limits": limits,
        "Alteration": alteration,
        "Placement": placement::schema(),
        "Tokens": list("Token"),
        "Token": object(json!({
            "id": text(), "access": access, "admin": flag(), "label": text(),
            "created": time(), "last_used": time(), "expires": time(),
        })),
        "NewToken": closed(json!({
            "read_only": flag(), "no_admin": flag(), "label": text(), "expires_in_seconds": count(),
        })),
        "CreatedToken": object(json!({ "id": text(), "access": access, "token": text() })),
        "Document": { "type": "object" },
        "Error": object(json!({ "error": text() })),
    })
}
