//! Decides whether, when and how to answer a status question over UDP. Pure.
//!
//! A question must be signed by an operator in the roster, come from this subnet, be new, and be at most a
//! minute old (if this machine's clock is synchronised). The answer is never larger than the question. It is
//! sent after a random delay that grows with the number of nodes, so that they do not all answer at once.

use muster_protocol::hint::Hinted;
use muster_protocol::ids::{ClusterId, NodeName, Number};
use muster_protocol::keys::{PublicKey, SecretKey};
use muster_protocol::lan::{BriefStatus, EtcdBrief, MAX_PACKET, Packet, Question, window};
use muster_protocol::roster::Roster;
use muster_protocol::signed::{Recipient, Signed, SignedBy};
use muster_protocol::status::Status;
use muster_protocol::wire::{self, Undecodable};
use std::collections::{BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::time::Duration;

/// How much a question's time may differ from our clock.
const MAX_AGE_MS: u64 = 60_000;
/// How many nonces are remembered. No operator asks this many questions within a minute.
const MAX_NONCES: usize = 4096;
/// The maximum length of the reason in an answer.
const MAX_REASON: usize = 200;
/// The maximum length of the description of a stand-in.
const MAX_STAND_IN: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QuestionIgnored {
    #[error("it is longer than {MAX_PACKET} bytes")]
    TooLong,
    #[error("it cannot be decoded: {0}")]
    Undecodable(#[from] Undecodable),
    #[error("it is an answer")]
    NotAQuestion,
    #[error("{from} is not in this subnet")]
    OffLink { from: Ipv4Addr },
    #[error("it is not signed by an operator in the roster")]
    NotAnOperator,
    #[error("it is from {asked_at_ms}, but now it is {now_ms} (Unix time in milliseconds)")]
    OutOfTime { asked_at_ms: u64, now_ms: u64 },
    #[error("its nonce was used before")]
    Replayed,
}

/// A received packet, and what is needed to check it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReceivedPacket<'a> {
    pub bytes: &'a [u8],
    pub from: Ipv4Addr,
    pub on_link: bool,
    /// The Unix time in milliseconds, or `None` if our clock is not synchronised.
    pub now_ms: Option<u64>,
}

/// The newest nonces. The oldest is forgotten first.
#[derive(Debug, Default)]
pub(crate) struct Nonces {
    known: BTreeSet<[u8; 16]>,
    order: VecDeque<[u8; 16]>,
}

impl Nonces {
    /// Remembers a nonce and returns whether it is new.
    fn take(&mut self, nonce: [u8; 16]) -> bool {
        if !self.known.insert(nonce) {
            return false;
        }
        self.order.push_back(nonce);
        if self.order.len() > MAX_NONCES
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
        true
    }
}

/// Returns the question, or why it is ignored. Cheap checks come before signatures.
pub(crate) fn check_question(
    received: ReceivedPacket<'_>,
    cluster: ClusterId,
    roster: &Roster,
    nonces: &mut Nonces,
) -> Result<Question, QuestionIgnored> {
    if received.bytes.len() > MAX_PACKET {
        return Err(QuestionIgnored::TooLong);
    }
    if !received.on_link {
        return Err(QuestionIgnored::OffLink { from: received.from });
    }
    let signed = match wire::decode::<Packet>(received.bytes)? {
        Packet::Ask(signed) => signed,
        Packet::Answer { .. }
        | Packet::AskBackup { .. }
        | Packet::HasBackup { .. }
        | Packet::AskSnapshot { .. }
        | Packet::HasSnapshot { .. } => {
            return Err(QuestionIgnored::NotAQuestion);
        }
    };
    let question = roster
        .operators
        .iter()
        .chain(&roster.readers)
        .find_map(|operator| verify(&signed, cluster, &operator.key));
    let question = question.ok_or(QuestionIgnored::NotAnOperator)?;
    if let Some(now_ms) = received.now_ms
        && question.asked_at_ms.abs_diff(now_ms) > MAX_AGE_MS
    {
        return Err(QuestionIgnored::OutOfTime { asked_at_ms: question.asked_at_ms, now_ms });
    }
    if !nonces.take(question.nonce) {
        return Err(QuestionIgnored::Replayed);
    }
    Ok(question)
}

/// The answer to the question for the provisioner's backup, which anybody in this subnet may ask. `None` if the packet
/// is something else, or shorter than the answer. `numbers` are those of [`Packet::HasBackup`].
pub(crate) fn answer_backup(bytes: &[u8], numbers: Option<(Number, Number)>) -> Option<Vec<u8>> {
    let (backup, seen) = numbers?;
    let Ok(Packet::AskBackup { .. }) = wire::decode(bytes) else { return None };
    let answer = wire::encode(&Packet::HasBackup { backup, seen });
    (answer.len() <= bytes.len()).then_some(answer)
}

fn verify(signed: &Signed<Question>, cluster: ClusterId, key: &PublicKey) -> Option<Question> {
    let question = signed.verify(SignedBy::Key(cluster, key), &Recipient::default()).ok()?.into_inner();
    (question.operator == key.fingerprint()).then_some(question)
}

/// The delay before the answer. `random` is a random number.
pub(crate) fn delay(fleet: u32, random: u32) -> Duration {
    let micros = u64::try_from(window(fleet).as_micros()).unwrap_or(0);
    Duration::from_micros(micros.saturating_mul(u64::from(random)) >> 32)
}

/// Encodes the answer in at most `room` bytes. Details are left out until it fits.
pub(crate) fn answer(
    status: &Status,
    nonce: [u8; 16],
    key: &SecretKey,
    cluster: ClusterId,
    room: usize,
) -> Option<Vec<u8>> {
    let (node, mut brief) = brief(status, nonce)?;
    let fits = |brief: &BriefStatus| {
        let brief = Signed::by_key(cluster, key, brief);
        let bytes = wire::encode(&Packet::Answer { node: node.clone(), brief });
        (bytes.len() <= room.min(MAX_PACKET)).then_some(bytes)
    };
    // The least important details go first.
    let shorten: [fn(&mut BriefStatus); 5] = [
        |_whole| {},
        |brief| brief.taints.clear(),
        |brief| brief.reason = brief.reason.take().map(|reason| shorten(&reason, 40)),
        |brief| brief.stand_ins.iter_mut().for_each(|words| *words = cut(words, 24)),
        |brief| (brief.reason, brief.k3s_version, brief.kata, brief.step) = (None, None, None, None),
    ];
    shorten.iter().find_map(|shorten| {
        shorten(&mut brief);
        fits(&brief)
    })
}

fn brief(status: &Status, nonce: [u8; 16]) -> Option<(NodeName, BriefStatus)> {
    let node = status.node.clone()?;
    let evidence = &status.evidence;
    let brief = BriefStatus {
        nonce,
        node: node.clone(),
        boot: status.boot,
        sequence: status.sequence,
        uptime_ms: status.uptime_ms,
        state: status.state.clone(),
        step: status.step.as_ref().map(|progress| progress.step.clone()),
        reason: status
            .conditions()
            .most_relevant()
            .map(ToString::to_string)
            .filter(|line| status.reasons.contains(line))
            .map(|line| shorten(&line, MAX_REASON)),
        address: status.address,
        k3s_version: evidence.k3s.as_ref().map(|k3s| k3s.version.clone()),
        stand_ins: status.stand_ins.iter().map(|words| cut(words, MAX_STAND_IN)).collect(),
        etcd: evidence.etcd.as_ref().map(|etcd| EtcdBrief {
            voter: etcd.voter,
            leader: etcd.leader,
            member_id: etcd.member_id,
            cluster_id: etcd.cluster_id,
            members: u8::try_from(etcd.members.len()).unwrap_or(u8::MAX),
        }),
        kata: evidence.kata.as_ref().map(|kata| kata.version.clone()),
        taints: evidence.node.as_ref().map(|node| node.taints.clone()).unwrap_or_default(),
    };
    Some((node, brief))
}

/// Leaves the hint out first, because half a command would be a wrong one.
fn shorten(reason: &str, most: usize) -> String {
    if reason.len() > most { cut(&Hinted::of_line(reason).message, most) } else { reason.into() }
}

fn cut(text: &str, most: usize) -> String {
    text[..text.floor_char_boundary(most)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, a_status};
    use muster_protocol::lan::{BACKUP_PADDING, MAX_DELAY};

    const NOW: u64 = 1_800_000_000_000;
    const FROM: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);

    fn question(nonce: u8, padding: usize) -> Question {
        Question {
            nonce: [nonce; 16],
            operator: Cluster::new().operator().public().fingerprint(),
            asked_at_ms: NOW,
            fleet: 7,
            padding: vec![0; padding],
        }
    }

    #[test]
    fn anybody_learns_which_backup_is_here_and_never_gets_more_than_he_sent() {
        let highest = Number { delegation: u32::MAX, generation: u32::MAX, n: u64::MAX };
        let numbers = Some((highest, highest));
        let ask = |padding| wire::encode(&Packet::AskBackup { padding: vec![0; padding] });
        let answer = answer_backup(&ask(BACKUP_PADDING), numbers).unwrap();
        assert_eq!(wire::decode(&answer), Ok(Packet::HasBackup { backup: highest, seen: highest }));
        assert_eq!(answer_backup(&ask(0), numbers), None);
        assert_eq!(answer_backup(&ask(BACKUP_PADDING), None), None);
        assert_eq!(answer_backup(&packet(&Cluster::new().operator(), &question(1, 900)), numbers), None);
    }

    fn packet(key: &SecretKey, question: &Question) -> Vec<u8> {
        wire::encode(&Packet::Ask(Signed::by_key(Cluster::new().trust.cluster, key, question)))
    }

    fn ask(
        bytes: &[u8],
        on_link: bool,
        now_ms: u64,
        nonces: &mut Nonces,
    ) -> Result<Question, QuestionIgnored> {
        let cluster = Cluster::new();
        let received = ReceivedPacket { bytes, from: FROM, on_link, now_ms: Some(now_ms) };
        check_question(received, cluster.trust.cluster, &cluster.roster(), nonces)
    }

    #[test]
    fn an_operator_s_question_is_answered_once() {
        let mut nonces = Nonces::default();
        let bytes = packet(&Cluster::new().operator(), &question(1, 0));
        assert_eq!(ask(&bytes, true, NOW, &mut nonces), Ok(question(1, 0)));
        assert_eq!(ask(&bytes, true, NOW, &mut nonces), Err(QuestionIgnored::Replayed));
        let next = packet(&Cluster::new().operator(), &question(2, 0));
        assert!(ask(&next, true, NOW, &mut nonces).is_ok());
    }

    #[test]
    fn a_reader_is_answered_until_the_key_is_removed() {
        let cluster = Cluster::new();
        let bytes = &packet(&cluster.operator(), &question(1, 0));
        let received = ReceivedPacket { bytes, from: FROM, on_link: true, now_ms: None };
        for (readers, is_answered) in [(cluster.roster().operators, true), (vec![], false)] {
            let roster = Roster { operators: vec![], readers, ..cluster.roster() };
            assert_eq!(
                check_question(received, cluster.trust.cluster, &roster, &mut Nonces::default()).is_ok(),
                is_answered
            );
        }
    }

    #[test]
    fn strangers_nodes_other_links_and_other_times_are_ignored() {
        let cluster = Cluster::new();
        let mut nonces = Nonces::default();
        let good = packet(&cluster.operator(), &question(1, 0));
        for key in [cluster.node(1), SecretKey::from_seed([77; 32])] {
            let mut forged = question(1, 0);
            assert_eq!(
                ask(&packet(&key, &forged), true, NOW, &mut nonces),
                Err(QuestionIgnored::NotAnOperator)
            );
            forged.operator = key.public().fingerprint();
            assert_eq!(
                ask(&packet(&key, &forged), true, NOW, &mut nonces),
                Err(QuestionIgnored::NotAnOperator)
            );
        }
        assert_eq!(ask(&good, false, NOW, &mut nonces), Err(QuestionIgnored::OffLink { from: FROM }));
        for now in [NOW - 60_001, NOW + 60_001] {
            assert!(matches!(ask(&good, true, now, &mut nonces), Err(QuestionIgnored::OutOfTime { .. })));
        }
        assert!(
            ask(&good, true, NOW + 60_000, &mut nonces).is_ok(),
            "no nonce was used up by the refused ones"
        );
    }

    #[test]
    fn noise_is_ignored_at_every_length() {
        let mut nonces = Nonces::default();
        let good = packet(&Cluster::new().operator(), &question(1, 100));
        for at in 0..good.len() {
            assert!(ask(&good[..at], true, NOW, &mut nonces).is_err());
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(ask(&bad, true, NOW, &mut nonces).is_err(), "{at}");
        }
        assert_eq!(ask(&[0; MAX_PACKET + 1], true, NOW, &mut nonces), Err(QuestionIgnored::TooLong));
    }

    #[test]
    fn an_answer_is_never_larger_than_the_question() {
        let cluster = Cluster::new();
        let mut status = a_status(1);
        status.reasons = vec!["ü".repeat(300)];
        let mut answered = 0;
        for room in 0..=MAX_PACKET + 100 {
            let Some(bytes) = answer(&status, [1; 16], &cluster.node(1), cluster.trust.cluster, room) else {
                continue;
            };
            assert!(bytes.len() <= room.min(MAX_PACKET), "{room}");
            answered += 1;
        }
        assert!(answered > MAX_PACKET - 400, "{answered}");
    }

    #[test]
    fn which_parts_are_stand_ins_is_told_in_the_shortest_answer_too() {
        let cluster = Cluster::new();
        let mut status = a_status(1);
        status.stand_ins = ["k3s", "kata"].map(|part| format!("{part}: {}", "x".repeat(1000))).into();
        let answers = |room| answer(&status, [1; 16], &cluster.node(1), cluster.trust.cluster, room);
        let shortest = (0..MAX_PACKET).find_map(answers).unwrap();
        for (bytes, most) in [(shortest, 24), (answers(MAX_PACKET).unwrap(), MAX_STAND_IN)] {
            let Packet::Answer { brief, .. } = wire::decode(&bytes).unwrap() else { panic!("an answer") };
            let by = SignedBy::Key(cluster.trust.cluster, &cluster.node(1).public());
            let told = brief.verify(by, &Recipient::default()).unwrap().into_inner().stand_ins;
            assert!(told[0].starts_with("k3s: x") && told[1].starts_with("kata: x"), "{told:?}");
            assert!(told.len() == 2 && told.iter().all(|words| words.len() == most), "{told:?}");
        }
    }

    #[test]
    fn an_answer_is_believed_by_the_node_s_key() {
        let cluster = Cluster::new();
        let bytes = answer(&a_status(1), [5; 16], &cluster.node(1), cluster.trust.cluster, 1200).unwrap();
        let Packet::Answer { node, brief } = wire::decode(&bytes).unwrap() else { panic!("an answer") };
        assert_eq!(node, Cluster::name(1));
        let key = cluster.node(1).public();
        let brief = brief.verify(SignedBy::Key(cluster.trust.cluster, &key), &Recipient::default()).unwrap();
        assert_eq!(brief.get().nonce, [5; 16]);
    }

    #[test]
    fn a_hint_is_whole_or_left_out() {
        let reason = "k3s may not start (hint: muster node reinstall mini-pc-1)";
        assert_eq!(shorten(reason, 200), reason);
        assert_eq!(shorten(reason, 40), "k3s may not start");
        assert_eq!(shorten(reason, 3), "k3s");
    }

    #[test]
    fn delays_are_spread_by_the_fleet_s_size() {
        assert_eq!(delay(7, 0), Duration::ZERO);
        assert!(delay(7, u32::MAX) < Duration::from_micros(1_100));
        assert!(
            delay(10_000, u32::MAX) <= MAX_DELAY && delay(10_000, u32::MAX) > Duration::from_millis(1_400)
        );
        assert!(delay(u32::MAX, u32::MAX) <= MAX_DELAY);
    }

    #[test]
    fn the_oldest_nonce_is_forgotten_first() {
        let mut nonces = Nonces::default();
        for n in 0..MAX_NONCES as u64 + 1 {
            let mut nonce = [0; 16];
            nonce[..8].copy_from_slice(&n.to_le_bytes());
            assert!(nonces.take(nonce));
        }
        assert!(nonces.take([0; 16]), "the first one was forgotten");
        assert_eq!(nonces.known.len(), MAX_NONCES);
    }
}
