//! Logins with a token alone, as programs send them that have no setting for a user name.

use std::fs;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{CallError, Client, Cluster, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db, refused, variable},
};

/// The commands that precede the secret.
const FORMS: [&[&str]; 3] = [&["AUTH"], &["AUTH", "default"], &["HELLO", "3", "AUTH", "default"]];

fn log_in(client: &mut Client, form: &[&str], secret: &str) -> Result<Value, CallError> {
    client.call(&[form, &[secret]].concat())
}

fn is_refused(cluster: &Cluster, secret: &str, code: &str) -> Result<()> {
    FORMS.iter().try_for_each(|form| {
        refused(&log_in(&mut cluster.client(0)?, form, secret), code).with_context(|| format!("{form:?}"))
    })
}

#[test]
fn a_token_alone_opens_its_database_whether_or_not_default_has_a_password() {
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let environment = db(cluster, &["env", "shop"])?;
        let shop = Application::of(&environment)?;
        let token = variable(&environment, "REDIS_PASSWORD")?;
        shop.client(cluster, 0)?.call(&["SET", "whose", "shop"])?;
        let mut admin = cluster.client(0)?;
        admin.call(&["SET", "whose", "default"])?;
        refused(&admin.call(&["AUTH", "anything"]), "ERR AUTH <password> called without")?;
        admin.call(&["AUTH", "default", "anything"])?;
        let whose = |form: &[&str], secret: &str| -> Result<Value> {
            let mut client = cluster.client(0)?;
            log_in(&mut client, form, secret)?;
            Ok(client.call(&["GET", "whose"])?)
        };
        for password in ["", "s3cret"] {
            admin.call(&["CONFIG", "SET", "requirepass", password])?;
            for form in FORMS.into_iter().chain([&["AUTH", shop.name.as_str()][..]]) {
                ensure!(whose(form, token)?.as_str() == Some("shop"), "{form:?}");
            }
        }
        for form in FORMS {
            ensure!(whose(form, "s3cret")?.as_str() == Some("default"), "{form:?}");
        }
        is_refused(cluster, "wrong", "WRONGPASS")
    });
}

/// `default` accepts any password here, so a token that is taken for one would open the wrong database.
#[test]
fn a_token_alone_has_the_limits_of_its_user_and_stays_out_of_logs() {
    Setup::new(1).http().run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let mut admin = cluster.client(0)?;
        admin.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
        let [shop, reader] = Application::pair(cluster, "shop")?;
        let mut client = cluster.client(0)?;
        client.call(&["AUTH", &reader.token])?;
        client.call(&["GET", "key"])?;
        refused(&client.call(&["SET", "key", "1"]), "NOPERM")?;

        db(cluster, &["alter", "shop", "--allow-ip", "192.0.2.0/24"])?;
        until(WITHIN, "the end of the connection", || client.call(&["GET", "key"]).is_err())?;
        is_refused(cluster, &shop.token, "NOPERM")?;
        db(cluster, &["alter", "shop", "--allow-ip", "any"])?;

        let mut client = cluster.client(0)?;
        until(WITHIN, "a login", || client.call(&["AUTH", &shop.token]).is_ok())?;
        db(cluster, &["token", "revoke", "shop", &shop.name])?;
        ensure!(client.call(&["GET", "key"]).is_err(), "a revocation closes the connection");
        is_refused(cluster, &shop.token, "WRONGPASS")?;

        let brief = Application::of(&db(cluster, &["env", "shop", "--expires", "1s"])?)?;
        until(WITHIN, "the expiry", || brief.client(cluster, 0).is_err())?;
        is_refused(cluster, &brief.token, "WRONGPASS")?;

        let node = &cluster.nodes()[0];
        let acl_log = format!("{:?}", admin.call(&["ACL", "LOG", "100"])?);
        let audit_log = fs::read_to_string(node.data().join("audit.log"))?;
        ensure!(acl_log.contains(&shop.name) && acl_log.contains(&brief.name), "{acl_log}");
        let names_user = |line: &&str| line.contains(&shop.name) && line.contains(r#""allowed":false"#);
        ensure!(audit_log.lines().filter(names_user).count() >= FORMS.len(), "{audit_log}");
        let slow_log = format!("{:?}", admin.call(&["SLOWLOG", "GET", "-1"])?);
        for log in [acl_log, audit_log, slow_log, fs::read_to_string(node.log())?] {
            let mut secrets =
                [&shop, &reader, &brief].into_iter().flat_map(|one| [&one.token, &one.password]);
            ensure!(!secrets.any(|secret| log.contains(secret)), "{log}");
        }
        Ok(())
    });
}
