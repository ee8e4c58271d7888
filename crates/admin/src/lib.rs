//! Administration of a cluster, for the command line, the HTTP API and the proxy.
