//! Decides which operator may use which route. A route that is not named here is for administrators only. Pure.

use crate::api::route::Route;
use crate::api::routes;
use hyper::Method;
use muster_protocol::hint::Hinted;
use muster_protocol::roster::Access;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteKind {
    /// What `muster status` and the web UI need.
    Status,
    /// It changes nothing, or is needed during a teardown.
    Administration,
    /// A teardown refuses it.
    Change,
}

impl RouteKind {
    pub(super) fn of(method: &Method, pattern: &str) -> Self {
        fn split<Q, R>(route: Route<Q, R>) -> (Method, std::borrow::Cow<'static, str>) {
            (route.method, route.path)
        }
        let status = [split(routes::STATUS), split(routes::UPTIME), split(routes::ROSTER)];
        let in_teardown = [
            split(routes::TEAR_DOWN),
            split(routes::REMOVE_OPERATOR),
            split(routes::THAW),
            split(routes::REGISTER_IMAGE),
        ];
        if status.iter().any(|(known, path)| known == method && path == pattern) {
            Self::Status
        } else if method == Method::GET
            || in_teardown.iter().any(|(known, path)| known == method && path == pattern)
        {
            Self::Administration
        } else {
            Self::Change
        }
    }
}

pub(super) fn authorize(access: Option<Access>, route: RouteKind) -> Result<(), Hinted> {
    match (access, route) {
        (Some(Access::Administrator), _) | (Some(Access::Reader), RouteKind::Status) => Ok(()),
        (Some(Access::Reader), RouteKind::Administration | RouteKind::Change) => Err(Hinted::new(
            "this operator key is read-only",
            "it allows muster status and muster ui; ask an administrator for anything else",
        )),
        (None, _) => Err(Hinted::new(
            "this operator key is not authorized",
            "an administrator can give you a new one with muster operator add",
        )),
    }
}
