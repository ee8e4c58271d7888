//! Generates the OpenAPI document from the table of routes and the types of their bodies.

use schemars::{
    JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings, transform::RecursiveTransform,
};
use serde_json::{Map, Value, json};

use super::routes::{ManageRoute, ROUTES, SchemaFn};

/// An OpenAPI document.
#[derive(JsonSchema)]
#[schemars(rename = "Document")]
pub(super) struct OpenApiDocument {}

/// The response to a failed request.
#[derive(JsonSchema)]
#[schemars(rename = "Error")]
#[expect(dead_code, reason = "only the schema is used: `json::error` writes the body without allocating")]
struct ErrorBody {
    error: String,
}

/// The OpenAPI document.
pub(super) fn document() -> Value {
    let mut generator = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(RecursiveTransform(remove_rust_details))
        .into_generator();
    let mut paths = Map::new();
    for route in ROUTES {
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        methods[route.method.as_str().to_ascii_lowercase()] = operation(route, &mut generator);
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "meridian databases", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": generator.take_definitions(true),
        },
    })
}

fn operation(route: &ManageRoute, generator: &mut SchemaGenerator) -> Value {
    let mut content = |schema: SchemaFn| json!({ "application/json": { "schema": schema(generator) } });
    let mut success = json!({ "description": route.summary });
    if let Some(schema) = route.response {
        success["content"] = content(schema);
    }
    let failure = content(SchemaGenerator::subschema_for::<ErrorBody>);
    let mut operation = json!({
        "operationId": format!("{:?}", route.operation),
        "summary": route.summary,
        "responses": {
            (route.success.as_str()): success,
            "default": { "description": "The request failed", "content": failure },
        },
    });
    let options = route.query.iter().map(|(name, description)| {
        json!({ "name": name, "in": "query", "description": description, "schema": { "type": "string" } })
    });
    let parameters: Vec<Value> = route
        .path
        .split('/')
        .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }))
        .chain(options)
        .collect();
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    if let Some(schema) = route.request {
        operation["requestBody"] = json!({ "content": content(schema) });
    }
    operation
}

/// Removes the integer formats such as `uint64`, which OpenAPI does not define, and the defaults: an omitted field keeps
/// its value, so a generated client must not fill one in.
fn remove_rust_details(schema: &mut Schema) {
    schema.remove("default");
    if schema.get("type").is_some_and(|kind| kind == "integer") {
        schema.remove("format");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_referenced_schema_is_defined() {
        let document = document();
        let text = document.to_string();
        let named = text.split("#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next());
        for name in named {
            assert!(document["components"]["schemas"].get(name).is_some(), "{name}");
        }
        assert_eq!(ROUTES.len(), text.matches("operationId").count());
    }

    #[test]
    fn the_schemas_keep_their_published_names_and_types() {
        let schemas = &document()["components"]["schemas"];
        let published = "Alteration CreatedDatabase CreatedToken Database Databases Document Endpoint Endpoints Error \
                         Limits NewDatabase NewToken Placement Region Regions Token Tokens";
        for name in published.split(' ') {
            // The generator appends a number to the second type of one name.
            assert!(schemas.get(name).is_some() && schemas.get(format!("{name}2")).is_none(), "{name}");
        }
        for (pointer, expected) in [
            ("/Alteration/additionalProperties", Some(json!(false))),
            ("/Alteration/required", None),
            ("/Alteration/properties/burst/type", Some(json!("integer"))),
            ("/Alteration/properties/burst/format", None),
            ("/Alteration/properties/limits/$ref", Some(json!("#/components/schemas/Limits"))),
            ("/Alteration/properties/limits/default", None),
            ("/NewDatabase/required", Some(json!(["name"]))),
            ("/NewToken/required", None),
            ("/Placement/properties/home/type", Some(json!(["string", "null"]))),
            ("/Placement/properties/survive/enum", Some(json!(["zone", "region"]))),
            ("/Token/properties/access/enum", Some(json!(["full", "read-only"]))),
            ("/Token/properties/expires/format", Some(json!("date-time"))),
            ("/CreatedDatabase/properties/usage/properties/today/type", Some(json!(["object", "null"]))),
            ("/Databases/items/$ref", Some(json!("#/components/schemas/Database"))),
        ] {
            assert_eq!(schemas.pointer(pointer), expected.as_ref(), "{pointer}");
        }
    }
}
