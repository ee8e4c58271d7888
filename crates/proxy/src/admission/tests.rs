use std::{sync::Arc, time::Duration};

use meridian_audit::Audit;
use meridian_command::acl::User;
use meridian_router::{Router, RouterOptions};
use meridian_rt::net::Dialer;
use meridian_topology::Limits;
use tokio::sync::watch;

use super::*;
use crate::{
    Listener, ListenerKind, ProcessIdentity, ProcessSettings, ProcessState, RouterView,
    auth::users::Login,
    config::{Config, ListenInfo},
};

/// A process with an audit log in a cluster of the first format, and an unauthenticated client of a cluster listener.
struct Fixture {
    db: DatabaseState,
    session: Session,
    admission: Admission,
}

impl Fixture {
    fn new() -> Fixture {
        let (_, map) = watch::channel(Arc::default());
        let deadline = Duration::from_secs(1);
        let router = Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline });
        let config = Config::new(
            ProcessSettings { password: "secret".into(), ..ProcessSettings::default() },
            ListenInfo::USUAL,
        );
        let audit = Audit::new(meridian_audit::Scope::Administration);
        let process = ProcessState::new(
            ProcessIdentity::new("test", String::new()),
            config,
            Arc::clone(&router),
            audit,
        );
        let db = DatabaseState::first(process, Arc::new(RouterView::new(router)));
        assert!(db.users.add_own(b"bob", User::all_powerful(Some(b"secret"))));
        let address = "127.0.0.1:1".parse().expect("an address");
        let accounts = db.users.load();
        let client = db.clients.register(address, address, -1, Arc::clone(accounts.default_account()));
        let mut session = Session::new(client, &accounts);
        session.set_listener(Arc::new(Listener { name: String::new(), kind: ListenerKind::Cluster }));
        Fixture { db, session, admission: Admission { resume: Ok(AdmissionStage::New), unconfirmed: None } }
    }

    fn log_in(&mut self) {
        let proof = self.db.users.load().verify(b"bob", b"secret", self.session.client().address.ip());
        self.session.log_in(Login::Proven(proof.expect("the password is right")));
    }

    /// Asserts the decision about a call: an error, the name of a wait, or `admitted`.
    #[track_caller]
    fn assert_decides(&mut self, call: &str, expected: &str) {
        let words: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        let attempt = self.admission.next_attempt(&self.db);
        let table = self.db.process.router.table();
        let decided =
            match attempt.decide(&mut self.session, &self.db, &table, ReadLevel::Linearizable, &words) {
                AdmissionDecision::Admit(..) => "admitted".to_owned(),
                AdmissionDecision::Refuse(refusal) => refusal.error.text().into_owned(),
                AdmissionDecision::Wait(AdmissionWait::Revocation(_)) => "revocation".to_owned(),
                AdmissionDecision::Wait(AdmissionWait::Pause(_)) => "pause".to_owned(),
                AdmissionDecision::Wait(AdmissionWait::Audit(_)) => "audit".to_owned(),
            };
        assert!(decided.starts_with(expected), "{call}: {decided}");
    }

    fn pause(&self) {
        self.db.pause.begin(Instant::now() + Duration::from_secs(3600), true);
    }
}

#[tokio::test]
async fn each_check_decides_before_the_later_ones() {
    let mut fixture = Fixture::new();
    fixture.db.limiter.set(&Limits { request_bytes: 1, ..Limits::default() }, None, 0);
    fixture.admission.unconfirmed = Some(Instant::now());
    fixture.pause();

    fixture.assert_decides("ARSET a 0 x", "NOAUTH");
    fixture.log_in();
    fixture.assert_decides("ARSET a 0 x", "ERR max request size");
    fixture.db.limiter.set(&Limits::default(), None, 0);
    fixture.assert_decides("ARSET a 0 x", "ERR not executed: 'arset'");
    fixture.assert_decides("MGET a b", "CROSSSLOT");
    fixture.assert_decides("ACL SETUSER eve", "revocation");
    fixture.admission.confirm_users();
    fixture.assert_decides("ACL SETUSER eve", "pause");
    fixture.db.pause.end();
    fixture.admission.resume(AdmissionStage::Charged);
    fixture.assert_decides("ACL SETUSER eve", "audit");
    fixture.admission.resume(AdmissionStage::Audited);
    fixture.assert_decides("ACL SETUSER eve", "admitted");
}

#[tokio::test]
async fn a_command_that_has_waited_is_charged_once() {
    let mut fixture = Fixture::new();
    fixture.log_in();
    fixture.db.limiter.set(&Limits { commands_per_day: 1, ..Limits::default() }, None, 0);
    fixture.assert_decides("PING", "admitted");
    for stage in [
        AdmissionStage::Charged,
        AdmissionStage::PauseExempt,
        AdmissionStage::Audited,
        AdmissionStage::Settled,
    ] {
        fixture.admission.resume(stage);
        fixture.assert_decides("PING", "admitted");
    }
    fixture.assert_decides("PING", "ERR max daily request limit");
}

#[tokio::test]
async fn a_refused_command_is_charged_and_needs_no_record_beyond_the_quota() {
    let mut fixture = Fixture::new();
    let rules = User::of_rules([&b"on"[..], b">secret", b"+ping"].into_iter()).expect("the rules are known");
    assert!(fixture.db.users.add_own(b"bob", rules));
    fixture.log_in();
    fixture.db.limiter.set(&Limits { commands_per_day: 4, request_bytes: 20, ..Limits::default() }, None, 0);
    fixture.assert_decides("CONFIG GET a", "audit");
    fixture.admission.resume(AdmissionStage::Audited);
    fixture.assert_decides("CONFIG GET a", "NOPERM");
    fixture.assert_decides("GET a-key-beyond-the-request-size", "ERR max request size");
    fixture.assert_decides("NOPE", "ERR unknown command");
    fixture.assert_decides("PING", "admitted");
    fixture.assert_decides("CONFIG GET a", "ERR max daily request limit");
}

#[tokio::test]
async fn an_exemption_from_a_pause_ends_with_its_command() {
    let mut fixture = Fixture::new();
    fixture.log_in();
    fixture.admission.resume(AdmissionStage::PauseExempt);
    fixture.assert_decides("PING", "admitted");
    fixture.pause();
    fixture.assert_decides("PING", "pause");
}

#[tokio::test]
async fn a_failed_wait_refuses_only_its_command() {
    let mut fixture = Fixture::new();
    fixture.log_in();
    fixture.admission.refuse(ReplyError::NOT_APPLIED_NO_LEADER);
    fixture.assert_decides("PING", "CLUSTERDOWN");
    fixture.assert_decides("PING", "admitted");
}
