//! Reads and writes the primitive values of the topology encoding.

use crate::error::{Error, Result};
use crate::node::{Address, NodeId, NodeSet, NodeState, Zone};
use crate::topology::{ReplicaMove, ReplicationFactor};

pub(super) struct Writer(Vec<u8>);

pub(super) struct Reader<'b> {
    bytes: &'b [u8],
    offset: usize,
    what: &'static str,
}

impl Writer {
    pub fn new(header: [u8; 2]) -> Writer {
        Writer(header.to_vec())
    }

    pub fn finish(self) -> Vec<u8> {
        self.0
    }

    pub fn write_u8(&mut self, value: u8) {
        self.0.push(value);
    }

    pub fn write_u16(&mut self, value: u16) {
        self.0.extend(value.to_le_bytes());
    }

    pub fn write_u32(&mut self, value: u32) {
        self.0.extend(value.to_le_bytes());
    }

    pub fn write_u64(&mut self, value: u64) {
        self.0.extend(value.to_le_bytes());
    }

    pub fn write_count(&mut self, count: usize) {
        self.write_u32(u32::try_from(count).expect("bounded far below"));
    }

    pub fn write_str(&mut self, text: &str) {
        self.write_count(text.len());
        self.0.extend(text.as_bytes());
    }

    pub fn write_option<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Writer, T)) {
        self.write_u8(value.is_some().into());
        if let Some(value) = value {
            write(self, value);
        }
    }

    pub fn write_node_id(&mut self, node: NodeId) {
        self.write_u64(node.0);
    }

    pub fn write_node_set(&mut self, nodes: &NodeSet) {
        self.write_count(nodes.len());
        nodes.iter().for_each(|&node| self.write_node_id(node));
    }

    pub fn write_move(&mut self, replica_move: &ReplicaMove) {
        self.write_node_set(&replica_move.add);
        self.write_node_set(&replica_move.remove);
    }

    pub fn write_address(&mut self, address: &Address) {
        self.write_str(address.host());
        self.write_u16(address.port());
    }

    pub fn write_zone(&mut self, zone: Option<&Zone>) {
        self.write_option(zone, |writer, zone| writer.write_str(zone.as_str()));
    }

    pub fn write_node_state(&mut self, state: NodeState) {
        self.write_u8(match state {
            NodeState::Joining => 1,
            NodeState::Active => 2,
            NodeState::Draining => 3,
            NodeState::Gone => 4,
        });
    }

    pub fn write_replication_factor(&mut self, factor: ReplicationFactor) {
        self.write_u8(factor.get());
    }
}

impl<'b> Reader<'b> {
    pub fn new(bytes: &'b [u8], description: &'static str) -> Reader<'b> {
        Reader { bytes, offset: 0, what: description }
    }

    pub fn malformed_error(&self, detail: &'static str) -> Error {
        Error::Malformed { what: self.what, offset: self.offset, detail }
    }

    pub fn expect_end(&self) -> Result<()> {
        match self.offset == self.bytes.len() {
            true => Ok(()),
            false => Err(self.malformed_error("trailing bytes")),
        }
    }

    fn take(&mut self, length: usize) -> Result<&'b [u8]> {
        let rest = &self.bytes[self.offset..];
        let taken = rest.get(..length).ok_or_else(|| self.malformed_error("unexpected end"))?;
        self.offset += length;
        Ok(taken)
    }

    fn array<const LENGTH: usize>(&mut self) -> Result<[u8; LENGTH]> {
        Ok(self.take(LENGTH)?.try_into().expect("as many as were asked for"))
    }

    pub fn read_u8(&mut self) -> Result<u8> {
        Ok(self.array::<1>()?[0])
    }

    pub fn read_u16(&mut self) -> Result<u16> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub fn read_u32(&mut self) -> Result<u32> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub fn read_u64(&mut self) -> Result<u64> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads a count and then calls `read` that many times. Nothing is preallocated, so a corrupt
    /// count cannot cause a large allocation.
    pub fn read_sequence(
        &mut self,
        mut read: impl FnMut(&mut Reader<'b>) -> Result<()>,
    ) -> Result<()> {
        (0..self.read_u32()?).try_for_each(|_| read(self))
    }

    pub fn read_str(&mut self) -> Result<&'b str> {
        let length = self.read_u32()?;
        let bytes = self.take(length as usize)?;
        std::str::from_utf8(bytes).map_err(|_| self.malformed_error("text that is not UTF-8"))
    }

    pub fn read_option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<Option<T>> {
        match self.read_u8()? {
            0 => Ok(None),
            1 => read(self).map(Some),
            _ => Err(self.malformed_error("invalid option")),
        }
    }

    pub fn read_node_id(&mut self) -> Result<NodeId> {
        Ok(NodeId(self.read_u64()?))
    }

    pub fn read_node_set(&mut self) -> Result<NodeSet> {
        let mut nodes = NodeSet::new();
        self.read_sequence(|reader| {
            let node = reader.read_node_id()?;
            if nodes.last().is_some_and(|&last| last >= node) {
                return Err(reader.malformed_error("nodes out of order"));
            }
            nodes.insert(node);
            Ok(())
        })?;
        Ok(nodes)
    }

    pub fn read_move(&mut self) -> Result<ReplicaMove> {
        Ok(ReplicaMove { add: self.read_node_set()?, remove: self.read_node_set()? })
    }

    pub fn read_address(&mut self) -> Result<Address> {
        let host = self.read_str()?;
        let port = self.read_u16()?;
        Address::new(host, port).map_err(|_| self.malformed_error("invalid address"))
    }

    pub fn read_zone(&mut self) -> Result<Option<Zone>> {
        self.read_option(|reader| {
            Zone::new(reader.read_str()?).map_err(|_| reader.malformed_error("invalid zone"))
        })
    }

    pub fn read_node_state(&mut self) -> Result<NodeState> {
        match self.read_u8()? {
            1 => Ok(NodeState::Joining),
            2 => Ok(NodeState::Active),
            3 => Ok(NodeState::Draining),
            4 => Ok(NodeState::Gone),
            _ => Err(self.malformed_error("invalid node state")),
        }
    }

    pub fn read_replication_factor(&mut self) -> Result<ReplicationFactor> {
        ReplicationFactor::new(self.read_u8()?)
            .map_err(|_| self.malformed_error("invalid replication factor"))
    }
}
