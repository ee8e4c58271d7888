//! `meridian prices`: sets, shows and removes the price list.

use meridian_admin::{ClusterClient, usage::PriceList};
use meridian_topology::{DatabaseChange, Money, Prices};
use tabled::builder::Builder;

use crate::{
    cluster::target::{ClusterTarget, apply_change},
    failure::Failure,
    output, process,
};

#[derive(Debug, clap::Args)]
pub(crate) struct PricesArguments {
    #[command(subcommand)]
    verb: PricesVerb,
}

#[derive(Debug, clap::Subcommand)]
enum PricesVerb {
    /// Set prices. Omitted options keep their values, which are 0 at first. Past months keep their prices
    Set(SetArguments),
    /// Show the price list
    Show(ShowArguments),
    /// Remove the price list. Budgets then have no effect
    Remove(ClusterTarget),
}

#[derive(Debug, clap::Args)]
struct SetArguments {
    /// Name of the currency. At first it is USD
    #[arg(long, value_name = "NAME", value_parser = PriceList::currency)]
    currency: Option<String>,
    /// Price of a million commands
    #[arg(long, value_name = "AMOUNT")]
    million_commands: Option<Money>,
    /// Price of a GB from clients
    #[arg(long, value_name = "AMOUNT")]
    input_gb: Option<Money>,
    /// Price of a GB to clients
    #[arg(long, value_name = "AMOUNT")]
    output_gb: Option<Money>,
    /// Price of a GB between regions
    #[arg(long, value_name = "AMOUNT")]
    region_gb: Option<Money>,
    /// Price of a GB of memory for an hour. Every replica counts
    #[arg(long, value_name = "AMOUNT")]
    memory_gb_hour: Option<Money>,
    /// Price of a GB on disk for an hour. Every replica counts
    #[arg(long, value_name = "AMOUNT")]
    storage_gb_hour: Option<Money>,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Debug, clap::Args)]
struct ShowArguments {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(crate) fn run(PricesArguments { verb }: &PricesArguments) -> Result<(), Failure> {
    let (PricesVerb::Set(SetArguments { target, .. })
    | PricesVerb::Show(ShowArguments { target, .. })
    | PricesVerb::Remove(target)) = verb;
    process::run_client(target.run(async |seed| {
        let before = ClusterClient::from(seed.clone()).map().await?.prices.clone();
        match verb {
            PricesVerb::Set(arguments) => {
                let prices = arguments
                    .applied_to(before.unwrap_or(Prices { currency: "USD".to_owned(), ..Prices::default() }));
                apply_change(seed, DatabaseChange::Prices(Some(prices.clone()))).await?;
                output::print(&text(&prices))
            }
            PricesVerb::Show(arguments) if arguments.json => {
                output::print_json(&before.as_ref().map(PriceList::from))
            }
            PricesVerb::Show(_) => {
                output::print(&before.as_ref().map_or_else(|| "there is no price list\n".to_owned(), text))
            }
            PricesVerb::Remove(_) => {
                apply_change(seed, DatabaseChange::Prices(None)).await?;
                output::print("removed\n")
            }
        }
    }))
}

impl SetArguments {
    fn applied_to(&self, before: Prices) -> Prices {
        Prices {
            currency: self.currency.clone().unwrap_or(before.currency),
            million_commands: self.million_commands.unwrap_or(before.million_commands),
            input_gb: self.input_gb.unwrap_or(before.input_gb),
            output_gb: self.output_gb.unwrap_or(before.output_gb),
            region_gb: self.region_gb.unwrap_or(before.region_gb),
            memory_gb_hour: self.memory_gb_hour.unwrap_or(before.memory_gb_hour),
            storage_gb_hour: self.storage_gb_hour.unwrap_or(before.storage_gb_hour),
        }
    }
}

fn text(prices: &Prices) -> String {
    let rows = [
        ("a million commands", prices.million_commands),
        ("a GB from clients", prices.input_gb),
        ("a GB to clients", prices.output_gb),
        ("a GB between regions", prices.region_gb),
        ("a GB-hour of memory", prices.memory_gb_hour),
        ("a GB-hour of storage", prices.storage_gb_hour),
    ];
    let rows =
        rows.into_iter().map(|(unit, price)| [unit.to_owned(), format!("{price} {}", prices.currency)]);
    output::columns(rows.collect::<Builder>())
}
