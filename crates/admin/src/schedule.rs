//! Changes the backup schedule in three steps: the plan, which names its losses; the probe of the destination by every node; and
//! the record in the map.

mod change;

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{
    admin::{InspectRequest, ProbeBackupsRequest, ProbeBackupsResponse, ProbeStep},
    convert::bytes_of_u128,
};
use meridian_rt::{net::Pool, random};
use meridian_topology::{
    BackupChange, BackupSchedule, ClusterMap, ClusterSettings, DatabaseChange, Feature, NodeInfo,
};

use crate::{AdminError, ClusterClient, NodeClient, client::SEED_TIMEOUT, findings::named};
pub use change::{ScheduleChange, SchedulePatch, losses, parse_time_of_day};

/// How long a node may take for one step of a probe.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// A schedule that is not recorded yet.
#[derive(Debug)]
pub struct SchedulePlan {
    /// It has its key, and a new marker, only after the probe.
    pub schedule: BackupSchedule,
    /// The protection that it gives up, which the administrator should confirm.
    pub losses: Vec<String>,
    /// The objectives that it cannot meet.
    pub warnings: Vec<String>,
    encrypts: bool,
    /// The archive goes on in earlier destinations, until the new one has a backup.
    hands_over: bool,
    /// The earlier destinations in which it cannot go on.
    abandoned: Vec<String>,
    /// It may write plain text beside encrypted backups: by an option, or because the schedule does so already.
    allows_plain: bool,
}

impl ClusterClient {
    /// Whether the schedule encrypts, or the nodes have the setting `backup_key_file`. All need the same, so one is asked.
    ///
    /// # Errors
    /// If no node answers.
    #[meridian_rt::boxed]
    pub async fn has_backup_key(&self, map: &ClusterMap) -> Result<bool, AdminError> {
        if map.backups.schedule.as_ref().is_some_and(|schedule| schedule.key.is_some()) {
            return Ok(true);
        }
        let request = InspectRequest {
            cluster: bytes_of_u128(map.cluster.0),
            with_details: true,
            ..InspectRequest::default()
        };
        let own = ClusterSettings(self.call_any_node(None, &request).await?.own_settings);
        Ok(!map.settings.over(&own).backup_key_file().as_os_str().is_empty())
    }

    /// Has the schedule in `map` encrypt with the nodes' backup key.
    ///
    /// # Errors
    /// As the three steps of a change.
    #[meridian_rt::boxed]
    pub async fn encrypt_schedule(&self, map: &ClusterMap) -> Result<(), AdminError> {
        let change = ScheduleChange { encrypt: Some(true), ..ScheduleChange::default() };
        let mut plan = self.plan_schedule(map, &change).await?;
        if !plan.losses.is_empty() {
            return Err(AdminError::Invalid(plan.losses.join("; ")));
        }
        self.probe_schedule(map, &mut plan).await?;
        self.record_schedule(map, &plan).await.map(drop)
    }

    /// Applies a change to the schedule in `map`, and looks for the markers of the destinations that stay in use. Writes nothing.
    ///
    /// # Errors
    /// If the change is invalid, a node does not answer, or the destination is not mounted.
    #[meridian_rt::boxed]
    pub async fn plan_schedule(
        &self,
        map: &ClusterMap,
        change: &ScheduleChange,
    ) -> Result<SchedulePlan, AdminError> {
        let before = map.backups.schedule.as_ref();
        let (mut schedule, must_encrypt) = change.applied_to(before)?;
        let encrypts = must_encrypt || !schedule.declines_key && self.has_backup_key(map).await?;
        let is_declined = schedule.declines_key;
        schedule.declines_key &= map.format.has(Feature::DeclinedEncryption);
        let same_place = before.filter(|before| before.destination == schedule.destination);
        let mut plan = SchedulePlan {
            allows_plain: is_declined || same_place.is_some(),
            losses: losses(before, &schedule, encrypts),
            warnings: Vec::from_iter(missed_objectives(map, &schedule)),
            schedule,
            encrypts,
            hands_over: false,
            abandoned: Vec::new(),
        };
        self.plan_handover(map, &mut plan).await;
        let Some(marker) = same_place.and_then(|before| before.marker) else { return Ok(plan) };
        let mut probe = Probe::new(&self.pool, map, &plan);
        probe.request.marker = marker;
        let answers = probe.on_all(ProbeStep::FindMarker).await?;
        let lacking = probe.nodes.iter().zip(answers).filter(|(_, answer)| answer.lacks_marker);
        let lacking: Vec<String> = lacking.map(|(node, _)| format!("node {}", node.id)).collect();
        let lost = format!("{} lacks its marker on {}", plan.schedule.destination, lacking.join(", "));
        if lacking.is_empty() {
            plan.schedule.marker = Some(marker);
        } else if lacking.len() < probe.nodes.len() {
            return Err(AdminError::Invalid(format!("{lost}: mount it there")));
        } else if change.destination.is_none() {
            return Err(AdminError::Invalid(format!(
                "{lost}: mount it, or name the DESTINATION to begin anew there"
            )));
        } else {
            plan.losses.push(format!(
                "{lost}, so it is not mounted or was emptied: the backups and the archive begin anew"
            ));
        }
        Ok(plan)
    }

    /// Finds the earlier destinations in which the archive can go on. Each other one is a loss.
    async fn plan_handover(&self, map: &ClusterMap, plan: &mut SchedulePlan) {
        if plan.schedule.archive_ms.is_none() {
            return;
        }
        let earlier = map.backups.former.iter().map(|former| &former.schedule).chain(&map.backups.schedule);
        let earlier: Vec<&BackupSchedule> = earlier
            .filter(|one| one.archive_ms.is_some() && one.destination != plan.schedule.destination)
            .collect();
        for schedule in earlier {
            match self.check_earlier(map, plan, schedule).await {
                Ok(()) => plan.hands_over = true,
                Err(error) => {
                    plan.losses.push(format!(
                        "the archive cannot go on in {} ({error}), so the time from its last upload to the first backup in {} \
                         cannot be restored",
                        schedule.destination, plan.schedule.destination
                    ));
                    plan.abandoned.push(schedule.destination.clone());
                }
            }
        }
    }

    /// Checks that all nodes can still use the destination of an earlier schedule.
    async fn check_earlier(
        &self,
        map: &ClusterMap,
        plan: &SchedulePlan,
        earlier: &BackupSchedule,
    ) -> Result<(), AdminError> {
        map.format.require(Feature::ArchiveHandovers)?;
        let Some(marker) = earlier.marker else { return Ok(()) };
        let mut probe = Probe::new(&self.pool, map, plan);
        probe.request.destination.clone_from(&earlier.destination);
        probe.request.encrypt = earlier.key.is_some();
        probe.request.marker = marker;
        if probe.on_all(ProbeStep::FindMarker).await?.iter().any(|answer| answer.lacks_marker) {
            Err(AdminError::invalid("it lacks its marker"))
        } else {
            Ok(())
        }
    }

    /// Has all nodes write, read and delete at the destination, and fills in the plan's key and marker. Returns their number.
    ///
    /// # Errors
    /// If a node cannot use the destination, the nodes have different keys, or plain text would follow encrypted backups unasked.
    #[meridian_rt::boxed]
    pub async fn probe_schedule(
        &self,
        map: &ClusterMap,
        plan: &mut SchedulePlan,
    ) -> Result<usize, AdminError> {
        let mut probe = Probe::new(&self.pool, map, plan);
        let (key, has_data_keys) = probe.check_access().await?;
        if has_data_keys && !plan.encrypts && !plan.allows_plain {
            let destination = &plan.schedule.destination;
            return Err(AdminError::Invalid(format!(
                "{destination} has encrypted backups: give the nodes the setting backup_key_file, or add --no-encrypt"
            )));
        }
        plan.schedule.key = key;
        if plan.schedule.marker.is_none() {
            probe.request.marker = *plan.schedule.marker.insert(random::next_u64());
            probe.on_all(ProbeStep::WriteMarker).await?;
        }
        Ok(probe.nodes.len())
    }

    /// Records a probed plan that was made from `map`. Returns the processes that have not confirmed it.
    ///
    /// # Errors
    /// [`AdminError::Exists`] if the schedule has changed since, or as [`ClusterClient::change_database`].
    #[meridian_rt::boxed]
    pub async fn record_schedule(
        &self,
        map: &ClusterMap,
        plan: &SchedulePlan,
    ) -> Result<Vec<String>, AdminError> {
        // A question may have waited for long, and the new schedule has the other options from before it.
        let unmarked =
            |map: &ClusterMap| map.backups.schedule.clone().map(|one| BackupSchedule { marker: None, ..one });
        let current = self.map().await?;
        if unmarked(&current) != unmarked(map) {
            return Err(AdminError::Exists(
                "another request has changed the schedule meanwhile: run the command again".to_owned(),
            ));
        }
        let change = if plan.hands_over {
            BackupChange::HandOver(plan.schedule.clone())
        } else {
            BackupChange::Schedule(Some(plan.schedule.clone()))
        };
        let mut unconfirmed = self.change_database(DatabaseChange::Backups(change)).await?;
        if map.format.has(Feature::ArchiveHandovers) {
            for name in &plan.abandoned {
                unconfirmed = self
                    .change_database(DatabaseChange::Backups(BackupChange::Release(name.clone())))
                    .await?;
            }
        }
        Ok(unconfirmed)
    }
}

/// The check of a destination by all nodes.
struct Probe<'p> {
    pool: &'p Pool,
    nodes: Vec<&'p NodeInfo>,
    request: ProbeBackupsRequest,
}

impl<'p> Probe<'p> {
    fn new(pool: &'p Pool, map: &'p ClusterMap, plan: &SchedulePlan) -> Probe<'p> {
        let nodes: Vec<&NodeInfo> =
            map.nodes.values().filter(|node| !map.is_decommissioned(node.id)).collect();
        let request = ProbeBackupsRequest {
            cluster: bytes_of_u128(map.cluster.0),
            destination: plan.schedule.destination.clone(),
            probe: random::next_u64(),
            nodes: nodes.iter().map(|node| node.id.0).collect(),
            encrypt: plan.encrypts,
            marker: plan.schedule.marker.unwrap_or(0),
            ..ProbeBackupsRequest::default()
        };
        Probe { pool, nodes, request }
    }

    /// Has all nodes take a step, and returns their answers in their order.
    async fn on_all(&self, step: ProbeStep) -> Result<Vec<ProbeBackupsResponse>, AdminError> {
        let calls: Vec<_> = self.nodes.iter().map(|node| self.on(node, step)).collect();
        join_all(calls).await.into_iter().collect()
    }

    async fn on(&self, node: &NodeInfo, step: ProbeStep) -> Result<ProbeBackupsResponse, AdminError> {
        let request = ProbeBackupsRequest { node: node.id.0, step: step.into(), ..self.request.clone() };
        let answer =
            NodeClient::new(&node.address, self.pool)?.call(PROBE_TIMEOUT + SEED_TIMEOUT, request).await;
        answer.map_err(|error| {
            let text = format!("node {}: {error}", node.id);
            if error.is_refusal() { AdminError::Invalid(text) } else { AdminError::NotApplied(text) }
        })
    }

    /// Has all nodes write, read and delete. Returns the id of their backup key, if the request asks for it, and whether
    /// the destination has data keys.
    async fn check_access(&self) -> Result<(Option<String>, bool), AdminError> {
        let checked = async {
            self.on_all(ProbeStep::Write).await?;
            self.on_all(ProbeStep::Read).await
        };
        // The probes are deleted after a failure too.
        let answers = checked.await;
        let deleted = self.on_all(ProbeStep::Delete).await;
        let answers = answers.and_then(|answers| deleted.map(|_| answers))?;
        let has_data_keys = answers.iter().any(|answer| answer.has_data_keys);
        let keys: BTreeSet<String> = answers.into_iter().filter_map(|answer| answer.key).collect();
        if keys.len() > 1 {
            let keys = Vec::from_iter(keys).join(", ");
            return Err(AdminError::Invalid(format!(
                "the nodes' backup_key_file begin with different keys: {keys}"
            )));
        }
        Ok((keys.into_iter().next(), has_data_keys))
    }
}

/// Names the databases whose recovery point objective a new schedule cannot meet.
fn missed_objectives(map: &ClusterMap, schedule: &BackupSchedule) -> Option<String> {
    let existing = map.databases.values().filter(|database| !database.dropped);
    let existing = existing.filter(|database| schedule.archive_ms.is_none() || database.limits.is_unarchived);
    let too_strict =
        existing.filter(|database| (1..=schedule.every_ms / 1000).contains(&database.limits.rpo_seconds));
    let names: Vec<&str> = too_strict.map(|database| database.name.as_str()).collect();
    (!names.is_empty())
        .then(|| format!("this interval cannot meet the --rpo of {}", named("database", &names)))
}
