//! What members tell one another beside raft's own messages, with the same head ([`crate::transport`]).
//!
//! | kind | words | body |
//! |---|---|---|
//! | 32 forward | term, boot, sequence of the first | commands: length (u32), then their bytes with a clock of 0 |
//! | 33 turned away | boot, sequence of the first, how many, why | |
//! | 34 ask | boot, round | |
//! | 35 told | boot, round, term, index, 1 if the index is the leader's | |
//! | 36 lease clock | term, milliseconds | |
//! | 37 behind | term, first index that the leader has | |
//! | 38 hold | boot, round, term | |
//! | 39 held | boot, round, term | |
//! | 40 lacks | boot, last index that is sure, last term, last index, 1 if nobody leads | |
//! | 41 has | boot, term, last term, last index, 1 if nothing is lost | |
//! | 42 gift | as an append | as an append |
//! | 43 sum | term, from, to, sum | |
//! | 44 compared | term, to, 1 if it is the same | |
//! | 45 stray | term, to | |
//!
//! A forward is for the leader of its term alone; what becomes of it: [`crate::forwards`]. Asking and telling are the rounds
//! of linearizable reads: [`crate::reads`]; holding and held is how a leader does without: `promises`. Lacking and having is for
//! a member whose log has lost entries: [`crate::debt`]; sums say whether members have come to the same: [`crate::digest`].

use crate::debt::{End, Has};
use crate::digest::Span;
use crate::forwards::Errand;
use crate::proposal::{Busy, Proposal};
use crate::transport::{Head, KIND_APPEND, KIND_FORWARD, KIND_GIFT, Refused, raft_message, seal, unseal};
use bytes::{Buf, BufMut, Bytes};
use coffer_engine::command::Command;
use raft::eraftpb::Message;
use std::borrow::Borrow;

const KIND_TURNED_AWAY: u8 = 33;
const KIND_ASK: u8 = 34;
const KIND_TOLD: u8 = 35;
const KIND_LEASE_CLOCK: u8 = 36;
const KIND_BEHIND: u8 = 37;
const KIND_HOLD: u8 = 38;
const KIND_HELD: u8 = 39;
const KIND_LACKS: u8 = 40;
const KIND_HAS: u8 = 41;
const KIND_SUM: u8 = 43;
const KIND_COMPARED: u8 = 44;
const KIND_STRAY: u8 = 45;

/// Commands that travel in one forward.
pub const COMMANDS_A_FORWARD_MAX: usize = 1 << 14;
/// Length of what stands before each of them.
const COMMAND_HEAD_BYTES: usize = 4;

/// One message between members.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// One of raft's.
    Raft(Message),
    /// Commands for the leader of `term` to propose.
    Forward {
        /// The term that it leads in.
        term: u64,
        /// The sender's run.
        boot: u64,
        /// The number of the first command; the others follow.
        first: u64,
        /// The commands.
        commands: Vec<Proposal>,
    },
    /// Commands of a forward that were not proposed.
    TurnedAway {
        /// The receiver's run.
        boot: u64,
        /// The first one's number.
        first: u64,
        /// How many there are.
        count: u64,
        /// Why.
        why: Busy,
    },
    /// Which term are you in, and how far is it committed if you lead it?
    Ask {
        /// The sender's run.
        boot: u64,
        /// Its question's number.
        round: u64,
    },
    /// The answer.
    Told {
        /// The receiver's run.
        boot: u64,
        /// Its question's number.
        round: u64,
        /// The term that the sender is in.
        term: u64,
        /// The commit index of a leader that knows all that is committed.
        index: Option<u64>,
    },
    /// The leader's lease clock.
    LeaseClock {
        /// The term that it leads in.
        term: u64,
        /// Its clock in milliseconds.
        clock_ms: u64,
    },
    /// Elect nobody else for an election timeout.
    Hold {
        /// The sender's run.
        boot: u64,
        /// Its question's number.
        round: u64,
        /// The term that it leads in.
        term: u64,
    },
    /// The promise.
    Held {
        /// The receiver's run.
        boot: u64,
        /// Its question's number.
        round: u64,
        /// The term that it leads in.
        term: u64,
    },
    /// The receiver seems to lack entries that the leader has no more.
    Behind {
        /// The term that it leads in.
        term: u64,
        /// The first entry that it can send.
        first: u64,
    },
    /// The sender has lost some of what it had behind `sure`.
    Lacks {
        /// The sender's run.
        boot: u64,
        /// The last entry that it has and knows to be committed.
        sure: u64,
        /// The end of its log, if it knows no leader and takes entries from anybody.
        wants: Option<End>,
    },
    /// Entries that follow on the receiver's log.
    Gift(Message),
    /// What the leader's changes sum up to.
    Sum {
        /// The term that it leads in.
        term: u64,
        /// The sum, and of which revisions.
        span: Span,
    },
    /// Whether the sender's do, too.
    Compared {
        /// The term that the receiver leads in.
        term: u64,
        /// Up to which revision.
        to: u64,
        /// Whether they do.
        same: bool,
    },
    /// The receiver has come to something else than most.
    Stray {
        /// The term that the sender leads in.
        term: u64,
        /// Up to which revision that was found.
        to: u64,
    },
    /// What the sender has.
    Has {
        /// The receiver's run.
        boot: u64,
        /// What.
        has: Has,
    },
}

/// The bytes of a forward.
pub(crate) fn forward(
    cluster_id: u64,
    from_to: (u64, u64),
    words: [u64; 3],
    errands: &[impl Borrow<Errand>],
) -> Bytes {
    let [term, boot, first] = words;
    let commands = || errands.iter().map(|errand| &errand.borrow().command);
    let bytes: usize = commands().map(|command| COMMAND_HEAD_BYTES + command.len()).sum();
    let head = Head {
        count: errands.len() as u32,
        words: [term, boot, first, 0, 0, 0],
        ..head(from_to, KIND_FORWARD)
    };
    seal(cluster_id, &head, bytes, |out| {
        for command in commands() {
            out.put_u32_le(command.len() as u32);
            out.put_slice(command);
        }
    })
}

fn head((from, to): (u64, u64), kind: u8) -> Head {
    Head { from, to, kind, ..Head::default() }
}

/// The bytes of a message without a body; `None` for those that have one.
pub(crate) fn encode_short(cluster_id: u64, from_to: (u64, u64), frame: &Frame) -> Option<Bytes> {
    let (kind, words) = match *frame {
        Frame::TurnedAway { boot, first, count, why } => {
            (KIND_TURNED_AWAY, [boot, first, count, busy_code(why), 0, 0])
        }
        Frame::Ask { boot, round } => (KIND_ASK, [boot, round, 0, 0, 0, 0]),
        Frame::Told { boot, round, term, index } => {
            (KIND_TOLD, [boot, round, term, index.unwrap_or(0), u64::from(index.is_some()), 0])
        }
        Frame::LeaseClock { term, clock_ms } => (KIND_LEASE_CLOCK, [term, clock_ms, 0, 0, 0, 0]),
        Frame::Behind { term, first } => (KIND_BEHIND, [term, first, 0, 0, 0, 0]),
        Frame::Hold { boot, round, term } => (KIND_HOLD, [boot, round, term, 0, 0, 0]),
        Frame::Held { boot, round, term } => (KIND_HELD, [boot, round, term, 0, 0, 0]),
        Frame::Lacks { boot, sure, wants } => {
            let (term, last) = wants.unwrap_or_default();
            (KIND_LACKS, [boot, sure, term, last, u64::from(wants.is_some()), 0])
        }
        Frame::Has { boot, has: Has { term, end: (last_term, last), is_whole } } => {
            (KIND_HAS, [boot, term, last_term, last, u64::from(is_whole), 0])
        }
        Frame::Sum { term, span: Span { from, to, sum } } => (KIND_SUM, [term, from, to, sum, 0, 0]),
        Frame::Compared { term, to, same } => (KIND_COMPARED, [term, to, u64::from(same), 0, 0, 0]),
        Frame::Stray { term, to } => (KIND_STRAY, [term, to, 0, 0, 0, 0]),
        Frame::Raft(_) | Frame::Gift(_) | Frame::Forward { .. } => return None,
    };
    Some(seal(cluster_id, &Head { words, ..head(from_to, kind) }, 0, |_| {}))
}

/// Reads a message that was sent to member `me`; gives its sender, too.
///
/// # Errors
/// Why it was not taken; nothing of it may then be used.
pub fn decode(cluster_id: u64, me: u64, bytes: Bytes) -> Result<(u64, Frame), Refused> {
    let (head, body) = unseal(cluster_id, me, bytes)?;
    let from = head.from;
    if head.kind < KIND_FORWARD {
        return Ok((from, Frame::Raft(raft_message(&head, body)?)));
    }
    if head.flags != 0 {
        return Err(Refused::Field);
    }
    if head.kind == KIND_GIFT {
        return Ok((from, Frame::Gift(raft_message(&Head { kind: KIND_APPEND, ..head }, body)?)));
    }
    if head.kind == KIND_FORWARD {
        let [term, boot, first, rest @ ..] = head.words;
        only_zeros(&rest)?;
        return Ok((from, Frame::Forward { term, boot, first, commands: commands(head.count, body)? }));
    }
    if head.count != 0 || !body.is_empty() {
        return Err(Refused::Length);
    }
    let (frame, rest) = match head.words {
        [boot, first, count, why, a, b] if head.kind == KIND_TURNED_AWAY => {
            if count > COMMANDS_A_FORWARD_MAX as u64 {
                return Err(Refused::Range);
            }
            (Frame::TurnedAway { boot, first, count, why: busy_of(why).ok_or(Refused::Field)? }, [a, b, 0])
        }
        [boot, round, a, b, c, d] if head.kind == KIND_ASK => {
            only_zeros(&[d])?;
            (Frame::Ask { boot, round }, [a, b, c])
        }
        [boot, round, term, index, leads, rest] if head.kind == KIND_TOLD => {
            if leads > 1 || (leads == 0 && index != 0) {
                return Err(Refused::Field);
            }
            (Frame::Told { boot, round, term, index: (leads == 1).then_some(index) }, [rest, 0, 0])
        }
        [term, clock_ms, a, b, c, d] if head.kind == KIND_LEASE_CLOCK => {
            only_zeros(&[d])?;
            (Frame::LeaseClock { term, clock_ms }, [a, b, c])
        }
        [term, first, a, b, c, d] if head.kind == KIND_BEHIND => {
            only_zeros(&[d])?;
            (Frame::Behind { term, first }, [a, b, c])
        }
        [boot, round, term, a, b, c] if head.kind == KIND_HOLD => {
            (Frame::Hold { boot, round, term }, [a, b, c])
        }
        [boot, round, term, a, b, c] if head.kind == KIND_HELD => {
            (Frame::Held { boot, round, term }, [a, b, c])
        }
        [boot, sure, term, last, wants, rest] if head.kind == KIND_LACKS => {
            if wants > 1 || (wants == 0 && (term, last) != (0, 0)) {
                return Err(Refused::Field);
            }
            (Frame::Lacks { boot, sure, wants: (wants == 1).then_some((term, last)) }, [rest, 0, 0])
        }
        [boot, term, last_term, last, whole, rest] if head.kind == KIND_HAS => {
            if whole > 1 || last_term > term {
                return Err(Refused::Field);
            }
            (
                Frame::Has { boot, has: Has { term, end: (last_term, last), is_whole: whole == 1 } },
                [rest, 0, 0],
            )
        }
        [term, from, to, sum, a, b] if head.kind == KIND_SUM => {
            (Frame::Sum { term, span: Span { from, to, sum } }, [a, b, 0])
        }
        [term, to, same, a, b, c] if head.kind == KIND_COMPARED => {
            if same > 1 {
                return Err(Refused::Field);
            }
            (Frame::Compared { term, to, same: same == 1 }, [a, b, c])
        }
        [term, to, a, b, c, d] if head.kind == KIND_STRAY => {
            only_zeros(&[d])?;
            (Frame::Stray { term, to }, [a, b, c])
        }
        _ => return Err(Refused::Kind),
    };
    only_zeros(&rest)?;
    Ok((from, frame))
}

fn only_zeros(words: &[u64]) -> Result<(), Refused> {
    if words.iter().all(|&word| word == 0) { Ok(()) } else { Err(Refused::Field) }
}

fn commands(count: u32, mut body: Bytes) -> Result<Vec<Proposal>, Refused> {
    let count = count as usize;
    if count == 0 || count > COMMANDS_A_FORWARD_MAX || count * COMMAND_HEAD_BYTES > body.len() {
        return Err(Refused::Length);
    }
    let mut commands = Vec::with_capacity(count);
    for _ in 0..count {
        if body.len() < COMMAND_HEAD_BYTES {
            return Err(Refused::Length);
        }
        let length = body.get_u32_le() as usize;
        if length > body.len() {
            return Err(Refused::Length);
        }
        let command = Proposal::decode(&body.split_to(length)).ok_or(Refused::Command)?;
        // those that a leader alone thinks of
        if let Some(Command::Bootstrap { .. } | Command::LeaseExpire { .. }) = command.command() {
            return Err(Refused::Command);
        }
        commands.push(command);
    }
    if body.is_empty() { Ok(commands) } else { Err(Refused::Length) }
}

/// Reasons in the order of their codes.
const BUSY: [Busy; 7] = [
    Busy::NoLeader,
    Busy::LeaderChanged,
    Busy::Stopped,
    Busy::TooManyRequests,
    Busy::NoSpace,
    Busy::TooLate,
    Busy::NotReady,
];

fn busy_code(why: Busy) -> u64 {
    BUSY.iter().position(|&other| other == why).unwrap_or(0) as u64
}

fn busy_of(code: u64) -> Option<Busy> {
    BUSY.get(usize::try_from(code).ok()?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::Asker;
    use coffer_engine::command::{PutRequest, Stamped};
    use proptest::prelude::*;

    fn errand(command: Vec<u8>) -> Errand {
        Errand { command, asker: Asker::Expiry, came: 0 }
    }

    fn put(value: &[u8]) -> Vec<u8> {
        let put =
            PutRequest { key: "k".into(), value: Bytes::copy_from_slice(value), ..PutRequest::default() };
        Stamped { clock_ms: 0, command: Command::Put(put) }.encode().unwrap()
    }

    #[test]
    fn every_kind_comes_back_as_it_went() {
        for frame in [
            Frame::TurnedAway { boot: 1, first: 2, count: 3, why: Busy::NoSpace },
            Frame::Ask { boot: 3, round: 4 },
            Frame::Told { boot: 5, round: 6, term: 7, index: Some(0) },
            Frame::Told { boot: 5, round: 6, term: 7, index: None },
            Frame::LeaseClock { term: 8, clock_ms: 9 },
            Frame::Behind { term: 8, first: 9 },
            Frame::Hold { boot: 1, round: 2, term: 3 },
            Frame::Held { boot: 1, round: 2, term: 3 },
            Frame::Sum { term: 1, span: Span { from: 2, to: 3, sum: 4 } },
            Frame::Compared { term: 1, to: 2, same: true },
            Frame::Stray { term: 1, to: 2 },
            Frame::Lacks { boot: 1, sure: 2, wants: None },
            Frame::Lacks { boot: 1, sure: 2, wants: Some((0, 0)) },
            Frame::Lacks { boot: 1, sure: 2, wants: Some((3, 4)) },
            Frame::Has { boot: 1, has: Has { term: 4, end: (3, 2), is_whole: true } },
        ] {
            let bytes = encode_short(9, (2, 1), &frame).unwrap();
            assert_eq!(decode(9, 1, bytes), Ok((2, frame)));
        }
        let bytes = forward(9, (2, 1), [5, 6, 7], &[put(b"one"), put(b"")].map(errand));
        let Ok((2, Frame::Forward { term: 5, boot: 6, first: 7, commands })) = decode(9, 1, bytes) else {
            panic!("not the same forward");
        };
        assert_eq!(commands.len(), 2);
    }

    #[test]
    fn commands_that_a_leader_alone_thinks_of_are_refused() {
        let expire = Stamped { clock_ms: 0, command: Command::LeaseExpire { id: 7 } }.encode().unwrap();
        let stamped = Stamped { clock_ms: 1, command: Command::Compact { revision: 7 } }.encode().unwrap();
        for command in [expire, stamped, b"nonsense".to_vec()] {
            let bytes = forward(9, (2, 1), [5, 6, 7], &[put(b"one"), command].map(errand));
            assert_eq!(decode(9, 1, bytes), Err(Refused::Command));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_with_a_right_sum_are_read_without_a_panic(
            mut bytes in proptest::collection::vec(any::<u8>(), 88..200),
            kind in 30u8..47,
            count in 0u32..4,
        ) {
            bytes[..4].copy_from_slice(b"cfm1");
            bytes[8..16].copy_from_slice(&9u64.to_le_bytes());
            bytes[24..32].copy_from_slice(&1u64.to_le_bytes());
            bytes[32..36].copy_from_slice(&[kind, 0, 0, 0]);
            bytes[36..40].copy_from_slice(&count.to_le_bytes());
            for at in (40..88).step_by(8) {
                bytes[at + 1..at + 8].fill(0);
            }
            let sum = crc32fast::hash(&bytes[8..]);
            bytes[4..8].copy_from_slice(&sum.to_le_bytes());
            let _ = decode(9, 1, bytes.into());
        }
    }
}
