//! The full mode: runs upstream Kubernetes and containerd as child processes, where k3s has them built in.

pub mod addons; // applies what k3s brings along: CoreDNS and a RuntimeClass
pub mod containerd; // containerd's configuration (pure)
pub mod gpu; // offers a pretended GPU late, in place of NVIDIA's device plugin
pub mod host; // tells a container from a machine, and hides the host's sysctls from the kubelet
pub mod images; // imports the images, the last one after the kubelet's start
pub mod options; // the command lines and configuration files of the programs (pure)
pub mod programs; // finds, starts and watches the programs
pub mod routes; // routes to the pods of other nodes, in place of flannel
