//! `meridian mute`: silences a check for a time, or lists the muted checks.

use meridian_admin::{
    ClusterClient,
    credentials::format_time,
    mutes::{MuteDescription, NewMute, unmute},
};

use crate::{cluster::target::ClusterTarget, config::DurationSetting, failure::Failure, output, process};

#[derive(Debug, clap::Args)]
pub(crate) struct MuteArguments {
    /// The check, as `meridian doctor` names it. Without one, the muted checks are listed
    check: Option<String>,
    /// Mute only the findings about this database
    #[arg(long, value_name = "NAME", requires = "check")]
    db: Option<String>,
    /// How long the mute lasts, at most 366d
    #[arg(long = "for", value_name = "DURATION", default_value = "1d", requires = "check")]
    duration: DurationSetting,
    /// A note for other administrators
    #[arg(long, value_name = "TEXT", requires = "check")]
    reason: Option<String>,
    /// End the mute
    #[arg(long, requires = "check", conflicts_with_all = ["duration", "reason"])]
    undo: bool,
    /// Print the list as JSON
    #[arg(long, conflicts_with = "check")]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(crate) fn run(arguments: &MuteArguments) -> Result<(), Failure> {
    let MuteArguments { check, db, duration, reason, undo, json, target } = arguments;
    process::run_client(async {
        let Some(check) = check else { return list(target, *json).await };
        if *undo {
            target.change(unmute(check, db.clone())).await?;
            return output::print("unmuted\n");
        }
        let mute = NewMute {
            check: check.clone(),
            database: db.clone(),
            for_seconds: duration.0.as_secs(),
            reason: reason.clone(),
        };
        target.change(mute.change().map_err(Failure::usage)?).await?;
        output::print(&format!("muted for {duration}\n"))
    })
}

async fn list(target: &ClusterTarget, json: bool) -> Result<(), Failure> {
    let mutes = MuteDescription::all(&*ClusterClient::from(target.connect().await?).any_map().await?);
    if json {
        return output::print_json(&mutes);
    }
    let mut table = output::table(["CHECK", "DATABASE", "UNTIL", "REASON"]);
    for MuteDescription { check, database, until_ms, reason } in mutes {
        table.push_record([check, database.unwrap_or_else(|| "-".to_owned()), format_time(until_ms), reason]);
    }
    output::print(&output::columns(table))
}
