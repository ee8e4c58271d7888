//! The flags that select a page of a list of databases.

use meridian_topology::DatabasePage;

use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct PageArguments {
    /// List only the databases whose name or project contains this text
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// List at most this many, in the order of their names [default: all]
    #[arg(long, value_name = "COUNT", value_parser = crate::config::count::<u32>)]
    count: Option<u32>,
    /// List only the databases whose names follow this one
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
}

impl PageArguments {
    pub(crate) fn page(&self) -> Result<DatabasePage, Failure> {
        if self.count == Some(0) {
            return Err(Failure::usage("--count must be at least 1"));
        }
        let [search, after] = [&self.search, &self.after].map(|text| text.clone().unwrap_or_default());
        Ok(DatabasePage { search, after, limit: self.count.unwrap_or(0) })
    }
}
