//! Tests of compressed commands: when the log has them, and how damaged ones fail.

use bytes::Bytes;
use prost::Message as _;

use super::fixture::Member;
use crate::{
    base::{
        compression::Compressor,
        proto::revgatepb::{Command, command::Request},
    },
    cluster::consensus::{batch::ProposalBatch, compressed_commands::CompressorPool},
    store::apply::fixture::{command, put},
};

fn stored(value: &str) -> Vec<u8> {
    CompressorPool::default().compress(command(put("a", value)).encode_to_vec())
}

fn received(commands: &[Vec<u8>]) -> std::io::Result<ProposalBatch> {
    ProposalBatch::decode(ProposalBatch::new(commands, Vec::new(), None).encoded().clone())
}

#[tokio::test]
async fn large_commands_are_compressed_from_level_10_on_and_survive_a_crash() {
    crate::base::clock::watchdog::arm();
    let (member, value) = (Member::start().await, "a line of a pod\n".repeat(1_000));
    for (level, expected) in [(9, 16_000..17_000), (10, 1..1_000)] {
        member.propose(Request::FeatureLevelSet(level)).await.unwrap();
        let before = member.metrics.wal_write_bytes.get();
        member.propose(put(&format!("key-{level}"), &value)).await.unwrap();
        assert!(expected.contains(&(member.metrics.wal_write_bytes.get() - before)), "level {level}");
    }
    let member = Member::start_in(member.crash().await, |_| {}).await.unwrap();
    assert_eq!([member.value("key-9"), member.value("key-10")], [Some(value.clone()), Some(value)]);
}

#[test]
fn a_batch_keeps_the_order_and_the_plain_size_of_mixed_commands() {
    let values = ["small".to_owned(), "x".repeat(10_000), "y".repeat(1_900), "z".repeat(17 << 20)];
    let commands = values.each_ref().map(|value| stored(value));
    assert_eq!(commands.each_ref().map(|command| command.len() < 100), [true, true, false, false]);
    let batch = received(&commands).unwrap();
    assert!(batch.commands().unwrap() == values.each_ref().map(|value| command(put("a", value))));
    assert!(batch.plain_bytes().abs_diff(values.iter().map(String::len).sum()) < 100);
}

#[test]
fn the_decoder_of_earlier_releases_fails_on_a_compressed_command() {
    assert!(Command::decode(Bytes::from(stored(&"x".repeat(10_000)))).is_err());
}

#[test]
fn a_batch_beyond_the_bound_or_with_a_damaged_command_is_refused() {
    let large = stored(&"x".repeat(7 << 20));
    assert!(received(&vec![large.clone(); 2]).is_ok_and(|batch| batch.shared_commands().is_ok()));
    assert!(received(&vec![large.clone(); 3]).unwrap_err().to_string().contains("are allowed"));
    let (mut damaged, malformed) = (large, Compressor::default().compress(&[0xff; 5_000]).unwrap());
    *damaged.last_mut().unwrap() ^= 1;
    for command in [damaged, malformed] {
        let batch = received(&[command]).unwrap();
        assert!(batch.shared_commands().is_err() && batch.commands().is_err());
    }
}
