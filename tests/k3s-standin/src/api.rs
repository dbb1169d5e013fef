//! A small Kubernetes API: keeps objects as JSON in etcd, and answers the requests that Muster makes.

pub mod kinds; // kinds, plurals and paths
pub mod objects; // creates, reads, patches and deletes objects
pub mod routes; // answers HTTP requests
pub mod status; // error answers, as k3s and the API server write them
