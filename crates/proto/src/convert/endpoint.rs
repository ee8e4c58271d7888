//! Converts the public endpoints of a region to and from their message.

use meridian_topology::{Endpoint, EndpointProtocol, Region, RegionEndpoints};

use super::InvalidField;
use crate::meta;

impl meta::RegionEndpoints {
    /// Builds the message for the endpoints of `region`.
    pub fn of(region: &Region, endpoints: &RegionEndpoints) -> meta::RegionEndpoints {
        let encode = |endpoint: &Endpoint| meta::Endpoint {
            tls: endpoint.tls,
            host: endpoint.host.to_string(),
            port: endpoint.port.into(),
        };
        meta::RegionEndpoints {
            region: region.to_string(),
            redis: endpoints.redis.as_ref().map(encode),
            http: endpoints.http.as_ref().map(encode),
        }
    }

    /// The region and its endpoints.
    ///
    /// # Errors
    /// If a host or a port is invalid.
    pub fn parsed(self) -> Result<(Region, RegionEndpoints), InvalidField> {
        let decode = |endpoint: meta::Endpoint, protocol| {
            let port = u16::try_from(endpoint.port).ok().filter(|port| *port != 0);
            Ok::<_, InvalidField>(Endpoint {
                protocol,
                tls: endpoint.tls,
                host: endpoint.host.parse().map_err(|_| InvalidField::at("Endpoint.host"))?,
                port: port.ok_or(InvalidField::at("Endpoint.port"))?,
            })
        };
        let endpoints = RegionEndpoints {
            redis: self.redis.map(|endpoint| decode(endpoint, EndpointProtocol::Redis)).transpose()?,
            http: self.http.map(|endpoint| decode(endpoint, EndpointProtocol::Http)).transpose()?,
        };
        Ok((Region(self.region.as_str().into()), endpoints))
    }
}
