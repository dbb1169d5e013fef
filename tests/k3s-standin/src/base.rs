//! What the other modules need: settings, paths, log lines, certificates, HTTPS.

pub mod child; // starts programs that end with this one
pub mod clock; // the current time, as k3s writes it
pub mod faults; // faults that a test can switch on
pub mod front; // passes requests on to the real API server
pub mod http; // HTTPS client
pub mod keys; // the configuration keys of k3s
pub mod log; // log lines in the form of k3s
pub mod notify; // tells the service manager that k3s is ready
pub mod paths; // the paths of k3s's files
pub mod pki; // makes certificates and their authorities
pub mod settings; // reads config.yaml and flags
pub mod tls; // rustls configurations
pub mod unpack; // unpacks itself into the data directory
pub mod version; // the version that is shown
pub mod web; // HTTPS server
pub mod yaml; // YAML as JSON values
