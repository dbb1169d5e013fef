//! Waits for a client's next packet, in the way that is fastest for this client. The packet stays in the socket.

use nix::poll::{PollFd, PollFlags, poll};
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub(super) struct Waiter {
    /// The read timeout that the socket has now.
    timeout_ms: u16,
    /// For so many more packets, the timeout must be precise.
    precise: u32,
    /// So many packets in a row came within `QUICK`.
    quick: u32,
}

#[derive(Debug, PartialEq, Eq)]
enum Way {
    /// Busy polling, for at most `QUICK`. Waking a thread takes as long as a fast client needs for its answer. This uses
    /// a core, but only while the answers are quick.
    Spin,
    /// poll(2). Its timeout is precise, but slows every block down. So it is used only for a while after a loss.
    Poll,
    /// The socket's timeout costs nearly nothing, but ends up to two kernel ticks late.
    Block,
}

impl Waiter {
    /// Returns when a packet is there, after `limit` at the latest, and sometimes earlier.
    pub(super) fn wait(&mut self, socket: &UdpSocket, limit: Duration) {
        let (began, ms) = (Instant::now(), limit.as_millis().clamp(1, 1000) as u16);
        let is_readable = |ms| poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], ms) == Ok(1);
        let arrived = match self.way() {
            Way::Spin => loop {
                if is_readable(0) {
                    break true;
                }
                if began.elapsed() > QUICK {
                    break false;
                }
                // The packet may wait for a thread that needs this core.
                std::thread::yield_now();
            },
            Way::Poll => is_readable(ms),
            Way::Block => {
                if ms != self.timeout_ms
                    && socket.set_read_timeout(Some(Duration::from_millis(ms.into()))).is_ok()
                {
                    self.timeout_ms = ms;
                }
                socket.peek(&mut [0]).is_ok()
            }
        };
        self.learn(arrived.then(|| began.elapsed()));
    }

    fn way(&self) -> Way {
        match self {
            Self { quick: QUICK_IN_A_ROW.., .. } => Way::Spin,
            Self { precise: 1.., .. } => Way::Poll,
            _ => Way::Block,
        }
    }

    /// `took` is `None` if no packet came.
    fn learn(&mut self, took: Option<Duration>) {
        self.precise = match took {
            Some(_) => self.precise.saturating_sub(1),
            // That was too short a time for a loss.
            None if self.way() == Way::Spin => self.precise,
            None => PRECISE_WAITS,
        };
        self.quick = if took.is_some_and(|took| took <= QUICK) { self.quick.saturating_add(1) } else { 0 };
    }
}

const PRECISE_WAITS: u32 = 256;
/// Linux polls as long in a virtual machine before it halts a core (`guest_halt_poll_ns`).
const QUICK: Duration = Duration::from_micros(200);
const QUICK_IN_A_ROW: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn after(answers: impl IntoIterator<Item = Option<Duration>>) -> Way {
        let mut waiter = Waiter::default();
        answers.into_iter().for_each(|took| waiter.learn(took));
        waiter.way()
    }

    #[test]
    fn only_a_client_that_is_always_quick_gets_a_core() {
        let (quick, slow) = ([Some(QUICK); QUICK_IN_A_ROW as usize], Some(QUICK * 2));
        assert_eq!(after(quick), Way::Spin);
        assert_eq!(after([Some(QUICK), slow].repeat(100)), Way::Block);
        assert_eq!(after(quick.into_iter().chain([slow])), Way::Block);
    }

    #[test]
    fn the_timeout_is_precise_for_a_while_after_a_loss() {
        let (quick, slow) = ([Some(QUICK); QUICK_IN_A_ROW as usize], Some(QUICK * 2));
        assert_eq!(after(quick.into_iter().chain([None])), Way::Block, "a spin in vain is no loss");
        assert_eq!(after(quick.into_iter().chain([None, None, slow])), Way::Poll);
        assert_eq!(after([None].into_iter().chain([slow; PRECISE_WAITS as usize])), Way::Block);
    }

    #[test]
    fn each_way_ends_without_a_packet_and_leaves_one_in_the_socket() {
        for (precise, quick) in [(0, 0), (1, 0), (0, QUICK_IN_A_ROW)] {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            let waiter = || Waiter { timeout_ms: 0, precise, quick };
            waiter().wait(&socket, Duration::from_millis(1));
            socket.send_to(b"ack", socket.local_addr().unwrap()).unwrap();
            waiter().wait(&socket, Duration::from_secs(1));
            socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            assert_eq!(socket.recv(&mut [0; 8]).unwrap(), 3);
        }
    }
}
