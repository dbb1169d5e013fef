//! Asks all nodes on the LAN, as an operator's laptop does when there is no provisioner.

use muster_protocol::ids::{Digest, Word};
use muster_protocol::keys::SecretKey;
use muster_protocol::lan::{MAX_PACKET, PORT, Packet, Question};
use muster_protocol::signed::{Recipient, Signed, SignedBy, Trust};
use muster_protocol::wire;
use netns::Netns;
use rig::config::name;
use rig::container::seeded::key;
use rig::lan::PROVISIONER;
use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The answers to one broadcast within two seconds.
pub(crate) fn ask(from: &Netns, trust: Trust, operator: SecretKey) -> BTreeMap<String, Word> {
    let asked = from.run(move || {
        let socket = UdpSocket::bind((PROVISIONER, 0)).unwrap();
        socket.set_broadcast(true).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let mut nonce = [0; 16];
        nonce.copy_from_slice(&Digest::of(&now.as_nanos().to_le_bytes()).0[..16]);
        let question = Question {
            nonce,
            operator: operator.public().fingerprint(),
            asked_at_ms: u64::try_from(now.as_millis()).unwrap(),
            fleet: 4,
            padding: vec![0; 700],
        };
        let ask = wire::encode(&Packet::Ask(Signed::by_key(trust.cluster, &operator, &question)));
        socket.send_to(&ask, ("10.77.0.255", PORT)).unwrap();
        let mut answered = BTreeMap::new();
        let mut buffer = [0; MAX_PACKET];
        while let Ok((length, _)) = socket.recv_from(&mut buffer) {
            assert!(length <= ask.len(), "an answer is never longer than the question");
            let Packet::Answer { node, brief } = wire::decode(&buffer[..length]).unwrap() else {
                panic!("an answer")
            };
            let key = (1..=9).find(|n| name(*n) == node.as_str()).map(key).unwrap().public();
            let brief =
                brief.verify(SignedBy::Key(trust.cluster, &key), &Recipient::default()).unwrap().into_inner();
            assert_eq!(brief.nonce, nonce);
            for part in ["k3s: stand-in", "kata: stand-in"] {
                assert!(brief.stand_ins.iter().any(|told| told == part), "{:?}", brief.stand_ins);
            }
            answered.insert(node.to_string(), brief.state);
        }
        answered
    });
    asked.join().unwrap()
}
