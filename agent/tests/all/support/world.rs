//! An order, an image and boot files that are small enough for thousands of installs.

use super::disk::Random;
use crate::cluster::{Cluster, a_marker};
use muster_agent::disk::plan::{Plan, Sizes, plan};
use muster_agent::install::choose::Candidate;
use muster_agent::install::failed::Failed;
use muster_agent::install::run::{Env, Event, Job, run};
use muster_protocol::class::Class;
use muster_protocol::data_disk::DataDisk;
use muster_protocol::ids::{Arch, ClusterId, Digest, Number};
use muster_protocol::image::{Frame, ImageIndex, Stored};
use muster_protocol::inventory::{self, Bus, DiskId};
use muster_protocol::keys::SecretKey;
use muster_protocol::manifest::Manifest;
use muster_protocol::marker::{Marker, MarkerState};
use muster_protocol::order::{Order, Wipe};
use muster_protocol::roster::Roster;
use muster_protocol::signed::{Recipient, SignedBy, Verified};
use muster_protocol::sync::ClaimAnswer;
use muster_protocol::wire;
use std::collections::BTreeMap;
use std::sync::Mutex;

pub const CLUSTER: ClusterId = ClusterId([9; 16]);
pub const MIB: u64 = 1 << 20;

/// The smallest layout with all partitions. FAT32 alone needs 33 MiB.
pub const SMALL: Sizes =
    Sizes { esp: 34 * MIB, slot: MIB, data_min: MIB, edge: 64 << 10, samples: 16, frame: 16 << 10 };
pub const DISK_BYTES: u64 = 42 * MIB;
/// With 4 KiB blocks FAT32 needs 257 MiB.
pub const SMALL_4KN: Sizes = Sizes { esp: 264 * MIB, ..SMALL };
pub const DISK_BYTES_4KN: u64 = 272 * MIB;

/// Everything that a cluster has signed and published for one node.
pub struct World {
    pub cluster: Cluster,
    pub key: SecretKey,
    pub artifacts: BTreeMap<Digest, Vec<u8>>,
    pub image: Vec<u8>,
    pub order: Order,
    pub data_disks: Vec<DataDisk>,
    pub sizes: Sizes,
    signed: Mutex<Option<(Verified<Order>, ClaimAnswer)>>,
}

impl World {
    pub fn new() -> Self {
        Self::with_image(&image(10 * SMALL.frame as usize + 8192), SMALL.frame)
    }

    pub fn for_blocks_of(block_bytes: u32) -> Self {
        let mut world = Self::new();
        if block_bytes == 4096 {
            world.sizes = SMALL_4KN;
            world.order.disk.size_bytes = DISK_BYTES_4KN;
        }
        world
    }

    pub fn with_image(raw: &[u8], frame: u64) -> Self {
        let cluster = Cluster::new();
        let key = SecretKey::from_seed([3; 32]);
        let (index, blob) = pack(raw, frame);
        let (loader, uki) = (noise(10_000, 7), noise(30_001, 8));
        let order = Order {
            number: number(5),
            node: "mini-pc-1".parse().unwrap(),
            key: key.public().fingerprint(),
            class: Class::MiniPc,
            detected: None,
            disk: disk_id(DISK_BYTES),
            wipe: Wipe::OnlyEmpty,
            replaces: None,
            former_name: None,
            image: Digest::of(&index),
            uki: Digest::of(&uki),
            uki_bytes: uki.len() as u64,
            loader: Digest::of(&loader),
            loader_bytes: loader.len() as u64,
            expires_at: 1_800_000_000,
        };
        let artifacts = [index, blob, loader, uki].map(|bytes| (Digest::of(&bytes), bytes)).into();
        Self {
            cluster,
            key,
            artifacts,
            image: raw.to_vec(),
            order,
            data_disks: Vec::new(),
            sizes: SMALL,
            signed: Mutex::default(),
        }
    }

    /// The verified order and the answer to its claim. They are signed again only after the order has changed.
    pub fn signed(&self) -> (Verified<Order>, ClaimAnswer) {
        let mut kept = self.signed.lock().unwrap();
        kept.take_if(|(order, _)| *order.get() != self.order);
        let by = SignedBy::Online(&self.cluster.trust);
        let order = || self.cluster.sign(&self.order).verify(by, &Recipient::default()).unwrap();
        kept.get_or_insert_with(|| (order(), self.held())).clone()
    }

    /// Runs the installer under this order.
    pub fn install(
        &self,
        env: &mut dyn Env,
        workers: usize,
        report: &mut dyn FnMut(Event),
    ) -> Result<(), Failed> {
        let (order, trust, now) = (&self.signed().0, &self.cluster.trust, Some(1_750_000_000));
        let job = Job { order, trust, key: &self.key, arch: Arch::X86_64, sizes: self.sizes, workers, now };
        run(&job, env, report)
    }

    pub fn held(&self) -> ClaimAnswer {
        let manifest = Manifest {
            number: number(4),
            node: self.order.node.clone(),
            key: self.order.key,
            class: self.order.class,
            authorized_keys: vec!["ssh-ed25519 AAAA operator".into()],
            data_disks: self.data_disks.clone(),
            ..self.cluster.manifest(1)
        };
        let roster =
            Roster { version: number(3), operators: vec![], readers: vec![], nodes: vec![], vip: None };
        ClaimAnswer::Held { manifest: self.cluster.sign(&manifest), roster: self.cluster.sign(&roster) }
    }

    pub fn plan(&self, block_bytes: u32) -> Plan {
        plan(self.order.disk.size_bytes, block_bytes, &self.sizes, CLUSTER, self.order.number).unwrap()
    }
}

pub fn number(n: u64) -> Number {
    Number { delegation: 1, generation: 0, n }
}

pub fn disk_id(size_bytes: u64) -> DiskId {
    DiskId { wwn: Some("eui.0011223344556677".into()), serial: Some("S1".into()), path: None, size_bytes }
}

/// A marker of the machine that [`World`] installs.
pub fn marker(cluster: ClusterId, n: u64, state: MarkerState) -> Marker {
    let key = SecretKey::from_seed([3; 32]).public().fingerprint();
    Marker { cluster, key, order: number(n), state, slots: [None, None], ..a_marker() }
}

/// A disk as it is detected. Tests change one fact.
pub fn candidate(name: &str, id: DiskId) -> Candidate {
    let disk = inventory::Disk {
        name: name.into(),
        id,
        model: Some("Test".into()),
        bus: Bus::Nvme,
        removable: false,
        rotational: false,
        logical_block_bytes: 512,
        marker_order: None,
        changed_partitions: Vec::new(),
        contents: None,
    };
    Candidate { disk, in_use: vec![] }
}

pub fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut random = Random(seed);
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&random.next().to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// Text-like data with zeros in the middle, so that frames of all kinds occur.
pub fn image(length: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> = noise(length, 11).iter().map(|byte| b'a' + byte % 16).collect();
    let (from, to) = (length / 3, length * 2 / 3);
    bytes[from..to].fill(0);
    bytes
}

/// Packs an image as the provisioner does. Returns the index and the blob.
pub fn pack(raw: &[u8], frame: u64) -> (Vec<u8>, Vec<u8>) {
    let mut blob = Vec::new();
    let mut frames = Vec::new();
    for piece in raw.chunks(frame as usize) {
        let stored = if piece.iter().all(|byte| *byte == 0) {
            Stored::Zero
        } else {
            let packed = zstd::bulk::compress(piece, 1).unwrap();
            let stored = Stored::Zstd { offset: blob.len() as u64, bytes: packed.len() as u32 };
            blob.extend_from_slice(&packed);
            stored
        };
        frames.push(Frame { raw: Digest::of(piece), stored });
    }
    let index = ImageIndex {
        arch: Arch::X86_64,
        version: "test".into(),
        built_at: None,
        kernel_release: "6.12.48+deb13-amd64".into(),
        raw_bytes: raw.len() as u64,
        blob: Digest::of(&blob),
        blob_bytes: blob.len() as u64,
        frames,
    };
    (wire::encode(&index), blob)
}
