//! Emulates the network latency between regions, for `--wan`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use meridian_rt::net::Dialer;
use meridian_topology::ClusterMap;
use meridian_topology::units::DurationSetting;
use tokio::sync::watch;

/// A symmetric table of round-trip times between regions.
#[derive(Clone, Debug)]
pub struct Wan {
    /// The times given by the user, which override the built-in ones.
    given: Arc<RoundTripTable>,
    longest: Duration,
}

/// A table of round-trip times is unreadable, malformed or incomplete.
#[derive(Debug, thiserror::Error)]
#[error("--wan: {0}")]
pub struct WanError(String);

/// The value of `--wan` that selects only the built-in round-trip times.
pub const KNOWN: &str = "known";
/// The round-trip time to a node whose region is not known yet.
const UNKNOWN_REGION_DELAY: Duration = Duration::from_nanos(1);

/// The well-known regions, each with the names that cloud providers use for it.
const REGIONS: [(&str, &[&str]); 8] = [
    ("us-east", &["us-east-1", "us-east-2", "us-east1", "eastus", "iad1", "iad", "cle1"]),
    ("us-west", &["us-west-1", "us-west-2", "us-west1", "westus", "sfo1", "sfo", "pdx1"]),
    ("eu-west", &["eu-west-1", "eu-west-2", "europe-west1", "westeurope", "dub1", "dub", "lhr1"]),
    ("eu-central", &["eu-central-1", "europe-west3", "fra1", "fra"]),
    ("ap-southeast", &["ap-southeast-1", "asia-southeast1", "southeastasia", "sin1", "sin"]),
    ("ap-northeast", &["ap-northeast-1", "asia-northeast1", "japaneast", "hnd1", "nrt"]),
    ("ap-south", &["ap-south-1", "asia-south1", "bom1", "bom"]),
    ("sa-east", &["sa-east-1", "southamerica-east1", "gru1", "gru"]),
];

/// Typical round-trip times between the well-known regions over the public clouds' own networks, in milliseconds. This
/// is the lower triangle of a matrix whose rows and columns are in the order of [`REGIONS`].
const MILLISECONDS: [&[u64]; 8] = [
    &[],
    &[62],
    &[68, 130],
    &[90, 150, 25],
    &[215, 170, 175, 160],
    &[148, 107, 205, 225, 70],
    &[190, 225, 123, 113, 60, 125],
    &[113, 172, 178, 203, 325, 257, 300],
];

/// The round trip between two well-known regions.
fn well_known(one: &str, other: &str) -> Option<Duration> {
    let place =
        |name: &str| REGIONS.iter().position(|(region, aliases)| *region == name || aliases.contains(&name));
    let one = place(one)?;
    let other = place(other)?;
    if one == other {
        Some(Duration::ZERO)
    } else {
        Some(Duration::from_millis(MILLISECONDS[one.max(other)][one.min(other)]))
    }
}

impl Wan {
    /// Parses the value of `--wan`: [`KNOWN`], `a:b=80ms,…`, or the path of a TOML file.
    ///
    /// # Errors
    /// Fails if the value is none of these, or if the round-trip time between two of `regions` is unknown.
    pub fn parse(table: &str, regions: &[String]) -> Result<Wan, WanError> {
        let given = match table {
            "" | KNOWN => BTreeMap::new(),
            inline if inline.contains('=') => parse_inline(inline)?,
            file => read(Path::new(file))?,
        };
        let mut wan = Wan { given: Arc::new(given), longest: Duration::ZERO };
        for one in regions {
            for other in regions {
                let Some(round_trip) = wan.round_trip(one, other) else {
                    return Err(WanError(unknown(one, other)));
                };
                wan.longest = wan.longest.max(round_trip);
            }
        }
        Ok(wan)
    }

    fn round_trip(&self, one: &str, other: &str) -> Option<Duration> {
        let given = |one: &str, other: &str| self.given.get(&(one.to_owned(), other.to_owned())).copied();
        let same = (one == other).then_some(Duration::ZERO);
        given(one, other).or_else(|| given(other, one)).or(same).or_else(|| well_known(one, other))
    }

    /// The longest round-trip time between the regions that the table was parsed for.
    pub fn longest(&self) -> Duration {
        self.longest
    }

    /// A dialer with the latencies of a process in `region`. `regions` maps each address to its region.
    pub fn dialer(&self, region: &str, regions: BTreeMap<String, String>) -> Dialer {
        let wan = self.clone();
        let from = region.to_owned();
        Dialer::direct().emulating(Arc::new(move |address: &str| {
            let to = regions.get(address).unwrap_or(&from);
            wan.round_trip(&from, to).unwrap_or_default()
        }))
    }

    /// Adds the latencies of a process in `region` to `dialer`. The regions of the other nodes come from the cluster
    /// map, which the caller passes to the second result once it has one.
    pub fn stretch(self, dialer: Dialer, region: &str) -> (Dialer, NodeRegions) {
        let places = NodeRegions { wan: self, region: region.to_owned(), map: Arc::default() };
        let known = places.clone();
        (dialer.emulating(Arc::new(move |address: &str| known.round_trip(address))), places)
    }
}

fn unknown(one: &str, other: &str) -> String {
    let names = REGIONS.map(|(region, _)| region).join(", ");
    format!(
        "the round-trip time between {one} and {other} is not known. Give it like {one}:{other}=80ms, or use well-known \
         regions: {names}"
    )
}

/// Looks up the regions of nodes in the cluster map, to find their emulated latency.
#[derive(Clone, Debug)]
pub struct NodeRegions {
    wan: Wan,
    /// The region of this process.
    region: String,
    map: Arc<OnceLock<watch::Receiver<Arc<ClusterMap>>>>,
}

impl NodeRegions {
    /// Uses `map` for all later lookups, and warns about regions whose round-trip time is unknown.
    pub fn follow(&self, map: watch::Receiver<Arc<ClusterMap>>) {
        let regions: BTreeSet<_> = map.borrow().nodes.values().map(|node| node.region.clone()).collect();
        for region in regions.iter().filter(|region| self.wan.round_trip(&self.region, &region.0).is_none()) {
            tracing::warn!("wan: {}", unknown(&self.region, &region.0));
        }
        self.map.get_or_init(|| map);
    }

    fn round_trip(&self, address: &str) -> Duration {
        let Some(map) = self.map.get() else { return UNKNOWN_REGION_DELAY };
        let map = map.borrow();
        match map.nodes.values().find(|node| node.address == address) {
            Some(node) => self.wan.round_trip(&self.region, &node.region.0).unwrap_or_default(),
            None => UNKNOWN_REGION_DELAY,
        }
    }
}

type RoundTripTable = BTreeMap<(String, String), Duration>;

fn parse_inline(text: &str) -> Result<RoundTripTable, WanError> {
    let wrong = |entry: &str| {
        WanError(format!("{entry:?} is not a round-trip time; write it like us-east:eu-west=80ms"))
    };
    let pairs = text.split(',').map(|entry| entry.split_once('=').ok_or_else(|| wrong(entry)));
    pairs.map(|pair| pair.and_then(|(regions, span)| entry(regions, span))).collect()
}

fn entry(regions: &str, span: &str) -> Result<((String, String), Duration), WanError> {
    let pair = regions.split_once(':');
    let (one, other) = pair.ok_or_else(|| {
        WanError(format!("{regions:?} is not a pair of regions; write it like us-east:eu-west"))
    })?;
    let span: DurationSetting = span.parse().map_err(|error| WanError(format!("{span:?}: {error}")))?;
    Ok(((one.trim().to_owned(), other.trim().to_owned()), span.0))
}

fn read(path: &Path) -> Result<RoundTripTable, WanError> {
    let name = path.display();
    let text = std::fs::read_to_string(path).map_err(|error| WanError(format!("{name}: {error}")))?;
    let table: BTreeMap<String, String> =
        toml::from_str(&text).map_err(|error| WanError(format!("{name}: {}", error.message())))?;
    table.iter().map(|(regions, span)| entry(regions, span)).collect()
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Format, NodeId, NodeInfo, NodeState, Region, Zone};

    use super::*;

    fn regions(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn well_known_regions_need_no_table() {
        let wan = Wan::parse(KNOWN, &regions(&["us-east", "us-west-2", "fra1"])).unwrap();
        assert_eq!(wan.longest(), Duration::from_millis(150));
        assert_eq!(well_known("iad1", "us-east"), Some(Duration::ZERO));
        assert_eq!(well_known("sa-east", "ap-southeast"), Some(Duration::from_millis(325)));
        for (one, row) in MILLISECONDS.iter().enumerate() {
            assert_eq!(row.len(), one, "the table is a triangle");
        }
    }

    #[test]
    fn own_regions_need_their_round_trips() {
        let names = regions(&["here", "there"]);
        let line = Wan::parse(KNOWN, &names).unwrap_err().to_string();
        assert!(line.contains("between here and there is not known"), "{line}");
        let wan = Wan::parse("there:here=30ms", &names).unwrap();
        assert_eq!(wan.longest(), Duration::from_millis(30));
        for bad in ["here:there=30", "here=30ms", "here:there=30ms,x", "/no/such/file"] {
            assert!(Wan::parse(bad, &names).is_err(), "{bad}");
        }
    }

    #[test]
    fn own_round_trips_count_over_the_well_known() {
        let wan = Wan::parse("us-east:eu-west=5ms", &regions(&["us-east", "eu-west"])).unwrap();
        assert_eq!(wan.longest(), Duration::from_millis(5));
    }

    #[test]
    fn distances_are_known_with_the_map() {
        let node = |id: u64, address: &str, region: &str| {
            let node = NodeInfo {
                id: NodeId(id),
                address: address.into(),
                region: Region(region.into()),
                zone: Zone("a".into()),
                client_address: String::new(),
                version: String::new(),
                generation: 1,
                format: Format::default(),
                state: NodeState::default(),
                secret: 0,
                listeners: BTreeMap::new(),
            };
            (node.id, node)
        };
        let nodes = [node(1, "a:1", "fra"), node(2, "b:1", "iad"), node(3, "c:1", "cellar")].into();
        let map = watch::Sender::new(Arc::new(ClusterMap { nodes, ..ClusterMap::default() }));
        let wan = Wan::parse(KNOWN, &regions(&["fra"])).unwrap();
        let (_, places) = wan.stretch(Dialer::direct(), "fra");
        assert_eq!(places.round_trip("b:1"), UNKNOWN_REGION_DELAY);
        places.follow(map.subscribe());
        let round_trips = ["a:1", "b:1", "c:1", "d:1"].map(|address| places.round_trip(address));
        assert_eq!(
            round_trips,
            [Duration::ZERO, Duration::from_millis(90), Duration::ZERO, UNKNOWN_REGION_DELAY]
        );
    }
}
