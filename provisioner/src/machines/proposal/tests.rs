use super::kata::NoKata;
use super::plan::Obstacle;
use super::table::{Hardware, MachineTable, NvidiaDriver, Purpose, Source};
use super::*;
use crate::api::recipe::GpuImage;
use crate::config::checked::{DiskRule, GPU_TAINT, Os, Topology};
use crate::config::parse;
use muster_protocol::class::Class;
use muster_protocol::ids::{Digest, Mac};
use muster_protocol::inventory::{Bus, Contents, Disk, DiskId};
use muster_protocol::keys::SecretKey;

pub(crate) const KATA: &str = "kata.version = '4.1.0'";

pub(crate) fn config_with(topology: &str, servers: u8, settings: &str) -> Config {
    let machine = |n| {
        format!(
            "[[machine]]\nname = 'mini-pc-{n}'\nclass = 'mini-pc'\nrole = 'server'\nmac = ['02:00:00:00:00:0{n}']\naddress = '10.0.0.2{n}/24'\n"
        )
    };
    let machines: String = (1..=servers).map(machine).collect();
    let text = format!(
        "cluster = {{ name = 'a', topology = '{topology}' }}\nprovisioner.interface = 'eth0'\nk3s.version = 'v1.36.3+k3s1'\n{settings}\n{machines}"
    );
    parse("t", &text).unwrap()
}

fn disk_named(name: &str, bus: Bus, empty: bool) -> Disk {
    Disk {
        name: name.into(),
        id: DiskId { wwn: None, serial: Some(name.into()), path: None, size_bytes: 64 << 30 },
        model: None,
        bus,
        removable: false,
        rotational: false,
        logical_block_bytes: 512,
        marker_order: None,
        changed_partitions: Vec::new(),
        contents: Some(Contents { empty, evidence: Digest([0; 32]), found: Vec::new(), busy: false }),
    }
}

pub(crate) fn table_of(config: Config, classes: &[Class]) -> MachineTable {
    let mut table = MachineTable::new(config, vec!["10.0.0.2/24".parse().unwrap()]);
    for (n, class) in (1..).zip(classes) {
        table.add_row(Hardware {
            source: Source::Netboot(SecretKey::from_seed([n; 32]).public().fingerprint()),
            class: *class,
            model: String::new(),
            macs: vec![Mac([2, 0, 0, 0, 1, n])],
            disks: vec![disk_named("nvme0n1", Bus::Nvme, true)],
            supports_kvm: Some(true),
        });
    }
    set_range(&mut table, "100-199");
    table
}

fn set_range(table: &mut MachineTable, range: &str) {
    table.set_dhcp_range(range).unwrap();
    table.free_addresses = candidate_addresses(&table.config, &table.own_addresses);
}

fn accept_table(table: &MachineTable) -> Config {
    let plan = table.plan();
    assert_eq!(plan.obstacles, []);
    parse("t", &plan.edit_file(&table.config.text).unwrap()).unwrap().usable("t", &[]).unwrap()
}

#[test]
fn the_defaults_give_three_servers_a_virtual_ip_the_gpu_taint_and_kata() {
    use Class::{DgxSpark, Generic, MiniPc, RtxHost};
    let classes = [RtxHost, MiniPc, MiniPc, DgxSpark, MiniPc, Generic, DgxSpark];
    let config = accept_table(&table_of(config_with("ha", 0, KATA), &classes));
    let servers: Vec<_> = config.servers().map(|it| format!("{} {}", it.name, it.address.unwrap())).collect();
    assert_eq!(servers, ["mini-pc-1 10.0.0.11/24", "mini-pc-2 10.0.0.12/24", "mini-pc-3 10.0.0.13/24"]);
    assert_eq!(config.k3s.moved_vip(), Some([10, 0, 0, 10].into()));
    assert_eq!(config.network.dhcp_pool, Some(([10, 0, 0, 100].into(), [10, 0, 0, 199].into())));
    assert_eq!(config.machines.len(), 7);
    for machine in &config.machines {
        assert_eq!(machine.sandbox, machine.class != RtxHost, "{}", machine.name);
        assert_eq!(machine.taints == [GPU_TAINT], machine.class == RtxHost, "{}", machine.name);
    }
}

#[test]
fn only_an_rtx_host_without_an_os_is_installed_with_the_driver() {
    let mut table = table_of(config_with("single", 1, ""), &[Class::RtxHost, Class::DgxSpark]);
    let accept = |table: &MachineTable| {
        let config = accept_table(table);
        assert_eq!(config.machines[1].taints, [GPU_TAINT]);
        assert_eq!(config.machines[2].os, Os::Keep, "a DGX Spark needs another driver");
        (config.machines[1].os, config.image.nvidia)
    };
    assert_eq!(accept(&table), (Os::Keep, None), "this host cannot build the driver");
    table.drivers.insert(GpuImage::RtxHost, NvidiaDriver::Buildable("595".into()));
    assert_eq!(accept(&table), (Os::Muster, Some("595".into())));
    table.rows[0].hardware.disks.push(disk_named("sda", Bus::Nvme, false));
    assert_eq!(accept(&table), (Os::Keep, None), "its other disk may have an OS");
    table.change("1 worker").unwrap();
    assert_eq!(accept(&table), (Os::Muster, Some("595".into())));
}

#[test]
fn only_a_spark_with_empty_disks_is_installed_and_the_file_says_experimental() {
    let accept = |settings, is_empty| {
        let mut table = table_of(config_with("single", 1, settings), &[Class::DgxSpark]);
        table.drivers.insert(GpuImage::Spark, NvidiaDriver::InImage("580".into()));
        table.rows[0].hardware.disks = vec![disk_named("nvme0n1", Bus::Nvme, is_empty)];
        accept_table(&table)
    };
    let installed = accept("", true);
    assert_eq!(installed.machines[1].os, Os::Muster);
    assert!(installed.text.contains("spark = \"580\"  # experimental\n"), "{}", installed.text);
    let adopted = accept("", false);
    assert_eq!((adopted.machines[1].os, adopted.image.spark), (Os::Keep, None));
    assert_eq!(accept("image = { kernel = 'backports' }", true).image.spark.unwrap(), "580");
    assert_eq!(accept("image.spark = '595'", true).image.spark.unwrap(), "595");
}

#[test]
fn a_key_in_the_file_does_not_prove_that_the_image_has_the_driver() {
    let config = config_with("single", 1, "image = { nvidia = '595', spark = '580' }");
    let plan = table_of(config, &[Class::RtxHost, Class::DgxSpark]).plan();
    assert!(plan.rows.iter().all(|row| row.purpose == Purpose::Adopt));
}

#[test]
fn the_proposed_roles_complete_the_chosen_ones() {
    for (topology, declared, change, roles) in [
        ("ha", 0, None, "s"),
        ("ha", 0, None, "sw"),
        ("ha", 0, None, "sssww"),
        ("ha", 2, None, "sw"),
        ("ha", 3, None, "ww"),
        ("single", 0, None, "swww"),
        ("single", 1, None, "w"),
        ("single", 1, None, "ssw"),
        ("single", 1, Some("1 worker"), "ww"),
        ("ha", 0, Some("1 worker"), "wsss"),
        ("ha", 0, Some("4 role server"), "ssws"),
        ("ha", 3, Some("2 server"), "ssw"),
    ] {
        let mut table = table_of(config_with(topology, declared, ""), &vec![Class::MiniPc; roles.len()]);
        change.into_iter().for_each(|change| table.change(change).unwrap());
        let config = accept_table(&table);
        let added = config.machines.iter().skip(declared.into());
        assert_eq!(added.map(|it| &it.role.word()[..1]).collect::<String>(), roles, "{topology} {declared}");
        assert_eq!(config.topology == Topology::Single, config.servers().count() == 1);
        assert_eq!(
            config.k3s.moved_vip(),
            (declared == 0).then_some([10, 0, 0, 10].into()),
            "only a new cluster gets a virtual IP"
        );
    }
}

#[test]
fn a_registration_in_the_file_stays() {
    let mut table = table_of(config_with("ha", 0, "k3s.registration = 'hosts'"), &[Class::MiniPc; 3]);
    assert!(table.change("vip 10.0.0.9").is_err());
    assert_eq!(accept_table(&table).k3s.registration.vip(), None);
}

#[test]
fn changes_reach_the_file_and_refused_ones_change_nothing() {
    let mut table = table_of(config_with("ha", 0, KATA), &[Class::MiniPc; 4]);
    table.rows[1].hardware.disks.push(disk_named("sda", Bus::Sata, false));
    for change in ["2 name nas", "2 address 10.0.0.11", "2 disk /dev/sda", "2 kata no", "4 skip", "vip none"]
    {
        table.change(change).unwrap();
    }
    let config = accept_table(&table);
    let nas = config.machine(&"nas".parse().unwrap()).unwrap();
    assert_eq!(nas.address, "10.0.0.11/24".parse().ok());
    assert_eq!(nas.disk, DiskRule::Serial("sda".into()));
    assert!(!nas.sandbox && !config.k3s.move_vip && config.machines.len() == 3);
    let refused = "0 skip,5 skip,1,n,1 name nas,1 name A_B,1 address 10.0.0.11,1 address 10.0.0.150,\
                   1 address 10.0.0.2,1 address 10.9.0.1,1 disk sda,vip 10.0.0.11,dhcp 199-100,dhcp,\
                   dhcp 10.9.0.1-10.9.0.9,1 replace nas";
    for change in refused.split(',') {
        assert!(table.change(change).is_err(), "{change}");
        assert_eq!(accept_table(&table), config, "{change}");
    }
}

#[test]
fn a_table_that_gives_no_working_cluster_has_an_obstacle() {
    let mut fourth_server = table_of(config_with("ha", 3, ""), &[Class::MiniPc]);
    fourth_server.change("1 server").unwrap();
    assert_eq!(fourth_server.plan().obstacles, [Obstacle::ServerCount(4)]);

    let mut table = table_of(config_with("ha", 0, ""), &[Class::MiniPc; 3]);
    set_range(&mut table, "10.0.0.1 - 10.0.0.251");
    assert_eq!(table.plan().obstacles, [Obstacle::NoFreeAddress]);
    table.change("vip 10.0.0.252").unwrap();
    set_range(&mut table, "200-254");
    assert!(matches!(table.plan().obstacles[..], [Obstacle::AddressTaken { .. }]));
}

#[test]
fn an_empty_disk_is_preferred_and_a_machine_without_a_disk_is_not_installed() {
    let mut table = table_of(config_with("ha", 3, ""), &[Class::MiniPc; 3]);
    table.rows[0].hardware.disks =
        vec![disk_named("nvme0n1", Bus::Nvme, false), disk_named("sda", Bus::Sata, true)];
    table.rows[1].hardware.disks.insert(0, disk_named("sda", Bus::Sata, true));
    table.rows[2].hardware.disks = vec![disk_named("sda", Bus::Usb, true)];
    let rules: Vec<_> = accept_table(&table).machines.into_iter().skip(3).map(|it| it.disk).collect();
    assert_eq!(rules, ["sda", "nvme0n1"].map(|serial| DiskRule::Serial(serial.into())));
    assert!(table.change("3 worker").is_err());
}

#[test]
fn a_machine_without_virtualization_gets_kata_only_on_request() {
    for (class, supports_kvm, expected) in [
        (Class::MiniPc, Some(false), Err(NoKata::NoVirtualization)),
        (Class::Generic, None, Err(NoKata::UnknownVirtualization)),
        (Class::MiniPc, None, Ok(())),
    ] {
        let mut table = table_of(config_with("ha", 0, KATA), &[class]);
        table.rows[0].hardware.supports_kvm = supports_kvm;
        assert_eq!(table.plan().rows[0].kata, expected);
        assert_eq!(accept_table(&table).machines[0].sandbox, expected.is_ok());
        table.change("1 kata yes").unwrap();
        assert!(accept_table(&table).machines[0].sandbox);
    }
}

#[test]
fn only_a_dead_node_is_replaced_and_only_on_request() {
    let mut table = table_of(config_with("ha", 3, ""), &[Class::MiniPc; 2]);
    table.dead_nodes = vec!["mini-pc-1".parse().unwrap()];
    assert!(table.plan().rows.iter().all(|row| row.purpose == Purpose::Worker));
    assert!(table.change("1 replace mini-pc-2").is_err());
    table.change("1 replace mini-pc-1").unwrap();
    assert!(table.change("2 replace mini-pc-1").is_err());
    assert_eq!(table.plan().replacement().unwrap().0.as_str(), "mini-pc-1");
    assert_eq!(accept_table(&table).machines.len(), 4);
}

#[test]
fn addresses_continue_those_of_the_file_and_avoid_the_dhcp_range() {
    for (servers, network, own, expected) in [
        (2, "", "10.0.0.23/24", Some("10.0.0.24/24")),
        (0, "gateway = '10.0.7.11'", "10.0.7.2/16", Some("10.0.7.12/16")),
        (0, "dhcp_pool = '10.0.0.2-10.0.0.200'", "10.0.0.2/24", Some("10.0.0.201/24")),
        (0, "", "10.0.0.130/25", Some("10.0.0.129/25")),
        (0, "gateway = '10.0.0.1', dhcp_pool = '10.0.0.2-10.0.0.254'", "10.0.0.2/24", None),
    ] {
        let config = config_with("ha", servers, &format!("network = {{ {network} }}"));
        let candidates = candidate_addresses(&config, &[own.parse().unwrap()]);
        assert_eq!(candidates.first().map(ToString::to_string).as_deref(), expected);
    }
}

#[test]
fn short_timers_are_proposed_only_for_a_new_cluster_whose_servers_all_have_nvme() {
    let is_fast = |table: &MachineTable| accept_table(table).k3s.fast_failover;
    let mut table = table_of(config_with("ha", 0, ""), &[Class::MiniPc; 4]);
    table.rows[3].hardware.disks = vec![disk_named("sda", Bus::Sata, true)];
    assert!(is_fast(&table), "a worker's disk does not count");
    table.rows.swap(0, 3);
    assert!(!is_fast(&table));
    table.change("failover fast").unwrap();
    assert!(is_fast(&table));

    let mut old_k3s = config_with("ha", 0, "");
    old_k3s.k3s.version = "v1.31.9+k3s1".into();
    for config in [config_with("single", 1, ""), config_with("ha", 0, "k3s.fast_failover = false"), old_k3s] {
        let mut table = table_of(config, &[Class::MiniPc; 3]);
        assert!(table.change("failover fast").is_err() && !is_fast(&table));
    }
}

#[test]
fn of_two_disks_with_data_the_former_system_disk_is_proposed() {
    let mut table = table_of(config_with("single", 1, ""), &[Class::MiniPc]);
    let former = Disk {
        marker_order: Some(muster_protocol::ids::Number::default()),
        ..disk_named("sda", Bus::Sata, false)
    };
    table.rows[0].hardware.disks = vec![disk_named("nvme0n1", Bus::Nvme, false), former];
    assert_eq!(table.system_disk(&table.rows[0]).unwrap().disk.name, "sda");
}

#[test]
fn a_reserved_address_in_the_dhcp_range_is_accepted_by_following_the_hint() {
    let mut table = table_of(config_with("single", 0, ""), &[Class::MiniPc]);
    table.change("dhcp 2-254").unwrap();
    assert!(table.change("1 address 10.0.0.20").unwrap_err().to_string().contains("dhcp none"));
    table.change("dhcp none").unwrap();
    table.change("1 address 10.0.0.20").unwrap();
}

#[test]
fn a_dhcp_range_may_be_written_as_routers_show_it() {
    let mut table = table_of(config_with("single", 0, ""), &[]);
    for typed in ["10.0.0.50 to 10.0.0.99", "10.0.0.50 ~ 99", "50–99", "10.0.0.50,10.0.0.99"] {
        table.change(&format!("dhcp {typed}")).unwrap();
        assert_eq!(
            table.config.network.dhcp_pool.take(),
            Some(([10, 0, 0, 50].into(), [10, 0, 0, 99].into()))
        );
    }
}
