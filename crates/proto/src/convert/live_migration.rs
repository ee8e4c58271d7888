//! Converts [`LiveMigration`] and its changes to and from their messages.

use meridian_topology::{
    LiveChange, LiveMethod, LiveMigration, LiveProgress, LiveRunner, LiveStep, LiveStream, ServerVersion,
    ShardId,
};

use super::{InvalidField, range_of, runs_of};
use crate::meta::{self, change_live_migration::Change};

/// The methods, in the order of their numbers. [`LiveStep::ALL`] is in that order too.
const METHODS: [LiveMethod; 3] = [LiveMethod::Psync, LiveMethod::Cluster, LiveMethod::Scan];

fn numbered<T: Copy>(all: &[T], number: i32, field: &'static str) -> Result<T, InvalidField> {
    usize::try_from(number).ok().and_then(|at| all.get(at).copied()).ok_or(InvalidField::at(field))
}

impl From<ServerVersion> for meta::ServerVersion {
    fn from(
        ServerVersion { is_valkey, version: [major, minor], has_json, has_bloom }: ServerVersion,
    ) -> Self {
        meta::ServerVersion { is_valkey, major: major.into(), minor: minor.into(), has_json, has_bloom }
    }
}

impl TryFrom<meta::ServerVersion> for ServerVersion {
    type Error = InvalidField;

    fn try_from(server: meta::ServerVersion) -> Result<Self, InvalidField> {
        let meta::ServerVersion { is_valkey, major, minor, has_json, has_bloom } = server;
        let byte = |number: u32, field| u8::try_from(number).map_err(|_| InvalidField::at(field));
        let version = [byte(major, "ServerVersion.major")?, byte(minor, "ServerVersion.minor")?];
        Ok(ServerVersion { is_valkey, version, has_json, has_bloom })
    }
}

impl From<LiveProgress> for meta::LiveProgress {
    fn from(progress: LiveProgress) -> Self {
        let LiveProgress { reported_ms, copied_keys, source_keys, lag_bytes, lag_ms, stale_keys, error } =
            progress;
        meta::LiveProgress { reported_ms, copied_keys, source_keys, lag_bytes, lag_ms, stale_keys, error }
    }
}

impl From<meta::LiveProgress> for LiveProgress {
    fn from(progress: meta::LiveProgress) -> Self {
        let meta::LiveProgress {
            reported_ms,
            copied_keys,
            source_keys,
            lag_bytes,
            lag_ms,
            stale_keys,
            error,
        } = progress;
        LiveProgress { reported_ms, copied_keys, source_keys, lag_bytes, lag_ms, stale_keys, error }
    }
}

impl From<LiveMigration> for meta::LiveMigration {
    fn from(live: LiveMigration) -> Self {
        let stream = |LiveStream { address, slots, replication_id, offset }| meta::LiveStream {
            address,
            slots: runs_of(&slots, ShardId::META),
            replication_id,
            offset,
        };
        meta::LiveMigration {
            revision: live.revision,
            source: live.source,
            method: live.method as i32,
            step: live.step as i32,
            started_ms: live.started_ms,
            restriction: live.restriction.map(Into::into),
            runner: live.runner.map(|LiveRunner { address, secret }| meta::LiveRunner { address, secret }),
            streams: live.streams.into_iter().map(stream).collect(),
            details: live.details.into_iter().map(|(name, value)| meta::LiveDetail { name, value }).collect(),
            progress: Some(live.progress.into()),
        }
    }
}

impl TryFrom<meta::LiveMigration> for LiveMigration {
    type Error = InvalidField;

    fn try_from(live: meta::LiveMigration) -> Result<Self, InvalidField> {
        let stream = |meta::LiveStream { address, slots, replication_id, offset }| {
            let slots: Option<_> = slots.into_iter().map(range_of).collect();
            Ok(LiveStream {
                address,
                slots: slots.ok_or(InvalidField::at("LiveStream.slots"))?,
                replication_id,
                offset,
            })
        };
        Ok(LiveMigration {
            revision: live.revision,
            source: live.source,
            method: numbered(&METHODS, live.method, "LiveMigration.method")?,
            step: numbered(&LiveStep::ALL, live.step, "LiveMigration.step")?,
            started_ms: live.started_ms,
            restriction: live.restriction.map(TryInto::try_into).transpose()?,
            runner: live.runner.map(|meta::LiveRunner { address, secret }| LiveRunner { address, secret }),
            streams: live.streams.into_iter().map(stream).collect::<Result<_, InvalidField>>()?,
            details: live.details.into_iter().map(|detail| (detail.name, detail.value)).collect(),
            progress: live.progress.unwrap_or_default().into(),
        })
    }
}

impl From<LiveChange> for Change {
    fn from(change: LiveChange) -> Change {
        match change {
            LiveChange::Set(live) => Change::Set((*live).into()),
            LiveChange::Report(progress) => Change::Report(progress.into()),
            LiveChange::End(token) => Change::End(token),
        }
    }
}

impl TryFrom<Change> for LiveChange {
    type Error = InvalidField;

    fn try_from(change: Change) -> Result<LiveChange, InvalidField> {
        Ok(match change {
            Change::Set(live) => LiveChange::Set(Box::new(live.try_into()?)),
            Change::Report(progress) => LiveChange::Report(progress.into()),
            Change::End(token) => LiveChange::End(token),
        })
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::all_slots;

    use super::*;

    #[test]
    fn every_step_and_method_keeps_its_name_in_the_message() {
        let name = |text: String| text.to_uppercase().replace('-', "_");
        for (step, method) in LiveStep::ALL.into_iter().zip(METHODS.into_iter().cycle()) {
            let stream = LiveStream {
                address: "a:1".into(),
                slots: vec![all_slots()],
                replication_id: "h".into(),
                offset: 7,
            };
            let live = LiveMigration {
                step,
                restriction: Some(ServerVersion {
                    is_valkey: true,
                    version: [9, 1],
                    has_json: false,
                    has_bloom: false,
                }),
                runner: Some(LiveRunner { address: "b:2".into(), secret: "s".into() }),
                streams: vec![stream],
                details: [("user".into(), "app".into())].into(),
                progress: LiveProgress {
                    lag_ms: 3,
                    stale_keys: Some(0),
                    error: Some("e".into()),
                    ..LiveProgress::default()
                },
                ..LiveMigration::new("redis://a:1", method)
            };
            let message = meta::LiveMigration::from(live.clone());
            assert!(
                step == LiveStep::Copying || message.step().as_str_name().ends_with(&name(step.to_string()))
            );
            assert!(
                method == LiveMethod::Psync
                    || message.method().as_str_name().ends_with(&name(method.to_string()))
            );
            assert_eq!(message.try_into(), Ok(live));
        }
    }
}
