//! Packs commands into the code of a program, and unpacks them on the leader.
//!
//! ```text
//! part 0     format (1) | protocol (2 or 3) | atomic (0 or 1) | number of arguments of each command
//! part 1...  the arguments of all commands
//! ```
//!
//! The numbers of arguments are varints. The arguments are separate parts, so packing copies no
//! value. The output has one part for each command that ran: its reply, encoded for the protocol.

use bytes::Bytes;
use ringwood_strong::model::{Program, ShardId};
use ringwood_wire::{Reader, Writer};

use crate::command::Command;
use crate::resp::Protocol;

const FORMAT: u8 = 1;

/// How the commands of a program relate to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Batch {
    /// Independent commands. The program may stop after any command, and then has fewer replies
    /// than commands. The remaining commands have had no effect, and must be sent again.
    Pipeline,
    /// The commands of a `MULTI` block. All of them run.
    Transaction,
}

/// The unpacked code of a program.
#[derive(Debug)]
pub(crate) struct Code<'a> {
    pub(crate) protocol: Protocol,
    pub(crate) batch: Batch,
    /// The arguments of each command.
    pub(crate) commands: Vec<&'a [Bytes]>,
}

/// Returns the program that runs `commands` on `shard`.
pub fn pack<'a>(
    shard: ShardId,
    commands: impl IntoIterator<Item = &'a Command, IntoIter: Clone>,
    protocol: Protocol,
    batch: Batch,
) -> Program {
    let commands = commands.into_iter();
    let args: usize = commands.clone().map(|command| command.args().len()).sum();
    let (mut header, mut code) = (Writer::new(), Vec::with_capacity(1 + args));
    header.reserve(3 + args);
    code.push(Bytes::new());
    let version = if protocol == Protocol::Resp2 { 2 } else { 3 };
    header.put(&[FORMAT, version, u8::from(batch == Batch::Transaction)]);
    let mut program = Program::new(shard, code, true);
    program.commands = 0;
    for command in commands {
        header.varint(command.args().len() as u64);
        program.code.extend_from_slice(command.args());
        program.is_read_only &= !command.spec().writes();
        program.commands += 1;
    }
    program.code[0] = header.into_vec().into();
    program
}

impl<'a> Code<'a> {
    /// Returns `None` if `code` is malformed.
    pub(crate) fn unpack(code: &'a [Bytes]) -> Option<Self> {
        let (header, mut args) = code.split_first()?;
        let mut header = Reader(header);
        let protocol = match header.array()? {
            [FORMAT, 2] => Protocol::Resp2,
            [FORMAT, 3] => Protocol::Resp3,
            _ => return None,
        };
        let batch = if header.bool()? {
            Batch::Transaction
        } else {
            Batch::Pipeline
        };
        let mut commands = Vec::with_capacity(header.0.len());
        while !header.is_empty() {
            commands.push(args.split_off(..usize::try_from(header.varint()?).ok()?)?);
        }
        args.is_empty().then_some(Self {
            protocol,
            batch,
            commands,
        })
    }
}
