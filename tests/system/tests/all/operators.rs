//! A reader and a second administrator, with today's programs and with those of a release that knows no readers.

use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::programs::{built, old_release};
use rig::provisioner::Provisioner;
use rig::wait::LIMIT;

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_reader_is_a_stranger_to_de19932f_and_a_removal_reaches_its_agent() {
    let old = old_release("de19932f").unwrap();
    let mut cluster = Cluster::new(Mode::Seeded, Config::new(1, 1));
    // The server has the kubeconfig.
    cluster.containers[0].agent = old.join("muster-agent");
    let owner = &cluster.provisioner;
    let run = |host: &Provisioner, line: &str, code| {
        let mut command = host.muster(&line.split(' ').collect::<Vec<_>>());
        command.env_remove("MUSTER_SERVER").current_dir(&cluster.dir);
        let output = host.finish(line, command, LIMIT).unwrap();
        let text = output.stdout + &output.stderr;
        println!("$ muster {line}\n{text}");
        assert_eq!(output.code, Some(code));
        text
    };
    cluster.power_on();
    run(owner, "status --wait", 0);
    assert!(
        run(owner, "operator add rita --read-only --server 127.0.0.1", 0).contains("mini-pc-1 is too old")
    );
    run(owner, "operator add bob", 0);
    let [rita, bob] = ["rita", "bob"].map(|name| {
        let laptop = Provisioner::new(cluster.dir.join(name), &owner.netns, &built("muster")).unwrap();
        assert!(run(&laptop, &format!("operator import lab-{name}.operator"), 0).contains("10.77.0.1:7480"));
        laptop
    });
    // A roster with bob also has rita.
    run(&bob, "status --lan --wait", 0);
    run(&bob, "node logs mini-pc-1", 0);

    owner.stop();
    let seen = rita.try_status().unwrap();
    assert!(seen.is_ready("mini-pc-4"));
    assert_eq!(seen.machine("mini-pc-1").unwrap().state.as_deref(), Some("silent"));
    assert!(run(&rita, "kubeconfig", 4).contains("limited to operators in the roster"));
    assert!(run(&rita, "node logs mini-pc-4", 4).contains("read-only"));

    owner.try_serve_with(owner.command(old.join(format!("muster-{}", std::env::consts::ARCH)))).unwrap();
    run(&rita, "admission close", 4);
    run(&bob, "admission close", 0);
    owner.stop();
    owner.serve();
    run(&rita, "status --wait", 0);

    cluster.machine(4).power_off();
    assert!(run(owner, "operator remove bob", 6).contains("accept that key: mini-pc-4\n"));
    owner.stop();
    assert!(run(&bob, "kubeconfig", 4).contains("limited to operators in the roster"));
}
