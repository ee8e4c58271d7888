//! Where a database lives, in JSON.

use std::collections::BTreeSet;

use meridian_topology::{Database, Placement, PlacementError, Region};
use serde_json::{Value, json};

use super::{Failed, fields::Fields};

/// A placement as it is asked for: what is left out stays as it is.
#[derive(Clone, Debug)]
pub(super) struct WantedPlacement {
    /// Empty: no home.
    home: Option<String>,
    survive: Option<String>,
    read_regions: Option<BTreeSet<String>>,
    voters: Option<u32>,
    spread: Option<u32>,
}

impl WantedPlacement {
    pub(super) fn read(mut fields: Fields) -> Result<WantedPlacement, Failed> {
        let no_home = fields.is_null("home").then(String::new);
        let wanted = WantedPlacement {
            home: fields.take("home")?.or(no_home),
            survive: fields.take("survive")?,
            read_regions: fields.take("read_regions")?,
            voters: fields.count("voters")?,
            spread: fields.count("spread")?,
        };
        fields.finish().map(|()| wanted)
    }

    pub(super) fn over(self, before: &Placement, spread: u32) -> Result<(Placement, u32), Failed> {
        let region = |name: String| Region(name.into());
        let survive = self.survive.map_or(Ok(before.survive), |word| word.parse());
        let placement = Placement {
            home: self
                .home
                .map_or_else(|| before.home.clone(), |home| (!home.is_empty()).then(|| region(home))),
            survive: survive.map_err(|error: PlacementError| Failed::bad_request(error))?,
            read_regions: self.read_regions.map_or_else(
                || before.read_regions.clone(),
                |regions| regions.into_iter().map(region).collect(),
            ),
            voters: self.voters.unwrap_or(before.voters),
        };
        Ok((placement, self.spread.unwrap_or(spread)))
    }
}

/// What there is, as it can be asked for.
pub(super) fn shown_placement(database: &Database) -> Value {
    let Placement { home, survive, read_regions, voters } = &database.placement;
    json!({
        "home": home.as_ref().map(ToString::to_string),
        "survive": survive.to_string(),
        "read_regions": read_regions.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "voters": voters,
        "spread": database.spread,
    })
}

/// What the document says of it.
pub(super) fn schema() -> Value {
    let (count, text) = (|| json!({ "type": "integer", "minimum": 0 }), || json!({ "type": "string" }));
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "home": { "type": ["string", "null"], "description": "The region where writes are fastest; null: none" },
            "survive": { "type": "string", "enum": ["zone", "region"] },
            "read_regions": { "type": "array", "items": text() },
            "voters": count(),
            "spread": count(),
        },
    })
}
