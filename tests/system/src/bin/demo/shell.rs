//! `--hold`: writes a script that opens the operator's shell in the virtual LAN, and waits for Ctrl-C.

use netns::{Netns, stop};
use std::fs;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::thread;
use std::time::Duration;
use system_tests::lan::address;
use system_tests::programs;
use system_tests::site::Site;

pub(crate) fn hold(site: &Site) {
    let (tools, enter) = (site.login.programs(), site.folder.join("shell"));
    // `muster adopt` finds the agent beside `muster`.
    let muster = site.parts().join("muster");
    programs::strip("muster", &muster);
    let port = forward_loopback(site.lan.provisioner());
    let with_port = format!("case \"$*\" in ui*--port*) ;; ui*) set -- \"$@\" --port {port} ;; esac");
    script(&tools.join("muster"), &format!("{with_port}\nexec {} \"$@\"", quoted(&muster)));
    match site.kubectl_program() {
        Some(kubectl) => symlink(kubectl, tools.join("kubectl")).expect("the folder is ours"),
        None => script(&tools.join("kubectl"), &format!("exec ssh root@{} k3s kubectl \"$@\"", address(1))),
    }
    let operator = site.provisioner.command("env");
    let variables = operator
        .get_envs()
        .filter_map(|(name, value)| Some(format!(" {}={}", name.display(), quoted(value?))));
    // Without the user's own start-up files, which may set KUBECONFIG or PATH.
    script(
        &enter,
        &format!(
            "[ $# -gt 0 ] || set -- env 'PS1=demo# ' bash --norc\nexec ip netns exec {} env{} PATH={}:\"$PATH\" \"$@\"",
            site.lan.provisioner().name(),
            variables.collect::<String>(),
            quoted(&tools)
        ),
    );

    let (name, _, address) = site.kept.last().expect("the example has adopted machines");
    println!(
        "\nThe cluster keeps running until Ctrl-C. For a shell in its LAN, run this as root in another terminal:\n"
    );
    println!("  {}\n", quoted(&enter));
    println!("Try `kubectl get nodes`, `muster status --watch`, `muster ui`, or");
    println!("`muster node remove {name} --wait` and then `muster adopt {name} --ssh admin@{address}`.");
    while stop::pause(Duration::from_secs(3600)).is_ok() {}
    stop::forget();
}

fn script(file: &Path, text: &str) {
    fs::write(file, format!("#!/bin/sh\n{text}\n")).expect("the folder is ours");
    fs::set_permissions(file, PermissionsExt::from_mode(0o755)).expect("the file is ours");
}

/// One word for the shell.
fn quoted(text: impl AsRef<Path>) -> String {
    let text = text.as_ref().to_string_lossy();
    let is_plain = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-:".contains(letter));
    if is_plain { text.into_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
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
