//! Fuzzes PCF messages: decoding, the round trip, and the translation to a command and its responses.

#![no_main]

use mq_wire::Coding;
use mq_wire::pcf::{CommandId, Header, Message};
use mq_wire::samples::{CODINGS, commands};
use mqsc::{ObjectKind, Outcome};

libfuzzer_sys::fuzz_target!(init: mqe_fuzz::write_seeds(seeds()), |bytes: &[u8]| {
    mq_wire::fuzz::commands(bytes);
    let responses = match Message::decode(Coding::NATIVE, bytes) {
        Ok(message) => {
            mqsc::pcf::definition_from_response(ObjectKind::ALL[bytes.len() % ObjectKind::ALL.len()], &message);
            match mqsc::pcf::read(&message) {
                Ok((command, responses)) => responses.finish(&Outcome::done(&command)),
                Err(responses) => responses,
            }
        }
        Err(error) => mqsc::pcf::reject_malformed(bytes, Coding::NATIVE.order, &error),
    };
    for response in responses {
        Message::decode(Coding::NATIVE, &response.encode(Coding::NATIVE)).unwrap();
    }
});

/// Returns the seeds: the samples in every coding, and their parameters under every command number.
fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for sample in commands() {
        seeds.extend(CODINGS.map(|coding| sample.encode(coding).to_vec()));
        for id in 0..230 {
            let message = Message { header: Header::command(CommandId(id)), ..sample.clone() };
            seeds.push(message.encode(Coding::NATIVE).to_vec());
        }
    }
    seeds
}
