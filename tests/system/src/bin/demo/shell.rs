//! `--hold`: writes a script that opens the operator's shell in the virtual LAN, and waits for Ctrl-C.

use netns::{Netns, stop};
use rig::clients::kubectl;
use rig::cluster::Cluster;
use rig::first_install::ADOPTED;
use rig::lan::address;
use rig::login::{quoted, write_script};
use rig::or_panic;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

pub(crate) fn hold(cluster: &Cluster) {
    let muster = cluster.dir.join("dist/muster");
    let wrapper = cluster.dir.join("muster.sh");
    let port = forward_loopback(cluster.lan.provisioner());
    let with_port = format!("case \"$*\" in ui*--port*) ;; ui*) set -- \"$@\" --port {port} ;; esac");
    or_panic(write_script(&wrapper, &format!("{with_port}\nexec {} \"$@\"", quoted(&muster))));
    or_panic(cluster.provisioner.use_program(&wrapper));
    let kubectl = kubectl::program().map_or_else(|| format!("ssh {} k3s kubectl", address(1)), quoted);
    or_panic(write_script(
        &cluster.provisioner.programs().join("kubectl"),
        &format!("exec {kubectl} \"$@\""),
    ));
    let enter = or_panic(cluster.provisioner.write_entrance(std::iter::empty()));

    let name = "dgx-spark-1";
    let address = address(ADOPTED[0]);
    println!(
        "\nThe cluster keeps running until Ctrl-C. For a shell in its LAN, run this as root in another terminal:\n"
    );
    println!("  {}\n", quoted(&enter));
    println!("Try `kubectl get nodes`, `muster status --watch`, `muster ui`, or");
    println!("`muster node remove {name} --wait` and then `muster adopt {name} --ssh admin@{address}`.");
    while stop::pause(Duration::from_secs(3600)).is_ok() {}
    stop::forget();
}

/// Passes a free port of this host's loopback on to the same port in the LAN, so that a browser reaches `muster ui`.
fn forward_loopback(inside: &Netns) -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("loopback has a free port");
    let at = listener.local_addr().expect("it is bound");
    let (accepted, browsers) = std::sync::mpsc::channel::<TcpStream>();
    thread::spawn(move || listener.incoming().flatten().try_for_each(|browser| accepted.send(browser)));
    inside.run(move || {
        for browser in browsers {
            if let Ok(page) = TcpStream::connect(at) {
                thread::spawn(move || {
                    thread::scope(|scope| {
                        scope.spawn(|| pass(&browser, &page));
                        pass(&page, &browser);
                    });
                });
            }
        }
    });
    at.port()
}

fn pass(mut from: &TcpStream, mut to: &TcpStream) {
    let _ended = std::io::copy(&mut from, &mut to);
    let _closed = to.shutdown(Shutdown::Write);
}
