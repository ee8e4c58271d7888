//! COMPAT: the former paths that the backup, export and drill commands still import. Delete this file with their last use.

pub(crate) mod admin {
    use std::time::Duration;

    use meridian_admin::{AdminStub, NodeClient, NodeLiveness};
    use meridian_rt::net::{Dialer, Pool};
    use meridian_topology::{AdminRole, ClusterMap};
    use tonic::{Response, Status};

    pub(crate) use crate::cluster::target::ClusterTarget as Target;
    use crate::failure::Failure;

    impl Target {
        pub(crate) fn admin(&self) -> Result<Admin, Failure> {
            Ok(Admin { address: self.address.clone(), node: self.connect()? })
        }
    }

    pub(crate) struct Admin {
        pub(crate) address: String,
        pub(super) node: NodeClient,
    }

    impl Admin {
        pub(crate) fn at(address: &str, dialer: &Dialer) -> Result<Admin, Failure> {
            Ok(Admin {
                address: address.to_owned(),
                node: NodeClient::new(address, &Pool::new(dialer.clone()))?,
            })
        }

        pub(crate) fn dialer(&self) -> &Dialer {
            self.node.pool().dialer()
        }

        pub(crate) fn client(&self) -> AdminStub {
            self.node.stub()
        }

        pub(crate) async fn call<T, F>(
            &self,
            timeout: Duration,
            call: impl FnOnce(AdminStub) -> F,
        ) -> Result<T, Failure>
        where
            F: Future<Output = Result<Response<T>, Status>>,
        {
            Ok(self.node.call(timeout, call).await?)
        }

        pub(crate) async fn require(&self, role: AdminRole, timeout: Duration) -> Result<(), Failure> {
            Ok(self.node.require(role, timeout).await?)
        }

        pub(crate) async fn survey(&self, timeout: Duration) -> Result<meridian_admin::Survey, Failure> {
            Ok(self.node.survey(timeout).await?)
        }

        pub(crate) async fn nodes(
            &self,
            timeout: Duration,
        ) -> Result<(ClusterMap, Vec<NodeLiveness>), Failure> {
            let survey = self.survey(timeout).await?;
            Ok((survey.map, survey.seen))
        }
    }
}

pub(crate) mod converge {
    use std::time::Duration;

    pub(crate) use meridian_admin::convergence::ChangeScope as Scope;
    use meridian_proto::admin::Review;
    use meridian_topology::ClusterMap;

    use crate::failure::Failure;

    pub(crate) async fn wait(
        admin: &super::admin::Admin,
        (unfinished, timeout): (&str, Option<Duration>),
        check: impl FnMut(&ClusterMap, &Review) -> Result<(Scope, bool), Failure>,
    ) -> Result<bool, Failure> {
        crate::cluster::wait::until_converged(&admin.node, unfinished, timeout, check).await
    }
}

pub(crate) mod status {
    use meridian_admin::status::StatusPoll;
    pub(crate) use meridian_admin::status::{ClusterStatus as View, NodeStatuses as Statuses};
    use meridian_rt::net::Dialer;
    use meridian_topology::ClusterMap;

    use crate::failure::Failure;

    pub(crate) async fn ask_all(
        addresses: &[String],
        dialer: &Dialer,
    ) -> Result<(ClusterMap, Statuses), Failure> {
        let poll =
            StatusPoll::run(&super::admin::Admin::at(&addresses[0], dialer)?.node, &addresses[1..]).await?;
        Ok((poll.map, poll.statuses))
    }
}

pub(crate) mod tls {
    pub(crate) use crate::security::tls::AdminAccess as Access;
}
