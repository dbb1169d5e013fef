//! Connects a route of `api` to the function that answers it: decodes the request, and encodes the reply.

use super::access::{RouteKind, authorize};
use super::answer::{Answer, OCTETS, failed, json, problem, refused};
use crate::api::route::{Download, ItemRoute, Route};
use crate::context::{Now, OperatorId, Requester};
use crate::core::Core;
use crate::core::operator::OperatorError;
use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;
use std::borrow::Cow;
use std::str::FromStr;

/// One request of an operator.
pub struct Call<'a> {
    pub core: &'a mut Core,
    pub now: Now,
    pub requester: &'a Requester,
    /// The part of the path that `*` stands for.
    pub segment: Option<&'a str>,
    pub body: &'a [u8],
}

impl Call<'_> {
    pub(super) fn operator(&self) -> OperatorId {
        OperatorId { key: self.requester.fingerprint() }
    }

    fn parse_segment<P: FromStr<Err: ToString>>(&self) -> Result<P, Answer> {
        P::from_str(self.segment.unwrap_or_default()).map_err(|error| problem(404, &error.to_string(), None))
    }

    fn parse_body<Q: DeserializeOwned + 'static>(&self) -> Result<Q, Answer> {
        // A route without a request accepts any body, also an empty one.
        let body = if TypeId::of::<Q>() == TypeId::of::<()>() { b"null" } else { self.body };
        serde_json::from_slice(body)
            .map_err(|error| problem(400, &format!("the body cannot be read: {error}"), None))
    }
}

/// A route with its handler. Its types were checked when it was created.
pub struct Endpoint {
    pub method: Method,
    /// The path, with `*` for one segment.
    pub pattern: Cow<'static, str>,
    handler: Box<Handler>,
}

type Handler = dyn Fn(&mut Call<'_>) -> Result<Answer, Answer> + Send + Sync;

impl Endpoint {
    /// Checks the operator's key for each request, so that a removal also applies to open connections.
    pub fn respond(&self, call: Call<'_>) -> Answer {
        let kind = RouteKind::of(&self.method, &self.pattern);
        match call.core.find_access(&call.requester.key).map(|access| authorize(access, kind)) {
            Err(error) => return failed(&error),
            Ok(Err(refusal)) => return problem(403, &refusal.message, refusal.hint.as_deref()),
            Ok(Ok(())) => {}
        }
        match call.core.teardown_phase() {
            Err(error) => failed(&error.into()),
            Ok(Some(_)) if kind == RouteKind::Change => refused(OperatorError::InTeardown),
            Ok(_) => self.respond_unchecked(call),
        }
    }

    /// For a command that has opened the store itself.
    pub(super) fn respond_unchecked(&self, mut call: Call<'_>) -> Answer {
        (self.handler)(&mut call).unwrap_or_else(|refusal| refusal)
    }
}

pub(super) fn handle<Q: DeserializeOwned + 'static, R: Serialize + 'static>(
    route: Route<Q, R>,
    act: fn(&mut Call<'_>, Q) -> Result<R, OperatorError>,
) -> Endpoint {
    let handler: Box<Handler> = Box::new(move |call| {
        let request = call.parse_body()?;
        Ok(json(&act(call, request).map_err(refused)?))
    });
    Endpoint { method: route.method, pattern: route.path, handler }
}

/// `act` also gets the name or number in the path.
pub(super) fn handle_item<P, Q, R>(
    route: ItemRoute<Q, R>,
    act: fn(&mut Call<'_>, P, Q) -> Result<R, OperatorError>,
) -> Endpoint
where
    P: FromStr<Err: ToString> + 'static,
    Q: DeserializeOwned + 'static,
    R: Serialize + 'static,
{
    let handler: Box<Handler> = Box::new(move |call| {
        let (item, request) = (call.parse_segment()?, call.parse_body()?);
        Ok(json(&act(call, item, request).map_err(refused)?))
    });
    Endpoint { method: route.method, pattern: route.pattern.into(), handler }
}

pub(super) fn handle_download(
    route: Route<(), Download>,
    act: fn(&mut Call<'_>) -> Result<Vec<u8>, OperatorError>,
) -> Endpoint {
    let handler: Box<Handler> = Box::new(move |call| {
        Ok(Answer { status: 200, content_type: OCTETS, body: act(call).map_err(refused)? })
    });
    Endpoint { method: route.method, pattern: route.path, handler }
}
