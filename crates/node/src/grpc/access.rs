//! Authenticates and authorizes calls to a node's gRPC listener.
//!
//! A caller is identified by its certificate, an administrator token or the cluster secret. A caller without any of
//! them is admitted only while the secret is not required, and in protected mode only from this machine. A node requires the secret once the map shows that all
//! other nodes send it, so it can be enabled in a rolling restart.
//!
//! Over TLS, a caller without a certificate must have a token. No token has the rank of a node.

use std::sync::Arc;

use meridian_audit::Event;
use meridian_proto::meta;
use meridian_rt::net::{
    Bearer, sha256,
    tls::{Certificate, Remote},
};
use meridian_topology::{AdminRole, Author, ClusterMap, Epoch, Feature, NodeId};
use tonic::Request;

/// The cluster secrets of a process.
#[derive(Clone, Default)]
pub struct Secrets {
    /// The hashes of the accepted authorization headers; the first is the one that this process sends. Comparing
    /// hashes does not leak a secret through timing.
    accepted: Vec<String>,
    is_optional: bool,
}

impl Secrets {
    /// The first of `secrets` is sent, and all are accepted. As long as any node sets `is_optional`, no node requires
    /// a secret.
    pub fn new(secrets: &[&str], is_optional: bool) -> Secrets {
        let hash = |secret: &&str| sha256(Bearer::header_of_secret(secret).as_bytes());
        Secrets { accepted: secrets.iter().map(hash).collect(), is_optional }
    }

    /// The fingerprint published as [`NodeInfo::secret`](meridian_topology::NodeInfo::secret); 0 if the secret is
    /// unset or optional.
    pub(crate) fn fingerprint(&self) -> u32 {
        if self.is_optional { 0 } else { self.accepted.first().map_or(0, |hash| fingerprint(hash)) }
    }

    /// Whether `secret` is among those that are accepted.
    pub(crate) fn includes(&self, secret: &str) -> bool {
        self.accepted.contains(&sha256(Bearer::header_of_secret(secret).as_bytes()))
    }

    /// Whether this process has a secret.
    pub(crate) fn is_set(&self) -> bool {
        !self.accepted.is_empty()
    }

    /// Whether callers need a credential.
    pub(crate) fn are_required(&self, map: &ClusterMap, this: Option<NodeId>) -> bool {
        let others =
            map.nodes.values().filter(|node| Some(node.id) != this && !map.is_decommissioned(node.id));
        let others: Vec<u32> = others.map(|node| node.secret).collect();
        let is_accepted = |other: &u32| self.accepted.iter().any(|hash| fingerprint(hash) == *other);
        // If all other nodes agree on a different secret, this node has the wrong one. That must not turn its
        // authentication off.
        let is_agreed = others.iter().all(|other| *other != 0 && *other == others[0]);
        self.fingerprint() != 0
            && (map.epoch == Epoch(0) || others.is_empty() || map.format.has(Feature::AccessRules))
            && (is_agreed || others.iter().all(is_accepted))
    }
}

/// 16 bits of the hash, plus 1: enough to detect a mistyped secret, too few to help guess it.
fn fingerprint(hash: &str) -> u32 {
    u32::from_str_radix(&hash[..4], 16).expect("a hash has hexadecimal digits") + 1
}

/// The privilege level of a caller. Each rank includes the rights of the ranks before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CallerRank {
    Administrator(AdminRole),
    Node,
}

impl CallerRank {
    /// The rank of a certificate's holder; `None` if the certificate states an unknown role.
    fn of(certificate: &Certificate) -> Option<CallerRank> {
        match &certificate.role {
            Some(role) => role.parse().ok().map(CallerRank::Administrator),
            None if certificate.is_for_servers => Some(CallerRank::Node),
            None => Some(CallerRank::Administrator(AdminRole::Admin)),
        }
    }
}

/// When an administrator's credential is checked again, before the handler gets a part of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestCheck {
    /// Never: the call only reports, or the caller is a process of the cluster.
    None,
    /// Against this node's map.
    Local,
    /// Against a map that another node has confirmed within the lease.
    Leased,
}

/// The names of the service and of the method in the path of a call.
pub(super) fn method_of(path: &str) -> (&str, &str) {
    let (service, method) = path.rsplit_once('/').unwrap_or_default();
    (service.rsplit('.').next().unwrap_or_default(), method)
}

/// The minimum rank for the gRPC method at `path`. Only nodes may call methods that are not listed.
fn needed(path: &str) -> CallerRank {
    CallerRank::Administrator(match method_of(path) {
        (
            "AdminService",
            "Status" | "WatchMap" | "AwaitEpoch" | "ListDatabases" | "ListNodes" | "ListReplicas",
        )
        // `status` calls this to learn whether drills are allowed; the handler requires the admin role to inject a
        // fault.
        | ("AdminService", "Break")
        | ("AdminService", "KeyStatus")
        | ("AdminService", "ShardFence" | "Inspect" | "ListUsage" | "PredictPlacement")
        | ("AdminService", "PredictDrain" | "ListEvents" | "ListDecisions" | "BrowseBackups" | "ForecastSplit")
        | ("ExecService", "Statistics") => AdminRole::View,
        // A backup uses `Exec` to find leaders and to lock a database; the handler refuses it everything else.
        ("Copies", "Copy" | "Positions") | ("ExecService", "Exec") => AdminRole::Backup,
        (
            "AdminService",
            "Init" | "ChangeUsers" | "SetNodeState" | "ChangeDatabase" | "MoveDatabase" | "GoOnAlone",
        )
        | ("AdminService", "TransferLeader" | "Heal" | "RecordRestore" | "ProbeBackups" | "TestSetting")
        | ("Copies", "Changes" | "LastChange")
        | ("Consistency", "Check")
        | ("AdminService", "RotateKey" | "ReportUsage" | "ReportLoad" | "ReadAudit")
        | ("ExecService" | "PubSubService", _) => AdminRole::Admin,
        _ => return CallerRank::Node,
    })
}

/// Whether the gRPC method at `path` only reports.
pub(super) fn is_report(path: &str) -> bool {
    needed(path) == CallerRank::Administrator(AdminRole::View)
}

/// The credentials of one call.
#[derive(Clone)]
pub(crate) struct CallCredentials {
    pub(crate) remote: Remote,
    pub(crate) authorization: String,
    pub(crate) path: String,
    /// A role that the caller asks to be required of it, so that a long command fails at its start. Sent in
    /// [`Bearer::ROLE_HEADER`].
    pub(crate) role: Option<AdminRole>,
}

/// The authenticated caller, stored in the extensions of its request.
#[derive(Clone, Debug)]
pub(crate) struct GrpcCaller {
    rank: CallerRank,
    /// The caller's name in the audit log.
    name: Arc<str>,
    remote: Remote,
    /// The token or certificate of an administrator.
    author: Option<Arc<Author>>,
    /// The expiry of that token, in Unix milliseconds.
    pub(crate) expires_ms: Option<u64>,
}

/// The caller of a refused call, as far as it was identified, and the reason.
pub(crate) type CallRefusal = (GrpcCaller, String);

impl CallCredentials {
    /// Identifies the caller. Every refusal must be sent as `Unauthenticated`: a node that receives `PermissionDenied`
    /// concludes that it was removed from the cluster, and exits.
    ///
    /// # Errors
    /// If the credential is missing, wrong, revoked or expired.
    pub(crate) fn authenticate(
        &self,
        secrets: &Secrets,
        map: &ClusterMap,
        this: Option<NodeId>,
        now_ms: u64,
    ) -> Result<GrpcCaller, CallRefusal> {
        let mut caller = GrpcCaller::unnamed(self.remote.clone());
        let refuse = |caller, reason: &str| Err((caller, reason.to_owned()));
        if let Some(certificate) = &self.remote.certificate {
            caller.name = format!("certificate {}", certificate.name).into();
            if map.administrators.revoked.contains_key(&certificate.key) {
                return refuse(caller, "the certificate is revoked");
            }
            let Some(rank) = CallerRank::of(certificate) else {
                return refuse(caller, "the role in the certificate is unknown");
            };
            caller.rank = rank;
            caller.author =
                (rank != CallerRank::Node).then(|| Arc::new(Author::Certificate(certificate.key.clone())));
        }
        if let Some(token) = self.token() {
            let Some((name, role)) = map.administrators.authenticate(token, sha256, now_ms) else {
                return refuse(caller, "the token of the administrator is wrong, revoked or expired");
            };
            (caller.rank, caller.name) = (CallerRank::Administrator(role), name.into());
            caller.author = map.administrators.author(name).map(Arc::new);
            caller.expires_ms = map.administrators.tokens.get(name).and_then(|known| known.token.expires_ms);
        } else if self.remote.certificate.is_some() {
            return Ok(caller);
        } else if self.remote.is_tls {
            return refuse(
                caller,
                "the cluster needs a certificate or a token: set --node-cert and --node-key, or MERIDIAN_ADMIN_TOKEN",
            );
        } else if secrets.accepted.contains(&sha256(self.authorization.as_bytes())) {
            caller.name = "cluster secret".into();
        } else if secrets.are_required(map, this) {
            let reason = if self.authorization.is_empty() {
                "the cluster needs a credential: set MERIDIAN_ADMIN_TOKEN or --admin-token-file, or the cluster \
                 secret with --cluster-secret-file"
            } else {
                "the cluster secret is wrong"
            };
            return refuse(caller, reason);
        }
        Ok(caller)
    }

    /// Checks that an authenticated caller may make the call.
    ///
    /// # Errors
    /// If its rank is too low.
    pub(crate) fn authorize(&self, caller: GrpcCaller) -> Result<GrpcCaller, CallRefusal> {
        match needed(&self.path).max(CallerRank::Administrator(self.role.unwrap_or(AdminRole::View))) {
            needed if caller.rank >= needed => Ok(caller),
            CallerRank::Administrator(role) => Err((caller, format!("this needs the role {role}"))),
            CallerRank::Node => Err((caller, "only a node may do this".to_owned())),
        }
    }

    /// The administrator token, if the call has one.
    pub(crate) fn token(&self) -> Option<&str> {
        self.authorization.strip_prefix(Bearer::TOKEN_SCHEME)
    }

    /// The check of this call's request. Methods that are not listed get the strictest.
    pub(crate) fn request_check(&self, caller: &GrpcCaller) -> RequestCheck {
        match method_of(&self.path) {
            _ if caller.rank == CallerRank::Node => RequestCheck::None,
            _ if is_report(&self.path) => RequestCheck::None,
            // The meta group checks the authors of these.
            ("AdminService", "ChangeUsers" | "ChangeDatabase" | "MoveDatabase" | "SetNodeState") => {
                RequestCheck::Local
            }
            // These repair a node that reaches no other.
            ("AdminService", "Init" | "GoOnAlone" | "Heal") => RequestCheck::Local,
            _ => RequestCheck::Leased,
        }
    }
}

impl GrpcCaller {
    /// The caller of `request`. A request that did not come through the listener is from this process and has the rank
    /// of a node.
    pub(crate) fn of<T>(request: &Request<T>) -> GrpcCaller {
        request.extensions().get().cloned().unwrap_or_else(|| GrpcCaller::unnamed(Remote::default()))
    }

    fn unnamed(remote: Remote) -> GrpcCaller {
        GrpcCaller { rank: CallerRank::Node, name: "".into(), remote, author: None, expires_ms: None }
    }

    /// The message of a request, with its caller added to its `authors`.
    pub(crate) fn signed<T>(request: Request<T>, authors: fn(&mut T) -> &mut Vec<meta::Author>) -> T {
        let author = GrpcCaller::of(&request).author().cloned();
        let mut message = request.into_inner();
        authors(&mut message).extend(author.map(Into::into));
        message
    }

    /// The caller as the author of a change; `None` for a node.
    pub(crate) fn author(&self) -> Option<&Author> {
        self.author.as_deref()
    }

    /// Whether the caller has the credentials of a node.
    pub(crate) fn is_node(&self) -> bool {
        self.rank == CallerRank::Node
    }

    /// Whether the caller may change the cluster and its data.
    pub(crate) fn may_change(&self) -> bool {
        self.rank >= CallerRank::Administrator(AdminRole::Admin)
    }

    /// Whether the caller may see keys and values.
    pub(crate) fn may_read_data(&self) -> bool {
        self.rank >= CallerRank::Administrator(AdminRole::Backup)
    }

    pub(crate) fn remote(&self) -> &Remote {
        &self.remote
    }

    /// Removes password hashes from `databases`, unless the caller may back up the data anyway, and the secrets of
    /// live migrations, unless it may change them.
    pub(crate) fn redact<'d>(&self, databases: impl IntoIterator<Item = &'d mut meta::Database>) {
        if self.may_change() {
            return;
        }
        for database in databases {
            if let Some(runner) = database.live.as_mut().and_then(|live| live.runner.as_mut()) {
                runner.secret.clear();
            }
            if !self.may_read_data() {
                database.users.iter_mut().for_each(|user| user.rules.retain(|rule| !rule.starts_with(b"#")));
                database.last_users = None;
            }
        }
    }

    /// Like [`GrpcCaller::redact`], for a whole map.
    pub(crate) fn redact_map(&self, map: &mut meta::ClusterMap) {
        self.redact(&mut map.databases);
        map.revocations.take_if(|_| !self.may_change());
        if !self.may_change() {
            meridian_topology::ClusterSettings::hide_secrets(&mut map.settings);
        }
    }

    /// Builds the audit record for a command of this caller.
    pub(crate) fn event(&self, command: &str, database: &str, names: Vec<String>) -> Event {
        Event {
            user: self.name.to_string(),
            from: self.remote.address.map(|address| address.to_string()).unwrap_or_default(),
            via: "grpc",
            database: database.to_owned(),
            command: command.to_owned(),
            names,
            allowed: true,
            ..Event::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Administrator, Format, NodeInfo, Token};

    use super::*;

    const VOTE: &str = "/meridian.raft.v1.RaftService/Vote";
    const PATHS: [&str; 4] = [
        "/meridian.admin.v1.AdminService/Status",
        "/meridian.copies.v1.Copies/Copy",
        "/meridian.admin.v1.AdminService/ChangeDatabase",
        VOTE,
    ];

    fn map(secrets: &[u32]) -> ClusterMap {
        let node = |(id, secret): (u64, &u32)| {
            (NodeId(id), NodeInfo::from(meta::Node { id, secret: *secret, ..meta::Node::default() }))
        };
        let nodes = (2..).zip(secrets).map(node).collect();
        ClusterMap { epoch: Epoch(1), format: Format::NEWEST, nodes, ..ClusterMap::default() }
    }

    #[test]
    fn the_secret_is_required_once_all_other_nodes_send_it() {
        let secrets = Secrets::new(&["new", "old"], false);
        let [new, old, other] = ["new", "old", "other"].map(|one| Secrets::new(&[one], false).fingerprint());
        for (others, required) in [
            (&[][..], true),
            (&[new, 0], false),
            (&[0, 0], false),
            (&[new, old], true),
            (&[new, other], false),
            (&[other, other], true),
        ] {
            assert_eq!(secrets.are_required(&map(others), Some(NodeId(1))), required, "{others:?}");
        }
        assert!(!Secrets::new(&["new"], true).are_required(&map(&[new]), None));
    }

    #[test]
    fn every_credential_opens_the_calls_of_its_rank_and_no_others() {
        let secrets = Secrets::new(&["secret"], false);
        let mut map = map(&[]);
        for (role, expires_ms) in
            [(AdminRole::View, None), (AdminRole::Backup, None), (AdminRole::Admin, Some(10))]
        {
            let token = Token { expires_ms, ..Token::default() };
            map.administrators
                .tokens
                .insert(role.to_string(), Administrator { role, hash: sha256(b"x"), token });
        }
        map.administrators.revoked.insert("lost".to_owned(), String::new());
        let open = |authorization: &str, remote: &Remote, now_ms| {
            let is_open = |path: &&&str| {
                let remote = remote.clone();
                let authorization = authorization.to_owned();
                let path = path.to_string();
                let shown = CallCredentials { role: None, remote, authorization, path };
                shown
                    .authenticate(&secrets, &map, None, now_ms)
                    .and_then(|caller| shown.authorize(caller))
                    .is_ok()
            };
            PATHS.iter().filter(is_open).count()
        };
        let secret = Bearer::header_of_secret("secret");
        let plain = Remote::default();
        let anonymous = Remote { is_tls: true, ..Remote::default() };
        let by_header = ["", "Bearer view.y", "Bearer view.x", "Bearer backup.x", "Bearer admin.x", &secret];
        assert_eq!(by_header.map(|header| open(header, &plain, 0)), [0, 0, 1, 2, 3, 4]);
        assert_eq!(by_header.map(|header| open(header, &anonymous, 0)), [0, 0, 1, 2, 3, 0]);
        assert_eq!(open("Bearer admin.x", &plain, 10), 0);
        let certified = |(key, is_for_servers, role): (&str, bool, Option<&str>)| {
            let certificate =
                Certificate { name: "n".into(), key: key.into(), is_for_servers, role: role.map(Into::into) };
            open(&secret, &Remote { certificate: Some(Arc::new(certificate)), ..anonymous.clone() }, 0)
        };
        assert_eq!(
            [("lost", true, None), ("key", false, None), ("key", true, None)].map(certified),
            [0, 3, 4]
        );
        let with_role = ["later", "view", "backup", "admin"].map(|role| certified(("key", true, Some(role))));
        assert_eq!(with_role, [0, 1, 2, 3]);
    }

    #[test]
    fn tls_without_a_certificate_opens_nothing_even_if_no_secret_is_required() {
        let remote = Remote { is_tls: true, ..Remote::default() };
        let shown =
            CallCredentials { role: None, remote, authorization: String::new(), path: VOTE.to_owned() };
        assert!(shown.authenticate(&Secrets::default(), &map(&[]), None, 0).is_err());
    }
}
