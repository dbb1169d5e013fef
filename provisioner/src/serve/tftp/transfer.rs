//! Sends one file to one client: decides what to send, when to send it again, and when the transfer is over.
//! Pure: `session` has the socket and the file.
//!
//! It has more rules than RFC 1350 and 7440. Until the client has acknowledged something, it gets one packet
//! at a time, and three at most for each request. So a forged request causes no stream of data. Afterwards the timers follow
//! the measured round trip, and a transfer ends after 30 s without progress. A repeated acknowledgement never
//! doubles the data (the Sorcerer's Apprentice bug). When the window is one block, it is ignored. In a larger
//! window it can mean a gap, but only if it comes late enough to be about what was sent last.

use super::{packet::number, roundtrip::RoundTrip, terms::Terms};
use std::time::{Duration, Instant};

#[derive(Debug)]
pub struct Transfer {
    terms: Terms,
    /// Number of the last block; the first is 1.
    last: u64,
    /// All blocks up to this one have arrived.
    arrived: u64,
    stage: Stage,
    round: Round,
    trip: RoundTrip,
    /// Until then, a repeated acknowledgement only answers a block that we have sent twice.
    echoes_until: Instant,
    /// The highest block that was ever sent.
    highest: u64,
    /// How often the timer ran out, counted down as answers come in.
    repeats: u32,
    /// How many gaps were filled since a whole window last arrived, and when the last one was.
    mends: (u32, Instant),
    /// When the window is one block: how long a block took that was acknowledged after it had been sent
    /// again.
    doubtful: Option<Duration>,
    progress: Instant,
    deadline: Instant,
    output: Option<TransferOutput>,
    over: bool,
}

/// Whether the client has answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The option acknowledgement was sent, the client has not answered.
    Offered,
    /// The first block was sent, the client has not answered.
    Unproven,
    /// The client has acknowledged something.
    Proven,
}

/// The blocks that were sent last.
#[derive(Debug, Clone, Copy)]
struct Round {
    /// The last one of them.
    end: u64,
    at: Instant,
    /// When the first one was sent for the first time.
    began: Instant,
    /// Blocks behind this one were sent for the first time. Only their answer measures the round trip.
    fresh: u64,
    /// Whether the first one had been sent before.
    again: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferInput {
    Ack(u16),
    Error {
        code: u16,
    },
    /// The client has repeated its request. It may yet hear the first answer, and then accepts no other port.
    SameRequest,
}

/// What the server must do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferOutput {
    Oack,
    /// Blocks `first` to `first + count - 1`.
    Blocks {
        first: u64,
        count: u16,
    },
    /// Nothing more will come.
    End(End),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Complete,
    /// The client only wanted the size from the option acknowledgement. This is a success.
    Probe,
    /// It never acknowledged anything.
    NeverAnswered,
    /// It stopped answering after block `arrived` of `of`.
    Silent {
        arrived: u64,
        of: u64,
    },
    /// All was sent, and all but the last window was acknowledged. Most likely, the client has the file.
    LastAckMissing,
    Aborted {
        code: u16,
    },
    /// Others needed room, and its address had the most transfers.
    Evicted,
    /// The client has sent a new request from the same port.
    AskedAgain,
    /// The server stops, or cannot send.
    Cancelled,
}

impl Transfer {
    /// Starts sending a file of `size` bytes.
    pub fn new(now: Instant, size: u64, terms: Terms) -> Self {
        // If the size is a multiple of the block size, the last block is empty.
        let last = size / u64::from(terms.block.max(1)) + 1;
        let (stage, end, output) = match terms.oack {
            Some(_) => (Stage::Offered, 0, TransferOutput::Oack),
            None => (Stage::Unproven, 1, TransferOutput::Blocks { first: 1, count: 1 }),
        };
        Self {
            terms,
            last,
            arrived: 0,
            stage,
            round: Round { end, at: now, began: now, fresh: 0, again: false },
            highest: end,
            trip: RoundTrip::default(),
            echoes_until: now,
            mends: (0, now),
            doubtful: None,
            repeats: 0,
            progress: now,
            deadline: now + UNPROVEN[0],
            output: Some(output),
            over: false,
        }
    }

    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Whether the client makes progress. Then a second request from its port is a late copy of the first.
    pub fn is_active(&self, now: Instant) -> bool {
        self.stage == Stage::Proven && !self.over && now.duration_since(self.progress) < ACTIVE
    }

    pub fn is_over(&self) -> bool {
        self.over
    }

    /// Whether the client has acknowledged something, so that its address is not forged.
    pub fn proven(&self) -> bool {
        self.stage == Stage::Proven
    }

    pub fn handle(&mut self, now: Instant, input: TransferInput) {
        if self.over {
            return;
        }
        match input {
            // After an option acknowledgement, an error means that the client has the size and wants no
            // more. EDK2 sends code 8, other ROMs 0.
            TransferInput::Error { .. } if self.stage == Stage::Offered => self.end(End::Probe),
            TransferInput::Error { code } => self.end(End::Aborted { code }),
            TransferInput::Ack(number) => self.acknowledged(now, number),
            TransferInput::SameRequest if self.proven() => {}
            TransferInput::SameRequest => {
                self.repeats = 1;
                self.repeat_first_packet(now);
            }
        }
    }

    pub fn poll_output(&mut self) -> Option<TransferOutput> {
        self.output.take()
    }

    pub fn next_deadline(&self) -> Instant {
        self.deadline
    }

    pub fn expire(&mut self, now: Instant) {
        if self.over || now < self.deadline {
            return;
        }
        self.repeats += 1;
        match self.stage {
            Stage::Offered | Stage::Unproven => self.repeat_first_packet(now),
            Stage::Proven if now.duration_since(self.progress) >= LONGEST_SILENCE => {
                let all_sent = self.round.end == self.last;
                self.end(if all_sent {
                    End::LastAckMissing
                } else {
                    End::Silent { arrived: self.arrived, of: self.last }
                });
            }
            Stage::Proven => self.send_window(now),
        }
    }

    fn repeat_first_packet(&mut self, now: Instant) {
        let Some(patience) = UNPROVEN.get(self.repeats as usize) else { return self.end(End::NeverAnswered) };
        self.deadline = now + *patience;
        self.output = Some(match self.stage {
            Stage::Offered => TransferOutput::Oack,
            Stage::Unproven | Stage::Proven => TransferOutput::Blocks { first: 1, count: 1 },
        });
    }

    fn acknowledged(&mut self, now: Instant, ack: u16) {
        // Numbers wrap around. At most 64 blocks are under way, so the distance says which one is meant.
        let ahead = u64::from(ack.wrapping_sub(number(self.arrived)));
        let under_way = self.round.end - self.arrived;
        let waited = now.duration_since(self.round.at);
        match (self.stage, ahead) {
            // The answer to the option acknowledgement.
            (Stage::Offered, 0) => {
                self.prove(now, waited);
                self.send_window(now);
            }
            (Stage::Offered, _) | (Stage::Unproven, 0) => {}
            (Stage::Proven, 0) => self.repeated(now, waited),
            (Stage::Unproven | Stage::Proven, ahead) if ahead <= under_way => {
                self.arrived += ahead;
                self.progress = now;
                if self.stage == Stage::Unproven {
                    self.prove(now, waited);
                } else {
                    self.measure(now, ahead, under_way);
                }
                if self.arrived == self.last {
                    self.end(End::Complete);
                } else if ahead == under_way {
                    self.send_window(now);
                } else {
                    self.inside(now);
                }
            }
            // An old acknowledgement, or one for blocks that were never sent.
            (Stage::Unproven | Stage::Proven, _) => {}
        }
    }

    fn prove(&mut self, now: Instant, waited: Duration) {
        if self.repeats == 0 {
            self.trip.sample(waited);
        }
        self.stage = Stage::Proven;
        (self.progress, self.repeats) = (now, 0);
    }

    /// Measures the round trip when `ahead` of `of` blocks were acknowledged. A block that was sent again
    /// measures nothing, because the answer may be for its first copy (Karn's algorithm). And a timer that
    /// was too short does not become as short again at once.
    fn measure(&mut self, now: Instant, ahead: u64, of: u64) {
        let waited = now.duration_since(self.round.at);
        self.doubtful = None;
        if self.arrived > self.round.fresh {
            self.repeats = 0;
            if ahead == of {
                self.mends.0 = 0;
            }
        } else if self.terms.window == 1 {
            self.repeats = 0;
            self.doubtful = Some(now - self.round.began);
            return;
        } else if ahead == of {
            self.repeats = self.repeats.min(LASTING_REPEATS);
            return;
        } else {
            self.repeats = self.repeats.min(LASTING_REPEATS).saturating_sub(1);
        }
        if self.repeats == 0 {
            // If only a part of the window was acknowledged, the time is scaled up. Otherwise the timer would
            // be too short for a whole window.
            let scale = u32::try_from(of / ahead.max(1)).unwrap_or(1);
            self.trip.sample(waited * scale);
        }
    }

    fn repeated(&mut self, now: Instant, waited: Duration) {
        if self.terms.window == 1 {
            // Both copies of a block arrived. So the second was not needed, and the timer was too short.
            if let Some(took) = self.doubtful.take() {
                self.trip.at_least(took);
            }
            return;
        }
        // RFC 7440 §4: with this, a client reports a gap at the start of a window. But EDK2 also sends it for
        // each block that it already has. So it is ignored for a while after a repetition. Otherwise one
        // needless repetition would cause the next, for the rest of the file.
        if waited >= self.trip.too_soon() && now >= self.echoes_until {
            self.send_window(now);
        }
    }

    /// Handles an acknowledgement from inside the window. Usually the client has found a gap and begins a new
    /// window there. But it may also have counted from a late copy of a block, and there is no gap. Then
    /// sending the rest again would only cause more such acknowledgements. So only the blocks are sent that
    /// complete the client's window. If there was a gap after all, the timer fills it.
    fn inside(&mut self, now: Instant) {
        // All that was sent before the last repetition has arrived, so the repetition was not needed.
        let echo = self.round.again && self.arrived == self.round.fresh;
        // A client that acknowledges each block, whatever was agreed, would get a whole window each time.
        let (mends, last) = self.mends;
        let flood = mends >= MOST_MENDS && now.duration_since(last) < MEND_PAUSE;
        if !echo && !flood {
            self.mends = (mends + 1, now);
            return self.send_window(now);
        }
        let first = self.round.end + 1;
        let end = (self.arrived + u64::from(self.terms.window)).min(self.last);
        if first <= end {
            self.send(now, first, end);
        }
        self.deadline = now + self.trip.patience(self.repeats);
    }

    fn send_window(&mut self, now: Instant) {
        let first = self.arrived + 1;
        if first <= self.highest {
            self.echoes_until = now + self.trip.patience(self.repeats);
        }
        self.send(now, first, (self.arrived + u64::from(self.terms.window)).min(self.last));
    }

    fn send(&mut self, now: Instant, first: u64, end: u64) {
        let again = first <= self.highest;
        let began = if again { self.round.began } else { now };
        self.round = Round { end, at: now, began, fresh: self.highest, again };
        self.highest = self.highest.max(end);
        self.deadline = now + self.trip.patience(self.repeats);
        let count = u16::try_from(end + 1 - first).unwrap_or(self.terms.window);
        self.output = Some(TransferOutput::Blocks { first, count });
    }

    /// Only the first end counts.
    pub fn end(&mut self, end: End) {
        if !self.over {
            (self.over, self.output) = (true, Some(TransferOutput::End(end)));
        }
    }
}

/// Waits for the first acknowledgement, after each packet. A slow ROM gets more time, not more packets.
const UNPROVEN: [Duration; 3] = [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(14)];
/// So many doublings of the timer stay until a block is acknowledged that was sent only once.
const LASTING_REPEATS: u32 = 4;
/// So many gaps in a row are filled at once. After that, at most one in each pause.
const MOST_MENDS: u32 = 8;
const MEND_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_SILENCE: Duration = Duration::from_secs(30);
/// A request that is repeated within this time is a copy. A client that restarts takes longer.
const ACTIVE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests;
