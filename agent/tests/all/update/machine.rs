//! An installed machine with a firmware, and a PID 1 that only chooses its system.

use super::firmware::{Quirks, choose};
use crate::support::disk::{Kept, MemoryDisk, Random, is_zero};
use crate::support::lab::Lab;
use crate::support::tools::tool;
use crate::support::world::{CLUSTER, World, image, noise, pack};
use muster_agent::disk::marker::{read_marker, write_one};
use muster_agent::efi::bootentry::{Variables, is_trial_boot, remove_trial};
use muster_agent::init::slots;
use muster_agent::update::esp::{BootDirectory, Esp};
use muster_agent::update::slots::{Running, find_armed_trial, start_trial};
use muster_agent::update::steps::{Facts, SystemDisk};
use muster_protocol::build_id::BuildId;
use muster_protocol::ids::{Arch, Digest, InstanceId};
use muster_protocol::image::ImageIndex;
use muster_protocol::marker::Marker;
use muster_protocol::slot::SlotId;
use muster_protocol::system::{OtherState, SystemId, SystemsSeen};
use muster_protocol::wire;
use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;

pub const KERNEL: &str = "6.12.48+deb13-amd64";

#[derive(Debug, Clone)]
pub struct System {
    pub id: SystemId,
    pub root: Vec<u8>,
    pub uki: Vec<u8>,
    pub kernel: String,
}

/// Everything that the provisioner has.
pub struct Catalog {
    pub world: World,
    /// The first one is installed.
    pub systems: Vec<System>,
}

impl Catalog {
    /// Its first boot image has no build ID, as those of the first release.
    pub fn of_first_release(block_bytes: u32) -> Self {
        let world = World::for_blocks_of(block_bytes);
        let id = SystemId { image: world.order.image, uki: world.order.uki };
        let (root, uki) = (world.image.clone(), world.artifacts[&id.uki].clone());
        Self { world, systems: vec![System { id, root, uki, kernel: KERNEL.into() }] }
    }

    pub fn new(block_bytes: u32) -> Self {
        let mut catalog = Self::of_first_release(block_bytes);
        catalog.systems.clear();
        let first = catalog.add(0, 0, KERNEL);
        let order = &mut catalog.world.order;
        (order.image, order.uki, order.uki_bytes) = (first.id.image, first.id.uki, first.uki.len() as u64);
        catalog
    }

    /// The same numbers give the same root or boot image.
    pub fn add(&mut self, root: u8, uki: u8, kernel: &str) -> System {
        let build = BuildId { id: Digest([uki; 32]), kernel_release: kernel.into() };
        let uki = [build.line().into_bytes(), noise(70_001 + 9000 * usize::from(uki), uki.into())].concat();
        self.add_with(root, uki, kernel, |_| {})
    }

    pub fn add_with(
        &mut self,
        n: u8,
        uki: Vec<u8>,
        kernel: &str,
        change: impl Fn(&mut ImageIndex),
    ) -> System {
        let frame = self.world.sizes.frame;
        let mut root = image(4 * frame as usize + 4096);
        root.iter_mut().filter(|byte| **byte != 0).for_each(|byte| *byte += n);
        root.rotate_left(frame as usize * usize::from(n % 4));
        let (index, blob) = pack(&root, frame);
        let mut index: ImageIndex = wire::decode(&index).unwrap();
        (index.version, index.built_at) = (format!("v{n}"), Some(1000 + u64::from(n)));
        index.kernel_release = kernel.into();
        change(&mut index);
        let index = wire::encode(&index);
        let id = SystemId { image: Digest::of(&index), uki: Digest::of(&uki) };
        self.world.artifacts.extend([index, blob, uki.clone()].map(|bytes| (Digest::of(&bytes), bytes)));
        self.systems.push(System { id, root, uki, kernel: kernel.into() });
        self.systems.last().unwrap().clone()
    }

    /// A machine that runs the first system.
    pub fn install(&self, block_bytes: u32) -> Machine<'_> {
        let mut lab = Lab::new(&self.world, MemoryDisk::new(self.world.order.disk.size_bytes, block_bytes));
        lab.run().unwrap();
        let running =
            Running { boot: InstanceId([0; 8]), slot_id: SlotId::A, image: Digest([0; 32]), build_id: None };
        let mut machine =
            Machine { catalog: self, lab, running, has_variables: true, quirks: Quirks::default() };
        machine.restart();
        machine
    }
}

pub struct Machine<'a> {
    catalog: &'a Catalog,
    pub lab: Lab<'a>,
    pub running: Running,
    pub has_variables: bool,
    pub quirks: Quirks,
}

impl Machine<'_> {
    pub fn copy(&self) -> Self {
        let lab =
            Lab { firmware: self.lab.firmware.clone(), ..Lab::new(self.lab.world, self.lab.disk.copy()) };
        Self { lab, ..*self }
    }

    pub fn with<T>(
        &mut self,
        work: impl FnOnce(&mut SystemDisk<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let facts = Facts {
            cluster: CLUSTER,
            arch: Arch::X86_64,
            sizes: self.lab.world.sizes,
            running: self.running,
        };
        let mut disk = self.lab.disk.clone();
        let variables = self.has_variables.then_some(&mut self.lab as &mut dyn Variables);
        work(&mut SystemDisk::open(&mut disk, variables, facts)?)
    }

    pub fn write(&mut self, to: &System) -> anyhow::Result<()> {
        let mut source = Lab { corrupt: self.lab.corrupt, ..Lab::new(self.lab.world, self.lab.disk.clone()) };
        self.with(|disk| disk.write(to.id, to.uki.len() as u64, &mut source, &mut |_, _| {}))
    }

    pub fn switch(&mut self, to: &System) -> anyhow::Result<()> {
        self.with(|disk| disk.check_switch(to.id).and_then(|how| disk.switch(how, 60)))
    }

    pub fn confirm(&mut self) -> anyhow::Result<()> {
        self.with(|disk| disk.confirm())
    }

    /// From wherever it is to this system, confirmed.
    pub fn update(&mut self, to: &System) {
        if !self.seen().on_trial {
            self.write(to).unwrap();
            self.switch(to).unwrap();
            self.restart();
        }
        self.confirm().unwrap();
        assert_eq!((self.seen().running.id, self.seen().on_trial), (to.id, false));
    }

    pub fn marker(&self) -> Marker {
        read_marker(&mut self.lab.disk.clone()).unwrap().unwrap()
    }

    pub fn seen(&self) -> SystemsSeen {
        self.running.summarize(&self.marker(), None).unwrap()
    }

    pub fn other(&self) -> Option<(SystemId, OtherState)> {
        self.seen().other.map(|other| (other.system.id, other.state))
    }

    /// Boots from the disk, and starts the node service. Returns the system, which is complete.
    pub fn restart(&mut self) -> SystemId {
        self.lab.disk.power_on(Kept::Nothing, &mut Random(0));
        let uki = self.firmware();
        self.start(&uki)
    }

    /// The boot image that the firmware starts. It consumes `BootNext`.
    pub fn firmware(&mut self) -> Vec<u8> {
        let (mut disk, variables) = (self.lab.disk.clone(), &mut self.lab.firmware);
        let plan = self.lab.world.plan(muster_agent::disk::device::Disk::block_bytes(&disk));
        let mut esp = Esp::open(&mut disk, &plan.esp).unwrap();
        let mut name = esp.uki_name(BootDirectory::Default).unwrap().unwrap();
        if let Some(text) = choose(variables, self.quirks).filter(|text| text.contains("Muster trial")) {
            name = esp.uki_name(BootDirectory::Inactive).unwrap().unwrap();
            assert!(text.contains(&format!("\\EFI\\MUSTER\\{name}.efi")), "{text}");
        }
        esp.read(&name).unwrap()
    }

    /// Starts this boot image, from wherever it came.
    pub fn start(&mut self, uki: &[u8]) -> SystemId {
        let systems = &self.catalog.systems;
        let kernel = &systems.iter().find(|system| system.uki == uki).expect("a whole boot image").kernel;
        let build_id = BuildId::find(uki).map(|build| build.id);
        let boot = InstanceId((u64::from_le_bytes(self.running.boot.0) + 1).to_le_bytes());
        let mut marker = self.marker();
        let slot_id = slots(&marker, kernel, build_id)[0];
        let trial = find_armed_trial(&marker, kernel, build_id).cloned();
        if is_trial_boot(&mut self.lab) {
            assert!(trial.is_some(), "the firmware tries what the marker does not");
            remove_trial(&mut self.lab).unwrap();
        }
        let image = trial.as_ref().map_or_else(|| marker.slot(slot_id).unwrap(), |trial| &trial.slot).image;
        if trial.is_some() {
            start_trial(&mut marker, boot);
            write_one(&mut self.lab.disk, marker).unwrap();
        }
        self.running = Running { boot, slot_id, image, build_id };
        let id = SystemId { image, uki: Digest::of(uki) };
        let system =
            systems.iter().find(|system| system.id == id).expect("root and boot image of one system");
        let start = self.lab.world.plan(512).slots[slot_id].bytes.start;
        assert!(self.lab.disk.get(start, system.root.len()) == system.root, "the root is not complete");
        assert_eq!((self.seen().running.id, self.seen().on_trial), (id, trial.is_some()));
        if trial.is_none() {
            self.with(|disk| disk.settle()).unwrap();
        }
        self.lab.disk.power_on(Kept::Nothing, &mut Random(0));
        id
    }

    /// The ESP as a file for other tools.
    pub fn esp_file(&self) -> tempfile::NamedTempFile {
        let (file, part) = (tempfile::NamedTempFile::new().unwrap(), self.lab.world.plan(512).esp.bytes);
        file.as_file().set_len(part.end - part.start).unwrap();
        for (number, block) in self.lab.disk.within(part.clone()) {
            file.as_file().write_all_at(&block, number * 4096 - part.start).unwrap();
        }
        file
    }

    /// Lets another tool change the ESP.
    pub fn change_esp(&self, program: &str, args: &[&str]) {
        let (file, start) = (self.esp_file(), self.lab.world.plan(512).esp.bytes.start);
        tool(program, &[&["-i", file.path().to_str().unwrap()], args].concat());
        let bytes = std::fs::read(file.path()).unwrap();
        for (number, block) in (0..).zip(bytes.chunks(4096)).filter(|(_, block)| !is_zero(block)) {
            self.lab.disk.put(start + number * 4096, block);
        }
    }

    /// The digests of the files in these directories, as mtools reads them.
    pub fn files(&self, folders: &[&str]) -> BTreeMap<String, Digest> {
        let (esp, out) = (self.esp_file(), tempfile::tempdir().unwrap());
        tool(
            "mcopy",
            &["-s", "-n", "-i", esp.path().to_str().unwrap(), "::EFI", out.path().to_str().unwrap()],
        );
        let mut found = BTreeMap::new();
        for folder in folders {
            for file in std::fs::read_dir(out.path().join("EFI").join(folder)).into_iter().flatten().flatten()
            {
                let digest = Digest::of(&std::fs::read(file.path()).unwrap());
                assert!(found.insert((*folder).to_owned(), digest).is_none(), "two files in {folder}");
            }
        }
        found
    }

    /// `fsck.fat` finds nothing, and mtools find these boot images.
    pub fn check_esp(&self, default: &System, inactive: &System) {
        let esp = self.esp_file();
        let said = tool("fsck.fat", &["-n", esp.path().to_str().unwrap()]);
        assert_eq!(said.lines().count(), 2, "{said}");
        let wanted = [("Linux".into(), default.id.uki), ("MUSTER".into(), inactive.id.uki)];
        assert_eq!(self.files(&["Linux", "MUSTER"]), wanted.into());
    }
}
