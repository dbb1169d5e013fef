//! Posts to Slack or Discord what the cluster cannot report itself: dead nodes, lost quorum and rollbacks.

/// Decides which conditions are worth a message, and when. Pure.
mod incidents;
/// Turns a message into the request body of a service. Pure.
mod message;
/// Holds the webhook and the other parts, and saves their state.
pub mod notifier;
/// Remembers the reboots and shutdowns that an operator has ordered. Pure.
mod ordered_stops;
/// Sends one request to a webhook.
pub mod post;
/// Decides when a failed delivery is repeated. Pure.
pub mod retry;
/// Reads from the status what is wrong, and whether that was planned. Pure.
mod survey;
