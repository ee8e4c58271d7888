//! Authors in the property test: a revoked or expired token changes nothing, a token that expires grants nothing that
//! outlives it, and dependent tokens and jobs end with their author.

use meridian_proto::meta::{self, command::Kind};
use meridian_topology::{
    AdminRole, Administrator, AdministratorChange, Author, AuthorError, DatabaseId, Dependent, Feature,
    Format, JobChange, JobId, JobOutcome, JobRequest, JobWork, RestoreRequest, Token, User, UserChange,
};
use proptest::prelude::*;

use super::{ClusterModel, NAMES};
use crate::state::CommandRejection;

const HOLDERS: [&str; 2] = ["ann", "bob"];

/// Each event is about the token of one holder. A lifetime is in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) enum AuthorEvent {
    Issue(Option<u64>),
    Revoke,
    /// The holder's user of `default` is created, or gets this password.
    SetUser(u8),
    /// That user creates another.
    CreateUser,
    RemoveUser,
    /// The holder asks for a change, which arrives after a revocation if `is_late`.
    Ask {
        change: AuthoredChange,
        is_late: bool,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum AuthoredChange {
    User { lifetime: Option<u64>, is_dependent: bool },
    Administrator(Option<u64>),
    Job,
}

pub(super) fn event() -> impl Strategy<Value = (usize, AuthorEvent)> {
    let lifetime = || prop::option::of(prop::sample::select(vec![0_u64, 1000, 1 << 40]));
    let change = prop_oneof![
        (lifetime(), any::<bool>())
            .prop_map(|(lifetime, is_dependent)| AuthoredChange::User { lifetime, is_dependent }),
        lifetime().prop_map(AuthoredChange::Administrator),
        Just(AuthoredChange::Job),
    ];
    let event = prop_oneof![
        3 => lifetime().prop_map(AuthorEvent::Issue),
        1 => Just(AuthorEvent::Revoke),
        2 => (0..3_u8).prop_map(AuthorEvent::SetUser),
        1 => Just(AuthorEvent::CreateUser),
        1 => Just(AuthorEvent::RemoveUser),
        5 => (change, prop::bool::weighted(0.2)).prop_map(|(change, is_late)| AuthorEvent::Ask { change, is_late }),
    ];
    (0..HOLDERS.len(), event)
}

fn of_administrators(change: AdministratorChange) -> Kind {
    Kind::ChangeAdministrators(meta::ChangeAdministrators { change: Some(change.into()) })
}

fn of_users(changes: Vec<UserChange>) -> Kind {
    let changes = changes.into_iter().map(Into::into).collect();
    Kind::ChangeUsers(meta::ChangeUsers { database: 0, changes, dependent: false })
}

fn new_user(name: &str) -> UserChange {
    UserChange { name: name.into(), revision: 0, rules: Some(Vec::new()), token: Token::default() }
}

impl ClusterModel {
    fn user(&self, name: &str) -> Option<User> {
        self.map().databases[&DatabaseId::DEFAULT].users.get(name.as_bytes()).cloned()
    }

    fn user_as_author(&self, name: &str) -> Option<Author> {
        let revision = self.user(name)?.revision;
        Some(Author::User { database: DatabaseId::DEFAULT, name: name.into(), revision })
    }

    fn set_user(&mut self, name: &str, password: u8) {
        let before = self.user(name);
        let rules = vec![vec![b'#', password]];
        let revision = before.as_ref().map_or(0, |user| user.revision);
        self.apply(of_users(vec![UserChange { revision, rules: Some(rules.clone()), ..new_user(name) }]));
        let token = self.user(name).unwrap().token;
        assert!(!self.map().has_revoked(name.as_bytes(), &rules, &token));
        match before {
            None => assert!(!self.map().has_changed_user(name.as_bytes(), &token)),
            Some(before) if before.rules == rules => {}
            Some(before) => {
                assert!(self.map().has_changed_user(name.as_bytes(), &token));
                assert!(self.map().has_revoked(name.as_bytes(), &before.rules, &token));
            }
        }
    }

    fn create_user(&mut self, creator: &str) {
        let Some(author) = self.user_as_author(creator) else { return };
        let name = format!("{creator}-{}", self.map().epoch.0);
        assert_eq!(self.apply_for(&author, of_users(vec![new_user(&name)])), Ok(()));
    }

    fn remove_user(&mut self, name: &str) {
        let Some(user) = self.user(name) else { return };
        assert!(self.apply(of_users(vec![UserChange::removal(name.as_bytes(), &user)])));
        let map = self.map();
        assert!(map.has_revoked(name.as_bytes(), &user.rules, &user.token));
        assert!(!map.has_changed_user(name.as_bytes(), &user.token));
        let users = &map.databases[&DatabaseId::DEFAULT].users;
        assert!(users.iter().all(|(other, _)| !other.starts_with(name.as_bytes())), "its users end with it");
    }

    fn token(&self, lifetime: Option<u64>) -> Token {
        Token { expires_ms: lifetime.map(|lifetime| self.time_ms + lifetime), ..Token::default() }
    }

    fn issue(&self, name: &str, lifetime: Option<u64>) -> Kind {
        let hash = self.map().epoch.0.to_string();
        let made = Administrator { role: AdminRole::Admin, hash, token: self.token(lifetime) };
        of_administrators(AdministratorChange::Create(name.to_owned(), made))
    }

    fn authored(&self, change: AuthoredChange) -> Kind {
        let epoch = self.map().epoch.0;
        match change {
            AuthoredChange::User { lifetime, is_dependent } => {
                let name = format!("user-{epoch}").into_bytes();
                let user =
                    UserChange { name, revision: 0, rules: Some(Vec::new()), token: self.token(lifetime) };
                Kind::ChangeUsers(meta::ChangeUsers {
                    database: 0,
                    changes: vec![user.into()],
                    dependent: is_dependent,
                })
            }
            AuthoredChange::Administrator(lifetime) => self.issue(&format!("token-{epoch}"), lifetime),
            AuthoredChange::Job => {
                let restore = RestoreRequest { database: NAMES[1].to_owned(), ..RestoreRequest::default() };
                let request = JobRequest {
                    destination: "/b".into(),
                    rate: 1,
                    work: JobWork::Restore(Box::new(restore)),
                };
                Kind::ChangeJob(JobChange::Request(JobId(epoch), request).into())
            }
        }
    }

    fn apply_for(&mut self, author: &Author, kind: Kind) -> Result<(), CommandRejection> {
        let before = self.state.clone();
        let authors = vec![author.clone().into()];
        let command =
            meta::Command { kind: Some(kind), time_ms: self.time_ms, authors, ..Default::default() };
        let applied = self.state.apply(command).map(drop);
        assert!(applied.is_ok() || self.state == before, "a refused command has changed the state");
        applied
    }

    fn revoke(&mut self, name: &str) {
        let Some(author) = self.map().administrators.author(name) else { return };
        let own = self.map().dependents.iter().filter(|(_, authors)| authors.contains(&author));
        let own: Vec<Dependent> = own.map(|(dependent, _)| dependent.clone()).collect();
        let others = self.map().dependents.len() - own.len();
        assert!(self.apply(of_administrators(AdministratorChange::Revoke(name.to_owned()))));
        assert_eq!(self.map().dependents.len(), others);
        for dependent in own {
            assert!(match &dependent {
                Dependent::Job(id) =>
                    self.map().job(*id).is_none_or(|job| !job.is_active() || job.report.result.is_some()),
                Dependent::User(_, name) => self.map().database_of_user(name).is_none(),
            });
        }
    }

    fn ask(&mut self, name: &str, change: AuthoredChange, is_late: bool) {
        let Some(author) = self.map().administrators.author(name) else { return };
        let own = self.map().administrators.tokens[name].token.clone();
        if is_late {
            self.revoke(name);
            // A later token of the same name does not revive the request.
            assert!(self.apply(self.issue(name, None)));
        }
        let dependents = self.map().dependents.len();
        let applied = self.apply_for(&author, self.authored(change));
        let outlives =
            |lifetime| own.expires_ms.is_some_and(|limit| !self.token(lifetime).has_expired(limit));
        let is_dependent = match change {
            _ if is_late || own.has_expired(self.time_ms) => {
                return assert_eq!(applied, Err(AuthorError::Revoked.into()));
            }
            AuthoredChange::User { lifetime, .. } | AuthoredChange::Administrator(lifetime)
                if outlives(lifetime) =>
            {
                return assert!(matches!(
                    applied,
                    Err(CommandRejection::Author(AuthorError::Outlives { .. }))
                ));
            }
            AuthoredChange::Job if matches!(applied, Err(CommandRejection::Job(_))) => return,
            AuthoredChange::Job => true,
            AuthoredChange::User { is_dependent, .. } => is_dependent,
            AuthoredChange::Administrator(_) => false,
        };
        assert_eq!((applied, self.map().dependents.len()), (Ok(()), dependents + usize::from(is_dependent)));
    }

    pub(super) fn happen_to_author(&mut self, (holder, event): (usize, AuthorEvent)) {
        let name = HOLDERS[holder];
        match event {
            AuthorEvent::Issue(lifetime) => drop(self.apply(self.issue(name, lifetime))),
            AuthorEvent::Revoke => self.revoke(name),
            AuthorEvent::SetUser(password) => self.set_user(name, password),
            AuthorEvent::CreateUser => self.create_user(name),
            AuthorEvent::RemoveUser => self.remove_user(name),
            AuthorEvent::Ask { change, is_late } => self.ask(name, change, is_late),
        }
        let fence = self.map().database_named(NAMES[1]).map(|(_, database)| database.fence);
        self.fences.extend(fence.map(|fence| (NAMES[1], fence)));
    }
}

/// A cluster with a token that expires in a second.
fn with_expiring_token() -> (ClusterModel, Author) {
    let mut world = ClusterModel::new(&[0]);
    world.happen_to_author((0, AuthorEvent::Issue(Some(1000))));
    let author = world.map().administrators.author(HOLDERS[0]).unwrap();
    (world, author)
}

#[test]
fn a_token_that_expires_gets_no_lasting_access_through_any_command() {
    let (mut world, author) = with_expiring_token();
    let user = |name: &str, revision, rule: &str| -> meta::UserChange {
        UserChange { name: name.into(), revision, rules: Some(vec![rule.into()]), token: Token::default() }
            .into()
    };
    let of_users = |change| {
        Kind::ChangeUsers(meta::ChangeUsers { database: 0, changes: vec![change], dependent: false })
    };
    assert!(world.apply(of_users(user("app", 0, "on"))));
    let revision = world.map().epoch.0;
    assert!(
        world.apply(of_administrators(AdministratorChange::RevokeKey { key: "k".into(), name: "n".into() }))
    );
    let create =
        |users| Kind::CreateDatabase(meta::CreateDatabase { name: "x".into(), users, ..Default::default() });
    for kind in [
        of_users(user("app", revision, "#hash")),
        of_users(user("default", 0, "#hash")),
        create(vec![user("first", 0, "on")]),
        of_administrators(AdministratorChange::AcceptKey("k".into())),
    ] {
        assert_eq!(world.apply_for(&author, kind), Err(AuthorError::Outlives { seconds: 1 }.into()));
    }
    assert_eq!(world.apply_for(&author, create(Vec::new())), Ok(()));
    assert_eq!(
        world.apply_for(&author, of_users(meta::UserChange { remove: true, ..user("app", revision, "") })),
        Ok(())
    );
}

#[test]
fn a_job_grants_no_more_than_its_author_and_ends_with_it() {
    let (mut world, author) = with_expiring_token();
    world.apply_for(&author, world.authored(AuthoredChange::Job)).unwrap();
    world.check_jobs();
    let attempt = world.map().jobs[0].attempt();
    let kind = Some(world.authored(AuthoredChange::User { lifetime: None, is_dependent: false }));
    let restored = world.state.apply(meta::Command { kind, job: Some(attempt.into()), ..Default::default() });
    assert_eq!(restored, Err(AuthorError::Outlives { seconds: 1 }.into()));
    world.revoke(HOLDERS[0]);
    assert_eq!(world.map().jobs[0].end.map(|(outcome, _)| outcome), Some(JobOutcome::Cancelled));
}

#[test]
fn a_job_that_restores_its_own_author_goes_on_until_another_change_of_that_user() {
    let mut world = ClusterModel::new(&[0]);
    let initial = Author::User { database: DatabaseId::DEFAULT, name: b"default".to_vec(), revision: 0 };
    world.apply_for(&initial, world.authored(AuthoredChange::Job)).unwrap();
    world.check_jobs();
    let change = |revision, rule: &str| {
        let user = UserChange {
            name: b"default".to_vec(),
            revision,
            rules: Some(vec![rule.into()]),
            token: Token::default(),
        };
        Kind::ChangeUsers(meta::ChangeUsers { database: 0, changes: vec![user.into()], dependent: false })
    };
    let job = Some(world.map().jobs[0].attempt().into());
    world.state.apply(meta::Command { kind: Some(change(0, "on")), job, ..Default::default() }).unwrap();
    assert!(world.map().jobs[0].is_active());
    assert!(world.apply(change(world.map().epoch.0, "off")));
    assert_eq!(world.map().jobs[0].end.map(|(outcome, _)| outcome), Some(JobOutcome::Cancelled));
}

#[test]
fn a_changed_user_must_be_checked_again() {
    let mut world = ClusterModel::new(&[0]);
    let initial = Author::User { database: DatabaseId::DEFAULT, name: b"default".to_vec(), revision: 0 };
    let browse = AuthoredChange::User { lifetime: None, is_dependent: true };
    world.apply_for(&initial, world.authored(browse)).unwrap();
    let password = UserChange {
        name: b"default".to_vec(),
        revision: 0,
        rules: Some(Vec::new()),
        token: Token::default(),
    };
    let change = meta::ChangeUsers { database: 0, changes: vec![password.into()], dependent: false };
    world.apply_for(&initial, Kind::ChangeUsers(change)).unwrap();
    assert_eq!(world.map().databases[&DatabaseId::DEFAULT].users.len(), 1, "the dependent user is removed");
    assert_eq!(world.apply_for(&initial, world.authored(browse)), Err(AuthorError::UserChanged.into()));
}

#[test]
fn a_token_that_revokes_its_creator_succeeds_it() {
    let mut world = ClusterModel::new(&[0]);
    world.set_user("old", 1);
    let old = world.user_as_author("old").unwrap();
    world.apply_for(&old, of_users(vec![new_user("child"), new_user("successor")])).unwrap();
    let removal = UserChange::removal(b"old", &world.user("old").unwrap());
    let successor = world.user_as_author("successor").unwrap();
    world.apply_for(&successor, of_users(vec![UserChange { revision: 1, ..removal.clone() }])).unwrap_err();
    world.apply_for(&successor, of_users(vec![removal])).unwrap();
    assert_eq!(["old", "child", "successor"].map(|name| world.user(name).is_some()), [false, false, true]);
}

#[test]
fn the_users_of_a_dependent_token_do_not_last() {
    let (mut world, author) = with_expiring_token();
    world
        .apply_for(&author, world.authored(AuthoredChange::User { lifetime: Some(500), is_dependent: true }))
        .unwrap();
    let database = &world.map().databases[&DatabaseId::DEFAULT];
    let name = String::from_utf8(database.users.keys().next().unwrap().clone()).unwrap();
    let child = UserChange { token: world.token(Some(100)), ..new_user("child") };
    world.apply_for(&world.user_as_author(&name).unwrap(), of_users(vec![child])).unwrap();
    world.set_user("other", 1);
    let lasting =
        world.map().lasting_users(DatabaseId::DEFAULT, &world.map().databases[&DatabaseId::DEFAULT]);
    assert!(lasting.keys().eq([b"other"]));
}

#[test]
fn older_formats_ignore_authors() {
    let (mut world, author) = with_expiring_token();
    let mut snapshot: meta::Snapshot = prost::Message::decode(&world.state.encode()[..]).unwrap();
    snapshot.map.as_mut().unwrap().format = 5;
    world.state = crate::state::MetaState::decode(&prost::Message::encode_to_vec(&snapshot)).unwrap();
    assert!(!Format::from(5).has(Feature::Authors));
    let lasting = world.authored(AuthoredChange::User { lifetime: None, is_dependent: true });
    assert_eq!((world.apply_for(&author, lasting), world.map().dependents.len()), (Ok(()), 0));
}
