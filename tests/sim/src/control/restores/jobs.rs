//! Requests restores and a backup as jobs, and kills or cuts off the node of each at a chosen step. Every job must finish
//! with the right keys and settings, and its first node must change nothing afterwards.

use std::time::Duration;

use meridian_backup::keys_at;
use meridian_rt::{Backoff, Retry, clock::wall_ms};
use meridian_topology::{
    DatabaseChange, DatabaseId, ExistingKeys, Job, JobOutcome, JobRequest, JobWork, Limits, NodeId,
    RequestedPoint, RestoreRequest,
};
use tokio::time::{sleep, timeout};

use super::{DESTINATION, Run, SETTLE_TIMEOUT, history::History, rollback::set, verify::export};
use crate::{
    control::{scenario::Action, world::host_of},
    draw::Draw,
    invariants::Violation,
};

const NAME: &str = "shop";
const COPY: &str = "copy";
const SURVIVES: &str = "a job survives the loss of its node";
const SETTINGS: &str = "only a new database gets the saved settings";
/// The limit of connections in the backup, and the one that the database gets afterwards.
const CONNECTIONS: [u64; 2] = [5, 7];
/// A fault ends with its job, or after this time: the job may need the node for a quorum.
const FAULT_MAX: Duration = Duration::from_secs(20);
/// How long a node that is back has to do harm, and to catch up.
const AFTERMATH: Duration = Duration::from_secs(4);

/// Call it when the cluster is calm.
pub(super) async fn survive_their_nodes(run: &Run) -> Result<(), Violation> {
    let draw = &mut Draw::new(run.world.scenario.seed, 31);
    let [saved, changed] = CONNECTIONS.map(|connections| Limits { connections, ..Limits::default() });
    let id = run.create_with(NAME, 2, saved.clone()).await?;
    let time_ms = write_and_archive(run, id).await?;
    run.change(DatabaseChange::SetLimits { name: NAME.to_owned(), limits: changed.clone() }).await?;
    let restore = |existing, rename_to: Option<&str>| RestoreRequest {
        database: NAME.to_owned(),
        rename_to: rename_to.map(str::to_owned),
        point: Some(RequestedPoint::At(time_ms)),
        existing,
        ..RestoreRequest::default()
    };
    for (request, limits) in [
        (restore(ExistingKeys::Rewind, None), &changed),
        (restore(ExistingKeys::Keep, None), &changed),
        (restore(ExistingKeys::Refuse, Some(COPY)), &saved),
    ] {
        let name = request.target_name().to_owned();
        let remedies = finish(run, JobWork::Restore(Box::new(request)), draw).await?;
        let map = run.router.map();
        let (id, database) =
            map.database_named(&name).ok_or_else(|| Violation::new(SURVIVES, "no database"))?;
        if database.limits != *limits || database.spread != 2 {
            return Err(Violation::new(SETTINGS, format!("{database:?}")));
        }
        check_restored(run, id, time_ms, remedies).await?;
    }
    let backup = JobWork::Backup { databases: vec![COPY.to_owned()], encrypt: run.shared.plan.encrypts };
    finish(run, backup, draw).await?.into_iter().for_each(|action| run.world.request(action));
    Ok(())
}

/// Writes keys before and after a time, and returns that time once it can be restored.
async fn write_and_archive(run: &Run, id: DatabaseId) -> Result<u64, Violation> {
    let slack = Duration::from_millis(2 * run.shared.plan.slack_ms());
    let mut history = History::default();
    for label in ["a", "b", "c", "d"] {
        set(run, id, &mut history, label, 0).await?;
    }
    sleep(slack).await;
    let time_ms = wall_ms();
    sleep(slack).await;
    set(run, id, &mut history, "undone", 0).await?;
    let store = run.shared.store();
    let retry = Retry::within(Backoff::fixed(Duration::from_secs(1)), SETTLE_TIMEOUT);
    let archived = retry.run(|| keys_at(&store, NAME, time_ms), |_| true).await;
    archived.map(|_| time_ms).map_err(|error| Violation::new("progress without faults", error.to_string()))
}

/// Runs a job to its end, and returns the actions that end the fault of its first node.
pub(super) async fn finish(run: &Run, work: JobWork, draw: &mut Draw) -> Result<Vec<Action>, Violation> {
    let request = JobRequest { destination: DESTINATION.to_owned(), rate: 0, work };
    let admin = run.router.admin();
    let steps: [fn(&Job) -> bool; 4] = [
        |job| job.worker.is_some(),
        |job| job.report.backup.is_some(),
        |job| job.has_claimed || job.report.result.is_some(),
        |job| job.report.result.is_some(),
    ];
    let strike = strike(run, *draw.pick(&steps), draw.between(0, 30), draw.percent(50));
    let (requested, mut remedies) = tokio::join!(admin.request_job(request), timeout(FAULT_MAX, strike));
    let last = || run.router.map().jobs.last().cloned();
    // The fault may have taken the answer.
    let id = requested.ok().or_else(|| run.world.newest_map()?.jobs.last().cloned()).map(|job| job.id);
    let has_ended = || last().is_some_and(|job| Some(job.id) == id && !job.is_active());
    if timeout(FAULT_MAX, run.until("a job", |_| has_ended())).await.is_err() {
        remedies.iter_mut().flat_map(std::mem::take).for_each(|action| run.world.request(action));
    }
    run.until("the end of a job", |_| has_ended()).await?;
    let job = last().expect("it has ended");
    run.world.note(format!("job: {} attempts, {:?}", job.attempts, job.report.notes));
    match job.end {
        Some((JobOutcome::Done, _)) => Ok(remedies.unwrap_or_default()),
        _ => Err(Violation::new(SURVIVES, format!("{job:?}"))),
    }
}

/// Kills or cuts off the node of the running job, a moment after the job has reached a step.
async fn strike(run: &Run, is_reached: fn(&Job) -> bool, delay_ms: u64, kills: bool) -> Vec<Action> {
    let worker = || {
        let map = run.world.newest_map()?;
        host_of(&map, map.jobs.iter().find(|job| job.is_active() && is_reached(job))?.worker?.node)
    };
    let host = loop {
        match worker() {
            Some(host) => break host,
            None => sleep(Duration::from_millis(1)).await,
        }
    };
    sleep(Duration::from_millis(delay_ms)).await;
    let others = (1..=run.world.scenario.nodes).map(NodeId).filter(|other| *other != host);
    let (faults, remedies): (Vec<Action>, Vec<Action>) = if kills {
        (vec![Action::Kill(host)], vec![Action::Start(host)])
    } else {
        others.map(|other| (Action::Cut(host, other), Action::Mend(host, other))).unzip()
    };
    for action in faults.into_iter() {
        run.world.request(action);
    }
    remedies
}

/// Checks that a database has the keys of a time, and that a later write stays when the job's first node is back.
async fn check_restored(
    run: &Run,
    id: DatabaseId,
    time_ms: u64,
    remedies: Vec<Action>,
) -> Result<(), Violation> {
    let wrong = |why: String| Violation::new(SURVIVES, format!("database {id} at {time_ms}: {why}"));
    let live = async || {
        let retry = Retry::within(Backoff::fixed(Duration::from_secs(1)), SETTLE_TIMEOUT);
        retry.run(|| export(run, id), |_| true).await.map_err(wrong)
    };
    let restored = live().await?;
    let groups: Vec<&str> = restored.groups().filter(|group| *group != "later").collect();
    if groups != ["a", "b", "c", "d"] {
        return Err(wrong(format!("{restored:?}")));
    }
    set(run, id, &mut History::default(), "later", wall_ms()).await?;
    let written = live().await?;
    for action in remedies.into_iter() {
        run.world.request(action);
    }
    sleep(AFTERMATH).await;
    let left = live().await?;
    if left == written { Ok(()) } else { Err(wrong(format!("{written:?} has become {left:?}"))) }
}
