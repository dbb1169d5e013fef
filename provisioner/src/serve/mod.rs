//! The sockets: DHCP, TFTP, HTTP, the beacon and the TLS API. All are opened first, so that root's rights can
//! be dropped. Then each runs for ever. `boot` and `core` decide what is answered.

/// Which operator may use which route.
mod access;
/// The requests of agents.
mod agent_api;
/// Sends alerts to the webhook.
mod alert_delivery;
/// An answer of the API.
pub mod answer;
/// The TLS API on port 7480: who may connect, and who may ask what.
pub mod api;
/// Sends the beacon, and looks for a second provisioner.
pub mod beacon;
/// Decides what the sockets are bound to.
mod bindings;
/// Boot files and artifacts over HTTP.
pub mod boot_http;
/// Chooses which connection ends when a server is full.
mod connection_slots;
/// ProxyDHCP on 67 and 4011.
pub mod dhcp;
/// Connects a route to the function that answers it.
pub mod endpoint;
/// Passes what the boot servers saw to the core.
pub mod events;
/// Drops the capabilities that are not needed.
pub mod kernel;
/// Shares a recent snapshot of this host's network.
pub mod lan_watch;
/// Finds the MAC address behind a download.
mod neighbours;
/// Tells systemd when the service is ready.
pub mod notify;
/// The requests of operators.
pub mod operator_api;
/// Finds free ports, and the programs that hold the others.
pub mod ports;
/// Gives up root's rights once the ports are open.
pub mod privileges;
/// Starts and ends all of this for `muster serve`.
pub mod run;
/// The sockets of one port.
pub mod server_port;
/// Gives one request at a time access to the core.
pub mod shared;
/// Opens sockets, and sends through a chosen link.
mod sockets;
/// Boot files over TFTP.
pub mod tftp;
