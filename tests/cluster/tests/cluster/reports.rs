//! The reports of the management API: each token sees and does what its role allows, and no more.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Setup, within};
use serde_json::Value as Json;

use crate::{
    WITHIN,
    databases::{Application, db, http, meridian},
};

const OF_TENANTS: [&str; 6] = ["", "/endpoints", "/findings", "/activity", "/backups", "/usage"];

fn administrator(cluster: &Cluster, role: &str) -> Result<String> {
    Ok(meridian(cluster, 0, &["admin", "token", "create", role, "--role", role])?.trim().to_owned())
}

/// Calls every route of the OpenAPI document, with a body that changes nothing.
fn every_route_admits_its_roles(url: &str, [admin, view, tenant, reader]: [&str; 4]) -> Result<()> {
    let (_, document) = http(url, view, "GET", "/v1/openapi.json", "")?;
    for (template, methods) in document["paths"].as_object().context("paths")? {
        for method in methods.as_object().context("methods")?.keys().map(|method| method.to_uppercase()) {
            let is_read = method == "GET" && template != "/v1/audit" || template == "/v1/explain";
            let is_own = method == "GET"
                && OF_TENANTS.iter().any(|end| *template == format!("/v1/databases/{{name}}{end}"));
            let is_session = template == "/v1/session";
            for (token, name, is_allowed) in [
                (admin, "missing", true),
                (view, "shop", is_read),
                (tenant, "shop", is_own || is_session),
                (tenant, "other", is_session),
                (reader, "shop", is_session),
            ] {
                let path = template.replace("{name}", name).replace("{id}", "none");
                let (status, body) = http(url, token, &method, &path, r#"{"unknown":1}"#)?;
                ensure!(
                    (status != 403) == is_allowed && status != 401 && status < 500,
                    "{method} {path}: {status} {body}"
                );
            }
        }
    }
    ensure!(http(url, "view.wrong", "GET", "/v1/session", "")?.0 == 401);
    Ok(())
}

#[test]
fn roles_and_tenants_see_only_what_they_may() {
    Setup::new(1).http().run(|cluster| {
        let url = format!("http://{}", cluster.nodes()[0].http_listen());
        for name in ["shop", "other"] {
            db(cluster, &["create", name])?;
        }
        let [tenant, reader] = Application::pair(cluster, "shop")?;
        let admin = administrator(cluster, "admin")?;
        let view = administrator(cluster, "view")?;
        every_route_admits_its_roles(&url, [&admin, &view, &tenant.token, &reader.token])?;
        ensure!(
            http(&url, &admin, "POST", "/", r#"["GET","key"]"#)?.0 == 401,
            "an administrator runs no commands"
        );

        cluster.client(0)?.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
        Application::new(cluster, "other")?
            .client(cluster, 0)?
            .call(&["SETRANGE", "theirs", "100000", "x"])?;
        let set = http(&url, &tenant.token, "POST", "/", r#"["SETRANGE",{"base64":"b3du/w=="},100000,"x"]"#)?;
        ensure!(set.0 == 200, "{set:?}");
        let activity =
            |token: &str, path: &str| Ok::<_, anyhow::Error>(http(&url, token, "GET", path, "")?.1);
        let is_complete = |all: &Json| {
            all["big_keys"][1].is_object()
                && all["points"][0].is_object()
                && all["slow_log"].to_string().contains(r"own\\xff")
        };
        within(WITHIN, "both keys", || activity(&admin, "/v1/activity").ok().filter(is_complete))?;
        let own = activity(&tenant.token, "/v1/databases/shop/activity?range=5m")?;
        ensure!(
            own["big_keys"][0]["key_base64"] == "b3du/w==" && !own.to_string().contains("theirs"),
            "{own}"
        );
        let viewed = activity(&view, "/v1/activity")?.to_string();
        let listed = meridian(cluster, 0, &["slowlog", "--json", "--admin-token", &view])?;
        for shown in [viewed, listed] {
            ensure!(
                shown.contains("SETRANGE") && !shown.contains("theirs") && !shown.contains("b3du"),
                "{shown}"
            );
        }

        db(cluster, &["drop", "shop", "--yes"])?;
        db(cluster, &["create", "shop"])?;
        let used = activity(&Application::new(cluster, "shop")?.token, "/v1/databases/shop/usage")?;
        ensure!(
            used["databases"].as_array().map(Vec::len) == Some(1),
            "the former owner of the name: {used}"
        );

        let page = HttpClient::connect(cluster.nodes()[0].http_listen(), "", WITHIN)?.get("/console/")?;
        let policy = page.header("content-security-policy").unwrap_or_default();
        ensure!(
            page.status == 200
                && policy.starts_with("default-src 'none'")
                && page.header("set-cookie").is_none()
        );
        db(cluster, &["alter", "default", "--allow-ip", "192.0.2.1"])?;
        ensure!(
            http(&url, &admin, "GET", "/v1/cluster", "")?.0 == 403,
            "the allow-list applies to administrators"
        );
        Ok(())
    });
}

/// Calls the management API, and checks the status.
fn caller(cluster: &Cluster) -> Result<impl Fn(&str, &str, u16) -> Result<Json> + use<>> {
    let url = format!("http://{}", cluster.nodes()[0].http_listen());
    let token = administrator(cluster, "admin")?;
    Ok(move |request: &str, body: &str, expected: u16| {
        let (method, path) = request.split_once(' ').context("a method")?;
        let (status, answer) = http(&url, &token, method, path, body)?;
        ensure!(status == expected, "{request}: {status} {answer}");
        Ok(answer)
    })
}

#[test]
fn an_operator_runs_the_cluster_through_the_api() {
    Setup::new(4).http().run(|cluster| {
        let call = caller(cluster)?;
        call("PATCH /v1/cluster", r#"{"name":"staging"}"#, 204)?;
        ensure!(
            call("GET /v1/session", "", 200)?["cluster_name"] == "staging"
                && meridian(cluster, 1, &["name"])? == "staging\n"
        );

        let region = call("GET /v1/regions", "", 200)?[0]["name"].as_str().context("a region")?.to_owned();
        call(&format!("PUT /v1/regions/{region}/endpoints"), r#"{"redis":"https://kv.example"}"#, 400)?;
        call(&format!("PUT /v1/regions/{region}/endpoints"), r#"{"http":"https://kv.example"}"#, 204)?;
        let shop = call("POST /v1/databases", r#"{"name":"shop","total_memory_bytes":1048576}"#, 201)?;
        ensure!(
            shop["memory_limit_bytes"] == 1 << 20
                && shop["dotenv"].as_str().is_some_and(|text| text.contains("https://kv.example")),
            "{shop}"
        );

        let token = call("POST /v1/administrators", r#"{"name":"ann","role":"view"}"#, 201)?["token"].clone();
        let url = format!("http://{}", cluster.nodes()[1].http_listen());
        let status =
            || http(&url, token.as_str().unwrap_or_default(), "GET", "/v1/mutes", "").map(|answer| answer.0);
        ensure!(status()? == 200 && call("GET /v1/administrators", "", 200)?[1]["name"] == "ann");
        call("DELETE /v1/administrators/ann", "", 204)?;
        ensure!(status()? == 401);

        call("POST /v1/mutes", r#"{"check":"big_key","database":"shop","for_seconds":60}"#, 204)?;
        ensure!(call("GET /v1/mutes", "", 200)?[0]["database"] == "shop");
        call("DELETE /v1/mutes/big_key", "", 404)?;
        call("DELETE /v1/mutes/big_key?database=shop", "", 204)?;

        let nodes = || Ok::<_, anyhow::Error>(call("GET /v1/cluster", "", 200)?["nodes"].clone());
        call("POST /v1/nodes/4/drain", "", 200)?;
        for mistaken in ["dry_run", "dry_run=", "dryrun=true"] {
            call(&format!("POST /v1/nodes/3/drain?{mistaken}"), "", 400)?;
        }
        call("DELETE /v1/databases/shop?dry_run=true", "", 400)?;
        call("GET /v1/audit?before=yesterday", "", 400)?;
        call("GET /v1/audit?node=99", "", 404)?;
        let predicted = call("POST /v1/nodes/3/drain?dry_run=true", "", 200)?;
        ensure!(predicted["warnings"][0].is_string() && nodes()?[2]["drained"] == false, "{predicted}");
        call("DELETE /v1/nodes/4/drain", "", 204)?;
        call("DELETE /v1/nodes/4", "", 200)?;
        within(WITHIN, "three nodes", || nodes().ok().filter(|nodes| nodes[3].is_null()))?;

        ensure!(call("GET /v1/events?node=4&limit=1", "", 200)?[0]["kind"] == "node_removed");
        let audit = call("GET /v1/audit?user=admin&limit=1", "", 200)?;
        ensure!(
            audit["records"][0]["command"] == "DELETE /v1/nodes/{id}" && audit["records"][1].is_null(),
            "{audit}"
        );
        Ok(())
    });
}

#[test]
fn backups_are_scheduled_and_browsed_through_the_api() {
    Setup::new(1).http().run(|cluster| {
        let folder = tempfile::tempdir()?;
        let call = caller(cluster)?;
        call("GET /v1/backups/list", "", 404)?;
        let mut client = cluster.client(0)?;
        client.call(&["SET", "key", "value"])?;
        call(
            "PATCH /v1/backups/schedule",
            &serde_json::json!({ "destination": folder.path() }).to_string(),
            200,
        )?;
        let first = |request: &str| Some(call(request, "", 200).ok()?[0].clone());
        let backup = within(WITHIN, "a backup", || {
            first("GET /v1/backups/list?database=default").filter(|one| one["state"] == "complete")
        })?;
        ensure!(backup["databases"][0]["keys"] == 1, "{backup}");
        client.call(&["FLUSHALL"])?;
        let flush = within(WITHIN, "the flush", || first("GET /v1/backups/flushes").filter(Json::is_object))?;
        ensure!(flush["kind"] == "flushall" && flush["keys"] == 1, "{flush}");

        call("PATCH /v1/backups/schedule", r#"{"archive_seconds":0}"#, 409)?;
        let planned = call("PATCH /v1/backups/schedule", r#"{"archive_seconds":0,"dry_run":true}"#, 200)?;
        ensure!(planned["losses"][0].is_string() && planned["applied"] == false, "{planned}");
        call("DELETE /v1/backups/schedule", "", 204).map(drop)
    });
}
