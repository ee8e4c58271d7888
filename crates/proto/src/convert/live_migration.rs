//! Converts [`LiveMigration`] and its changes to and from their messages.

use meridian_topology::{
    LiveChange, LiveMethod, LiveMigration, LiveProgress, LiveRunner, LiveStep, LiveStream, ServerVersion,
};

use super::{InvalidField, field::Field};
use crate::meta::{self, change_live_migration::Change};

enum_twins! { checked LiveMethod = meta::LiveMethod { Psync = Unspecified, Cluster, Scan } }
enum_twins! {
    checked LiveStep = meta::LiveStep {
        Copying = Unspecified, Following, Pausing, Demoting, CutOver, Draining, Promoting, RolledBack
    }
}
entries! { LiveDetail { name: String, value: String } }
twins! { LiveRunner = meta::LiveRunner { address, secret } }
twins! { checked LiveStream = meta::LiveStream { address, slots, replication_id, offset } }
twins! {
    LiveProgress = meta::LiveProgress { reported_ms, copied_keys, source_keys, lag_bytes, lag_ms, stale_keys, error }
}
twins! {
    checked LiveMigration = meta::LiveMigration {
        revision, source, method, step, started_ms, restriction, runner, streams, details, progress
    }
}
twins! {
    checked ServerVersion = meta::ServerVersion { is_valkey, has_json, has_bloom }
    encodes |server| { major: server.version[0].into(), minor: server.version[1].into() }
    decodes |message| {
        version: [
            message.major.try_into().map_err(|_| InvalidField::at("ServerVersion.major"))?,
            message.minor.try_into().map_err(|_| InvalidField::at("ServerVersion.minor"))?,
        ],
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

    const METHODS: [LiveMethod; 3] = [LiveMethod::Psync, LiveMethod::Cluster, LiveMethod::Scan];

    #[test]
    fn every_step_and_method_keeps_its_name_in_the_message() {
        let name = |text: String| text.to_uppercase().replace('-', "_");
        for (step, method) in
            <LiveStep as strum::VariantArray>::VARIANTS.iter().copied().zip(METHODS.into_iter().cycle())
        {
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
