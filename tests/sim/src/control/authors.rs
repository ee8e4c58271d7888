//! An administrator token is revoked while faults strike. Once that is acknowledged, no change by the token may succeed, and
//! the user that depends on it must be gone, with the one that this has created. The comparison of the meta group's replicas covers the rest.

use std::sync::Arc;

use meridian_router::Router;
use meridian_topology::{
    AdminRole, Administrator, AdministratorChange, Author, DatabaseChange, DatabaseId, Feature, Token,
    UserChange,
};

use super::world::World;
use crate::invariants::Violation;

pub(super) async fn come_and_go(world: Arc<World>, router: Arc<Router>, number: usize) {
    if !router.map().format.has(Feature::Authors) {
        return;
    }
    let name = format!("leaver{number}");
    let hash = number.to_string();
    let token = Administrator { role: AdminRole::Admin, hash: hash.clone(), token: Token::default() };
    let operator = router.admin();
    let leaver = router.admin().for_author(Author::Administrator { name: name.clone(), hash });
    let user = |name: String| DatabaseChange::DependentUsers {
        database: DatabaseId::DEFAULT,
        changes: vec![UserChange {
            name: name.into(),
            revision: 0,
            rules: Some(Vec::new()),
            token: Token::default(),
        }],
    };
    let create = DatabaseChange::Administrators(AdministratorChange::Create(name.clone(), token));
    let created = operator.change_database(create).await.is_ok();
    let browses = leaver.change_database(user(name.clone())).await.is_ok();
    if let Some(user) = router.map().databases[&DatabaseId::DEFAULT].users.get(name.as_bytes()) {
        let changes = vec![UserChange::expiry(name.as_bytes(), user, u64::MAX - number as u64)];
        let outcome =
            operator.change_database(DatabaseChange::Users { database: DatabaseId::DEFAULT, changes }).await;
        world.note(format!("the user {name} is to expire: {outcome:?}"));
    }
    let child = UserChange {
        name: format!("child{number}").into(),
        revision: 0,
        rules: Some(Vec::new()),
        token: Token::default(),
    };
    let mut has_child = false;
    if let Some(user) = router.map().databases[&DatabaseId::DEFAULT].users.get(name.as_bytes())
        && router.map().format.has(Feature::UserOrigins)
    {
        let database = DatabaseId::DEFAULT;
        let author = Author::User { database, name: name.clone().into(), revision: user.revision };
        let change = DatabaseChange::Users { database, changes: vec![child.clone()] };
        has_child = router.admin().for_author(author).change_database(change).await.is_ok();
    }
    switch_off(&world, &router, &child).await;
    let revoke = DatabaseChange::Administrators(AdministratorChange::Revoke(name.clone()));
    let revoked = operator.change_database(revoke).await.is_ok();
    let is_late = leaver.change_database(user(format!("late{number}"))).await.is_ok();
    world.note(format!(
        "{name}: created {created}, browses {browses}, has a child {has_child}, revoked {revoked}, late change {is_late}"
    ));
    let map = router.map();
    // The recovery of the meta group may take the revocation back.
    let is_gone = !map.administrators.tokens.contains_key(&name);
    let has_users = [name.as_bytes(), &child.name].iter().any(|user| map.database_of_user(user).is_some());
    if is_gone && (revoked && is_late || has_users) {
        world.fail(Violation::new("a revoked token has no effect", name));
    }
}

/// Changes a user, if it exists. A map must mark it as changed exactly if it has the change.
async fn switch_off(world: &World, router: &Router, user: &UserChange) {
    let database = DatabaseId::DEFAULT;
    let Some(before) = router.map().databases[&database].users.get(&user.name).cloned() else { return };
    let rules = Some(vec![b"off".to_vec()]);
    let changes = vec![UserChange { revision: before.revision, rules, ..user.clone() }];
    let outcome = router.admin().change_database(DatabaseChange::Users { database, changes }).await;
    let name = user.name.escape_ascii().to_string();
    world.note(format!("the user {name} is to change: {outcome:?}"));
    let map = router.map();
    let Some(now) = map.databases[&database].users.get(&user.name) else { return };
    let is_changed = now.rules != before.rules;
    if map.has_changed_user(&user.name, &now.token) != is_changed
        || map.has_revoked(&user.name, &before.rules, &before.token) != is_changed
    {
        world.fail(Violation::new("the map remembers a changed user", name));
    }
}
