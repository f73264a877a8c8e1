//! Tests of MQINQ and MQSET: integers in both byte orders, characters in each code page, and mismatched
//! counts.

use mq_client::ClientError;
use mq_wire::{OpenOptions, Reason, Selector};

use crate::config::PeerConfig;
use crate::pair::{connected, open, queue};

#[tokio::test]
async fn character_attributes_convert_in_every_code_page() {
    for ccsid in [819, 437, 850, 500] {
        for config in [PeerConfig::default().ccsid(ccsid), PeerConfig::default().ccsid(ccsid).big_endian()] {
            let (mut connection, mut peer) = connected(config).await;
            let handle = open(&mut connection, &mut peer, 2).await;
            let script = async {
                let call = peer.expect_call(0x89).await;
                let mut reader = call.body_reader(&peer);
                let requested = reader.selectors();
                reader.finish();
                assert_eq!(requested.selectors, [2013, 3, 2016, 15]);
                assert_eq!((requested.integers, requested.chars), (2, 112));
                let mut body = requested.echo(peer.coding());
                for number in [-1_i32, 123_456_789] {
                    body.extend(peer.coding().u32(number as u32));
                }
                body.extend(peer.coding().chars("a queue, présent [1]", 64));
                body.extend(peer.coding().chars("APP.QUEUE", 48));
                peer.reply(&call, 0, 0, 2, &body).await;

                let call = peer.expect_call(0x88).await;
                let mut reader = call.body_reader(&peer);
                let requested = reader.selectors();
                assert_eq!(
                    (requested.selectors.as_slice(), requested.integers, requested.chars),
                    (&[2023, 9][..], 1, 64)
                );
                assert_eq!((reader.number(), reader.text(64)), (1, "donnée {x}".to_owned()));
                reader.finish();
                // Some queue managers echo the request's body.
                let body = call.body.clone();
                peer.reply(&call, 0, 0, 2, &body).await;
            };
            let client = async {
                let selectors = [2013, 3, 2016, 15].map(Selector).to_vec();
                let found = connection.inquire(handle, selectors, 112).await.unwrap();
                assert_eq!(found.ints, [-1, 123_456_789]);
                let text: String = found.chars.iter().map(|byte| char::from(*byte)).collect();
                assert_eq!(text, format!("{:64}{:48}", "a queue, présent [1]", "APP.QUEUE"), "{ccsid}");
                let mut data = b"donn\xE9e {x}".to_vec();
                data.resize(64, b' ');
                let set = connection.set(handle, [2023, 9].map(Selector).to_vec(), vec![1], data).await;
                assert_eq!(set.unwrap(), Reason::NONE);
            };
            tokio::join!(client, script);
        }
    }
}

#[tokio::test]
async fn warnings_return_values_and_errors_do_not() {
    let (mut connection, mut peer) = connected(PeerConfig::default()).await;
    let handle = open(&mut connection, &mut peer, 2).await;
    for (codes, has_body) in [((1, 2068), true), ((1, 2008), true), ((2, 2067), false), ((2, 2038), true)] {
        let script = async {
            let call = peer.expect_call(0x89).await;
            let requested = call.body_reader(&peer).selectors();
            let mut body = requested.echo(peer.coding());
            body.extend(peer.coding().u32(u32::MAX));
            body.extend(peer.coding().chars("", 48));
            peer.reply(&call, codes.0, codes.1, 2, if has_body { &body } else { &[] }).await;
            let call = peer.expect_call(0x88).await;
            peer.reply(&call, codes.0, codes.1, 2, &[]).await;
        };
        let client = async {
            let selectors = vec![Selector(2016), Selector(22)];
            let found = connection.inquire(handle, selectors, 48).await;
            match &found {
                Ok(found) => assert_eq!((1, found.reason.0 as u32, found.ints[0]), (codes.0, codes.1, -1)),
                Err(error) => assert_eq!((2, error.reason().0 as u32), codes),
            }
            let set = connection.set(handle, vec![Selector(9)], vec![1], vec![]).await;
            let actual = set.map(|reason| (1, reason.0 as u32)).unwrap_or_else(|e| (2, e.reason().0 as u32));
            assert_eq!(actual, codes);
        };
        tokio::join!(client, script);
    }
}

/// Applications access values by position, so a reply with different counts must not reach them.
#[tokio::test]
async fn mismatched_attribute_counts_break_connection() {
    for (integers, chars) in [(0, 48), (2, 48), (1, 49)] {
        let (mut connection, mut peer) = connected(PeerConfig::default()).await;
        let script = async {
            let call = peer.expect_call(0x89).await;
            let mut requested = call.body_reader(&peer).selectors();
            (requested.integers, requested.chars) = (integers, chars);
            let mut body = requested.echo(peer.coding());
            body.extend(vec![0; 4 * integers as usize + chars as usize]);
            peer.reply(&call, 0, 0, 2, &body).await;
        };
        let inquire = connection.inquire(2, vec![Selector(3), Selector(2016)], 48);
        let (outcome, ()) = tokio::join!(inquire, script);
        let error = outcome.unwrap_err();
        assert!(matches!(error, ClientError::Broken { call: "MQINQ", .. }), "{error}");
        assert_eq!(error.reason(), Reason::CONNECTION_BROKEN);
        assert!(!connection.is_usable());
    }
}

#[tokio::test]
async fn inquires_queue_manager_attributes() {
    let (mut connection, mut peer) = connected(PeerConfig::default().big_endian()).await;
    let script = async {
        let call = peer.expect_call(0x83).await;
        let (od, options) = peer.reply_to_open(&call, 6).await;
        assert_eq!((od.number("ObjectType"), od.text("ObjectName"), options), (5, "", 0x20));
        let call = peer.expect_call(0x89).await;
        let requested = call.body_reader(&peer).selectors();
        assert_eq!((call.handle, requested.selectors.as_slice()), (6, &[31, 32, 2][..]));
        let mut body = requested.echo(peer.coding());
        [920, 3, 819].iter().for_each(|value| body.extend(peer.coding().u32(*value)));
        peer.reply(&call, 0, 0, 6, &body).await;
    };
    let client = async {
        let od = mq_wire::Mqod { object_type: mq_wire::ObjectType::Q_MGR, ..queue("X") };
        let od = mq_wire::Mqod { object_name: mq_wire::ObjectName::BLANK, ..od };
        let handle = connection.open(od, OpenOptions::INQUIRE).await.unwrap().handle;
        let found = connection.inquire(handle, [31, 32, 2].map(Selector).to_vec(), 0).await.unwrap();
        assert_eq!((found.ints, found.chars), (vec![920, 3, 819], vec![]));
    };
    tokio::join!(client, script);
}
