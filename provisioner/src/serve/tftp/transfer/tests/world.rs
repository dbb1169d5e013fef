//! Simulates a network, a client and the time, to test a transfer with lost, doubled and delayed packets.

use super::*;
use proptest::prelude::*;
use std::collections::VecDeque;

#[test]
fn one_needless_repetition_does_not_bring_the_next() {
    // A client as slow as EDK2 without KVM, which once takes longer than the timer waits. It acknowledges
    // each block that it already has. On OVMF, this went on for the rest of the file.
    let mut world = SimulatedLan::new(400, 4, true, Habit::EachUnexpected);
    let (mut turn, mut slow) = (0, true);
    world.run(|| {
        turn += 1;
        let late = turn > 100 && std::mem::take(&mut slow);
        vec![if late { MS * 80 } else { Duration::from_micros(1500) }]
    });
    assert_eq!(world.end, Some(End::Complete));
    assert!(world.sent <= 401 + 40, "{} packets for 400 blocks", world.sent);
}

#[test]
fn loss_costs_round_trips_and_not_seconds() {
    let habits = [Habit::Windows, Habit::EachUnexpected, Habit::EachBlock];
    for (percent, most_secs) in [(1, 2), (5, 4), (20, 30)] {
        for (seed, window) in [1u16, 4, 16, 64].into_iter().cycle().enumerate().take(24) {
            // 4 MiB at 1468 bytes, 300 µs there and back; the seeds are fixed.
            let habit = habits[seed % 3];
            let mut world = SimulatedLan::new(2857, window, window > 1, habit);
            let mut state = 0x1234_5678_9abc_def1_u64.rotate_left(seed as u32);
            let start = world.now;
            world.run(|| {
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                if (state >> 33) % 100 < percent { vec![] } else { vec![Duration::from_micros(150)] }
            });
            let took = world.now - start;
            assert_eq!(world.end, Some(End::Complete), "{habit:?}, window {window}, {percent} %");
            assert!(
                took < Duration::from_secs(most_secs),
                "{habit:?}, window {window}, {percent} %: {took:?}"
            );
        }
    }
}

/// How a client answers each arriving block.
#[derive(Debug, Clone, Copy)]
enum Habit {
    /// By the RFC: at the end of a window, and for the last good block when one is missing.
    Windows,
    /// EDK2: the last good block for each unexpected one.
    EachUnexpected,
    /// Each block, whatever was agreed.
    EachBlock,
}

/// A simulated network with a client.
struct SimulatedLan {
    now: Instant,
    transfer: Transfer,
    habit: Habit,
    last: u64,
    expected: u64,
    in_window: u16,
    to_client: VecDeque<(Instant, u64)>,
    to_server: VecDeque<(Instant, u16)>,
    sent: u64,
    end: Option<End>,
    /// When the client last sent or received something, and whether it has received anything.
    said: Instant,
    heard: bool,
}

impl SimulatedLan {
    fn new(blocks: u64, window: u16, oack: bool, habit: Habit) -> Self {
        let now = Instant::now();
        let transfer = Transfer::new(now, (blocks - 1) * 512, terms(512, window, oack));
        Self {
            now,
            transfer,
            habit,
            last: blocks,
            expected: 1,
            in_window: 0,
            to_client: VecDeque::new(),
            to_server: VecDeque::new(),
            sent: 0,
            end: None,
            said: now,
            heard: false,
        }
    }

    /// Runs until the end. `fate` says for each packet how many copies arrive, and how late.
    fn run(&mut self, mut fate: impl FnMut() -> Vec<Duration>) {
        for _ in 0..200_000 {
            while let Some(output) = self.transfer.poll_output() {
                match output {
                    TransferOutput::Oack => self.send(0, 1, &mut fate),
                    TransferOutput::Blocks { first, count } => self.send(first, count, &mut fate),
                    TransferOutput::End(end) => self.end = Some(end),
                }
            }
            let arrival = |queue: Option<Instant>| queue.unwrap_or(self.now + Duration::from_secs(99));
            let (block, ack) = (
                arrival(self.to_client.iter().map(|(at, _)| *at).min()),
                arrival(self.to_server.iter().map(|(at, _)| *at).min()),
            );
            let timer = self.transfer.next_deadline();
            if self.end.is_some() {
                return;
            }
            // A client that has the whole file sends nothing more.
            let patience = match self.expected > self.last {
                true => arrival(None),
                false => self.said + Duration::from_secs(1),
            };
            if patience <= block.min(ack).min(timer) {
                self.now = self.now.max(patience);
                self.client_repeats(&mut fate);
            } else if block <= ack && block <= timer {
                self.now = self.now.max(block);
                let at = self.to_client.iter().position(|(at, _)| *at == block).unwrap();
                let (_, block) = self.to_client.remove(at).unwrap();
                self.client_gets(block, &mut fate);
            } else if ack <= timer {
                self.now = self.now.max(ack);
                let at = self.to_server.iter().position(|(at, _)| *at == ack).unwrap();
                let (_, number) = self.to_server.remove(at).unwrap();
                self.transfer.handle(self.now, TransferInput::Ack(number));
            } else {
                self.now = self.now.max(timer);
                self.transfer.expire(self.now);
            }
        }
        panic!("no end after 200,000 steps: {:?}", self.transfer);
    }

    fn send(&mut self, first: u64, count: u16, fate: &mut impl FnMut() -> Vec<Duration>) {
        for block in first..first + u64::from(count) {
            self.sent += 1;
            for delay in fate() {
                self.to_client.push_back((self.now + delay, block));
            }
        }
    }

    /// Nothing came for a second. The client repeats its last packet: the request if it has received nothing.
    fn client_repeats(&mut self, fate: &mut impl FnMut() -> Vec<Duration>) {
        self.said = self.now;
        if self.heard {
            for delay in fate() {
                self.to_server.push_back((self.now + delay, number(self.expected - 1)));
            }
        } else if !fate().is_empty() {
            self.transfer.handle(self.now, TransferInput::SameRequest);
        }
    }

    fn client_gets(&mut self, block: u64, fate: &mut impl FnMut() -> Vec<Duration>) {
        (self.said, self.heard) = (self.now, true);
        let window = self.transfer.terms().window;
        let good = if block == 0 {
            // The option acknowledgement, answered as long as no block has come.
            self.expected == 1
        } else if block == self.expected {
            self.expected += 1;
            self.in_window += 1;
            let full = self.in_window >= window || block == self.last;
            match self.habit {
                Habit::Windows | Habit::EachUnexpected => full,
                Habit::EachBlock => true,
            }
        } else {
            match self.habit {
                // A gap is reported once. A block that comes again is acknowledged again, because the first
                // acknowledgement may be lost.
                Habit::Windows => {
                    block < self.expected || std::mem::take(&mut self.in_window) > 0 || window == 1
                }
                Habit::EachUnexpected | Habit::EachBlock => true,
            }
        };
        if good {
            self.in_window = 0;
            for delay in fate() {
                self.to_server.push_back((self.now + delay, number(self.expected - 1)));
            }
        }
    }
}

fn habits() -> impl Strategy<Value = Habit> {
    prop::sample::select(vec![Habit::Windows, Habit::EachUnexpected, Habit::EachBlock])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// The whole file arrives although packets are lost, doubled and reordered.
    #[test]
    fn a_bad_network_still_carries_the_file(
        window in prop::sample::select(vec![1u16, 2, 4, 16, 64]),
        blocks in 1..300u64,
        oack in any::<bool>(),
        habit in habits(),
        fates in prop::collection::vec((0..100u8, 0..4000u32), 997),
    ) {
        let window = if oack { window } else { 1 };
        let mut world = SimulatedLan::new(blocks, window, oack, habit);
        let mut turn = 0;
        world.run(|| {
            turn += 1;
            let (luck, delay) = fates[turn % fates.len()];
            let delay = Duration::from_micros(200 + u64::from(delay));
            match luck {
                0..20 => vec![],
                20..25 => vec![delay, delay * 2],
                _ => vec![delay],
            }
        });
        prop_assert!(matches!(world.end, Some(End::Complete | End::LastAckMissing)), "{:?}", world.end);
        prop_assert_eq!(world.expected, blocks + 1);
    }

    /// On a good network each block goes out once, even if each acknowledgement comes twice.
    #[test]
    fn doubled_acknowledgements_never_double_the_data(
        window in prop::sample::select(vec![1u16, 4, 16, 64]),
        blocks in 1..300u64,
    ) {
        let mut world = SimulatedLan::new(blocks, window, window > 1, Habit::Windows);
        world.run(|| vec![Duration::from_micros(300), Duration::from_micros(301)]);
        prop_assert_eq!(world.end, Some(End::Complete));
        prop_assert!(world.sent <= blocks + u64::from(window > 1), "{} for {blocks}", world.sent);
    }
}
