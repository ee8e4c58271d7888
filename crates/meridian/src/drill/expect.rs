//! Parses a drill's `--expect` argument, such as `rto=3s,rpo=0`, and checks the report against it.

use std::{str::FromStr, time::Duration};

use meridian_drill::DrillReport;

use crate::{config::DurationSetting, output};

/// The limits that a drill must meet. Those that are `None` are not checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DrillObjectives {
    /// Recovery time objective: the longest allowed outage of a client or of any database.
    rto: Option<Duration>,
    /// Recovery point objective: how far back acknowledged writes may be lost.
    rpo: Option<Duration>,
    /// The maximum number of failed commands.
    errors: Option<u64>,
    /// The maximum number of stale reads.
    stale: Option<u64>,
}

impl FromStr for DrillObjectives {
    type Err = String;

    fn from_str(text: &str) -> Result<DrillObjectives, String> {
        let mut expect = DrillObjectives::default();
        for part in text.split(',') {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let span = || value.parse::<DurationSetting>().map(|span| Some(span.0));
            let count = || value.parse().map(Some).map_err(|_| format!("{value:?} is not a number"));
            let wrong = |why| format!("{}: {why}", name.trim());
            match name.trim() {
                "rto" => expect.rto = span().map_err(wrong)?,
                "rpo" => expect.rpo = span().map_err(wrong)?,
                "errors" => expect.errors = count().map_err(wrong)?,
                "stale" => expect.stale = count().map_err(wrong)?,
                other => {
                    return Err(format!(
                        "{other:?} is not one of rto, rpo, errors and stale: write rto=3s,rpo=0"
                    ));
                }
            }
        }
        Ok(expect)
    }
}

impl DrillObjectives {
    /// Returns one message for each limit that the report exceeds.
    pub(super) fn missed(&self, report: &DrillReport) -> Vec<String> {
        let mut missed = Vec::new();
        let [outage, lost] = [report.longest_outage(), report.lost_period()];
        if let Some(rto) = self.rto.filter(|rto| outage > *rto) {
            let late =
                report.database_outages_ms.iter().filter(|(_, millis)| Duration::from_millis(**millis) > rto);
            let late: Vec<&str> = late.map(|(name, _)| name.as_str()).collect();
            let of = if late.is_empty() {
                String::new()
            } else {
                format!(" (databases: {})", output::abbreviate_list(&late))
            };
            missed.push(format!(
                "clients were not served for {} ms, expected rto={}{of}",
                outage.as_millis(),
                DurationSetting(rto)
            ));
        }
        if let Some(rpo) = self.rpo.filter(|rpo| lost > *rpo || report.unwanted_writes > 0) {
            missed.push(format!(
                "{} acknowledged writes are lost, back to {} ms before the end, and {} took effect that should not have, \
                 expected rpo={}",
                report.lost_writes,
                lost.as_millis(),
                report.unwanted_writes,
                DurationSetting(rpo)
            ));
        }
        let errors = report.errors.values().sum::<u64>();
        if let Some(most) = self.errors.filter(|most| errors > *most) {
            missed.push(format!("{errors} commands failed, expected errors={most}"));
        }
        if let Some(most) = self.stale.filter(|most| report.stale_reads > *most) {
            missed.push(format!("{} reads were stale, expected stale={most}", report.stale_reads));
        }
        missed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objectives_are_parsed() {
        let expect: DrillObjectives = "rto=3s, rpo=0,errors=2".parse().unwrap();
        assert_eq!((expect.rto, expect.rpo), (Some(Duration::from_secs(3)), Some(Duration::ZERO)));
        assert_eq!((expect.errors, expect.stale), (Some(2), None));
        for (bad, why) in
            [("rto=3", "\"3s\""), ("rtt=3s", "not one of"), ("errors=x", "not a number"), ("", "not one of")]
        {
            let said = bad.parse::<DrillObjectives>().unwrap_err();
            assert!(said.contains(why), "{bad}: {said}");
        }
    }

    #[test]
    fn every_figure_is_checked_against_its_objective() {
        let expect: DrillObjectives = "rto=1s,rpo=0,errors=0,stale=0".parse().unwrap();
        let fine = DrillReport { write_gap_ms: 900, recovery_ms: 1000, ..DrillReport::default() };
        assert!(expect.missed(&fine).is_empty());
        let bad = DrillReport {
            read_gap_ms: 1001,
            lost_writes: 1,
            lost_period_ms: 20,
            stale_reads: 3,
            errors: [("TIMEOUT".to_owned(), 1)].into(),
            ..DrillReport::default()
        };
        assert_eq!(expect.missed(&bad).len(), 4);
        assert_eq!(expect.missed(&DrillReport { unwanted_writes: 1, ..DrillReport::default() }).len(), 1);
        assert!(DrillObjectives::default().missed(&bad).is_empty());
    }
}
