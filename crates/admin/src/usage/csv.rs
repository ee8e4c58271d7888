//! Writes a usage report as CSV (RFC 4180) that is safe to open in a spreadsheet.

use super::{DatabaseUsage, UsageAmounts, UsageReport};

const HEADER: &str = "period,project,database,dropped,commands,input_bytes,output_bytes,region_bytes,memory_gb_hours,\
                      storage_gb_hours,cost,projected_cost,currency\r\n";

impl UsageReport {
    /// One row per database, or per database and period if the report has periods.
    pub fn to_csv(&self) -> String {
        let has_periods = self.databases.iter().any(|database| !database.periods.is_empty());
        let mut csv = HEADER.to_owned();
        for database in &self.databases {
            if !has_periods {
                csv += &self.row(&self.month, database, &database.total, database.projected.as_ref());
            }
            database
                .periods
                .iter()
                .for_each(|period| csv += &self.row(&period.start, database, &period.amounts, None));
        }
        csv
    }

    fn row(
        &self,
        period: &str,
        database: &DatabaseUsage,
        used: &UsageAmounts,
        projected: Option<&UsageAmounts>,
    ) -> String {
        let cost = |amounts: &UsageAmounts| amounts.cost.map(|cost| cost.0.to_string()).unwrap_or_default();
        let cells = [
            period.to_owned(),
            text(&database.project),
            text(&database.name),
            database.dropped.to_string(),
            used.commands.to_string(),
            used.input_bytes.to_string(),
            used.output_bytes.to_string(),
            used.region_bytes.to_string(),
            format!("{:.9}", used.memory_gb_hours),
            format!("{:.9}", used.storage_gb_hours),
            cost(used),
            projected.map(cost).unwrap_or_default(),
            text(self.currency.as_deref().unwrap_or_default()),
        ];
        cells.join(",") + "\r\n"
    }
}

/// A cell of text. An apostrophe keeps a spreadsheet from reading a formula, also after a semicolon, at which some
/// split a row.
fn text(text: &str) -> String {
    let starts_formula = |part: &str| {
        part.trim_start_matches(|one: char| one.is_whitespace() || one == '"')
            .starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
    };
    let parts: Vec<String> = text
        .split(';')
        .map(|part| if starts_formula(part) { format!("'{part}") } else { part.to_owned() })
        .collect();
    let text = parts.join(";");
    if text.contains([',', ';', '"', '\r', '\n']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_is_a_formula() {
        for (given, cell) in [
            ("web shop", "web shop"),
            ("=1+1", "'=1+1"),
            (" @SUM(A1)", "' @SUM(A1)"),
            ("-2,\"x\"", "\"'-2,\"\"x\"\"\""),
            ("a;+1", "\"a;'+1\""),
        ] {
            assert_eq!(text(given), cell);
        }
    }
}
