//! `meridian usage`: shows a month's usage and cost per database.

use meridian_admin::{
    ClusterClient,
    usage::{UsageAmounts, UsageInterval, UsageQuery, UsageReport},
};
use meridian_topology::Month;

use crate::{
    cluster::target::ClusterTarget,
    failure::Failure,
    output::{self, columns, size},
    page::PageArguments,
    process,
};

#[derive(Debug, clap::Args)]
pub(crate) struct UsageArguments {
    /// Show only this database, even if it was dropped
    #[arg(long, value_name = "NAME")]
    db: Option<String>,
    /// Month in UTC, such as 2026-12. Defaults to the current one
    #[arg(long, value_name = "YYYY-MM")]
    month: Option<Month>,
    /// List each day or each hour
    #[arg(long, value_name = "month|day|hour", default_value = "month")]
    interval: UsageInterval,
    #[command(flatten)]
    page: PageArguments,
    /// Print CSV
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(crate) fn run(arguments: &UsageArguments) -> Result<(), Failure> {
    process::run_client(arguments.target.run(async |seed| {
        let query = UsageQuery {
            month: arguments.month,
            interval: arguments.interval,
            name: arguments.db.clone(),
            id: None,
            page: arguments.page.page()?,
        };
        let report = ClusterClient::from(seed.clone()).usage(&query).await?;
        match (arguments.json, arguments.csv) {
            (true, _) => output::print_json(&report),
            (false, true) => {
                output::print(&report.to_csv())?;
                for line in next_page(&report).iter() {
                    output::note(line);
                }
                Ok(())
            }
            (false, false) => output::print(&text(&report)),
        }
    }))
}

/// How to continue a report that is a page.
fn next_page(report: &UsageReport) -> Option<String> {
    if !report.has_more {
        return None;
    }
    let last = report.databases.iter().map(|database| &database.name).max()?;
    Some(format!("`--after {last}` lists the next"))
}

fn text(report: &UsageReport) -> String {
    let head = ["DATABASE", "COMMANDS", "IN", "OUT", "BETWEEN REGIONS", "MEMORY GB-H", "STORAGE GB-H"];
    let mut table =
        output::table(head.into_iter().chain(report.currency.iter().flat_map(|_| ["COST", "BUDGET"])));
    let mut add = |name: String, used: &UsageAmounts, budget: Option<String>| {
        let cells = [
            name,
            used.commands.to_string(),
            size(used.input_bytes),
            size(used.output_bytes),
            size(used.region_bytes),
            format!("{:.3}", used.memory_gb_hours),
            format!("{:.3}", used.storage_gb_hours),
        ];
        let cost = used.cost.map(|cost| [format!("{:.2}", cost.0.units()), budget.unwrap_or_default()]);
        table.push_record(cells.into_iter().chain(cost.into_iter().flatten()));
    };
    let has_projects = report.projects.iter().any(|one| !one.project.is_empty());
    let indent = if has_projects { "  " } else { "" };
    let mut databases = report.databases.iter().peekable();
    for project in &report.projects {
        match &*project.project {
            "" if !has_projects => {}
            "" => add("no project".to_owned(), &project.total, None),
            name => add(format!("project {name}"), &project.total, None),
        }
        while let Some(database) = databases.next_if(|database| database.project == project.project) {
            let name =
                format!("{indent}{}{}", database.name, if database.dropped { " (dropped)" } else { "" });
            add(name, &database.total, database.budget.map(|budget| budget.0.to_string()));
            database
                .periods
                .iter()
                .for_each(|period| add(format!("{indent}  {}", period.start), &period.amounts, None));
        }
    }
    add("total".to_owned(), &report.total, None);
    report.projected.iter().for_each(|projected| add("projected for the month".to_owned(), projected, None));
    let cost = report
        .currency
        .as_ref()
        .map_or_else(|| "`meridian prices set` adds the cost".to_owned(), |name| format!("cost in {name}"));
    let more = next_page(report).map(|line| format!("the total covers all databases; {line}\n"));
    format!("usage in {} (UTC); {cost}\n\n{}{}", report.month, columns(table), more.unwrap_or_default())
}
