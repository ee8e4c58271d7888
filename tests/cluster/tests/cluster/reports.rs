//! The reports of the management API: each token sees and does what its role allows, and no more.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Setup, within};
use serde_json::Value as Json;

use crate::{
    WITHIN,
    databases::{Application, db, http, meridian},
};

const OF_TENANTS: [&str; 5] = ["", "/findings", "/activity", "/backups", "/usage"];

fn administrator(cluster: &Cluster, role: &str) -> Result<String> {
    Ok(meridian(cluster, 0, &["admin", "token", "create", role, "--role", role])?.trim().to_owned())
}

/// Calls every route of the OpenAPI document, with a body that changes nothing.
fn every_route_admits_its_roles(url: &str, [admin, view, tenant, reader]: [&str; 4]) -> Result<()> {
    let (_, document) = http(url, view, "GET", "/v1/openapi.json", "")?;
    for (template, methods) in document["paths"].as_object().context("paths")? {
        for method in methods.as_object().context("methods")?.keys().map(|method| method.to_uppercase()) {
            let is_read = method == "GET" || template == "/v1/explain";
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
