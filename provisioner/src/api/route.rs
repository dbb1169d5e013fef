//! A route ties a method and a path to the types of its request and reply, so that client and server cannot disagree.

use hyper::Method;
use std::borrow::Cow;
use std::fmt::Display;
use std::marker::PhantomData;

/// A route that takes a `Q` and returns an `R`, both as JSON. If `Q` is `()`, the server ignores the body.
pub struct Route<Q, R> {
    pub method: Method,
    pub path: Cow<'static, str>,
    types: PhantomData<fn(Q) -> R>,
}

impl<Q, R> Route<Q, R> {
    pub(super) const fn new(method: Method, path: &'static str) -> Self {
        Self { method, path: Cow::Borrowed(path), types: PhantomData }
    }

    /// The same route with the reply as plain JSON, which keeps the fields that only a newer server knows.
    pub fn untyped(self) -> Route<Q, serde_json::Value> {
        Route { method: self.method, path: self.path, types: PhantomData }
    }
}

/// A route whose path has a `*` in place of a node's name or a command's number.
pub struct ItemRoute<Q, R> {
    pub method: Method,
    pub pattern: &'static str,
    types: PhantomData<fn(Q) -> R>,
}

impl<Q, R> ItemRoute<Q, R> {
    pub(super) const fn new(method: Method, pattern: &'static str) -> Self {
        Self { method, pattern, types: PhantomData }
    }

    /// The route of one node or command.
    pub fn at(self, item: impl Display) -> Route<Q, R> {
        let path = self.pattern.replace('*', &item.to_string()).into();
        Route { method: self.method, path, types: PhantomData }
    }
}

/// Marks a reply that is a file, not JSON.
pub enum Download {}
