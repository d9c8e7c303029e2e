//! Damaged requests and batches, and batches that the reference library of each codec has made.

use std::future::ready;

use bytes::Bytes;
use futures_util::FutureExt as _;

use crate::{
    admin::{cluster, configs, topics},
    apis::APIS,
    batch,
    codec::{Decoded, Writer},
    compress::compress,
    compression::{Error, decompress},
    errors::Code,
    fetch,
    groups::{directory, membership, offset_commit, offset_delete, offset_fetch},
    list_offsets, metadata, produce,
    request::{Header, Response},
    sasl::{Challenge, bearer, plain},
    split::Split,
};
use quorate_api::{Admission, Drain, Limits, Memory, OverloadControl};
use quorate_fuzz::Target;
use quorate_metrics::Metrics;
use quorate_net::Caller;
use quorate_proto::kafka::v1::{Group, Member};

/// One record with the key `k`, 70,000 times `v`, and a header `h` without a value.
fn record() -> Vec<u8> {
    [&b"\xf8\xc5\x08\0\0\0\x02k\xe0\xc5\x08"[..], &[b'v'; 70_000], b"\x02\x02h\x01"].concat()
}

/// That record with each codec: gzip with a file name, snappy without and with Java's framing, LZ4 in
/// two linked blocks, and Zstandard without a stated size.
fn compressed() -> [(i16, Vec<u8>); 5] {
    let gzip = [
        &b"\x1f\x8b\x08\x08\0\0\0\0\x02\xffn\0\xed\xc1\x31\x0d\0\x20\x0c\0\xb0\xb1\x6b\x52\x49\xf8\x71\x38\
           \x1f\xc8\xe0\xc4\x04\x67\xdb\xdb\x15\x11\xb9\x4e\xd7\x06"[..],
        &[0; 67],
        b"\xbe\xcb\x9c\xe3\x01\xb5\x35\x06\xf9\x7f\x11\x01\0",
    ];
    let lz4 = [
        &b"\x04\x22\x4d\x18\x48\x40\x7f\x11\x01\0\0\0\0\0\xe3\x16\x01\0\0\xcf\xf8\xc5\x08\0\0\0\x02k\xe0\
           \xc5\x08v\x01\0"[..],
        &[0xff; 256],
        b"\xdc\x50vvvvv\x1b\0\0\0\x0f\x01\0",
        &[0xff; 17],
        b"\x78\x50v\x02\x02h\x01\0\0\0\0",
    ];
    let zstd = b"\x28\xb5\x2f\xfd\0\x38\xc5\0\0\x80\xf8\xc5\x08\0\0\0\x02k\xe0\xc5\x08v\x02\x02h\x01\x01\0\
                 \x6c\x11\x39\x48\x02";
    let snappy = |part: &[u8]| snap::raw::Encoder::new().compress_vec(part).expect("it is small");
    let mut framed = Writer::default();
    framed.buffer.extend_from_slice(b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01");
    record().chunks(32 << 10).for_each(|part| framed.bytes(&snappy(part)));
    [
        (1, gzip.concat()),
        (2, snappy(&record())),
        (2, framed.buffer),
        (3, lz4.concat()),
        (4, zstd.to_vec()),
    ]
}

/// The part of a batch of one record that its checksum covers.
fn checked(codec: i16, records: &[u8]) -> Vec<u8> {
    [&codec.to_be_bytes()[..], &[0; 34], &[0, 0, 0, 1], records].concat()
}

/// The batch with that part.
fn sealed(checked: &[u8]) -> Bytes {
    let length = checked.len() as u32 + 9;
    let checksum = crc32c::crc32c(checked);
    let head = [&[0; 8][..], &length.to_be_bytes(), &[0, 0, 0, 0, 2], &checksum.to_be_bytes()];
    [&head.concat()[..], checked].concat().into()
}

#[test]
fn each_codec_yields_the_records_and_stops_at_the_limit() {
    let record = record();
    for (codec, input) in compressed() {
        assert!(decompress(codec, &input, record.len()).unwrap() == record, "{codec}");
        for limit in [100, record.len() - 1] {
            assert_eq!(decompress(codec, &input, limit), Err(Error::TooLarge), "{codec}");
        }
        let cut = &input[..input.len() - 9];
        assert_eq!(decompress(codec, cut, record.len()), Err(Error::Corrupt), "{codec}");
        let events = batch::events(&batch::decode(&sealed(&checked(codec, &input))).unwrap());
        let event = &events.unwrap()[0];
        assert_eq!((event.key.as_deref(), &*event.headers[0].name), (Some(&b"k"[..]), "h"));
    }
}

#[test]
fn each_codec_of_a_fetch_keeps_records_of_several_blocks_of_which_one_is_incompressible() {
    let mut rng = quorate_types::Rng::new(1);
    let noise = Vec::from_iter((0..140_000).map(|_| rng.below(256) as u8));
    let records = [&record()[..], &noise].concat();
    for codec in 1..=4 {
        let compressed = compress(codec, &records).unwrap();
        assert!(
            decompress(codec as i16, &compressed, records.len()).unwrap() == records,
            "{codec}"
        );
        assert_eq!(compress(codec, &noise[..1_000]), None, "{codec} gains nothing");
    }
}

#[test]
fn a_batch_with_a_flipped_bit_is_corrupt() {
    let mut flipped = sealed(&checked(0, &record())).to_vec();
    flipped[100] ^= 1;
    assert_eq!(batch::decode(&flipped.into()).unwrap_err().code, Code::CORRUPT_MESSAGE);
}

#[test]
fn fuzz_kafka_batches() {
    let mut good = Vec::from(compressed().map(|(codec, records)| checked(codec, &records)));
    good.push(checked(0, b"\x2e\0\0\0\x01\x02v\x02\x18quorate-type\x04Ty"));
    good.iter()
        .for_each(|bytes| drop(batch::events(&batch::decode(&sealed(bytes)).unwrap()).unwrap()));
    // A few bytes may expand to the limit of a batch, in a buffer that grows.
    Target::new("kafka batches", 600).allocating(128, 32 << 20).damaged(&good, |input| {
        let _ = batch::decode(&sealed(input)).and_then(|batch| batch::events(&batch));
    });
}

#[test]
fn fuzz_kafka_requests() {
    let request = |key: u8, version: u8, before: usize, partition: usize| {
        let topics = b"\0\0\0\x01\0\x01t\0\0\0\x01";
        let header = [0, key, 0, version, 0, 0, 0, 0, 0, 1, b'c'];
        [&header[..], &vec![0; before], topics, &vec![0; partition]].concat()
    };
    let good = [
        request(0, 7, 8, 8),
        request(1, 11, 25, 34),
        request(2, 5, 5, 16),
        request(3, 8, 0, 0),
        request(8, 7, 10, 18),
        request(11, 5, 16, 1),
        request(19, 4, 0, 10),
        b"\0\x2c\0\0\0\0\0\0\0\0\0\0\0\x01\x02\0\x01t\0\0\0\x01\0\x01a\0\0\x01b\0".to_vec(),
        b"\0\x12\0\x03\0\0\0\0\xff\xff\x01\0\x01x\x02a\x02b\0".to_vec(),
        b"n,,n=user,r=nonce".to_vec(),
        b"n,a=user,\x01auth=Bearer token\x01\x01".to_vec(),
    ];
    let decode = |input: &[u8]| {
        let text = String::from_utf8_lossy(input);
        let _ = (plain(&text), bearer(&text));
        let _ = Challenge::new(&text, "").and_then(|scram| scram.proof(&text));
        let header = Header::decode(&Bytes::copy_from_slice(input)).ok()?;
        let version = header.version;
        let mut body = header.body();
        match header.row().key {
            0 => produce::Request::decode(version, body).map(drop).ok(),
            1 => fetch::Request::decode(version, body).map(drop).ok(),
            2 => list_offsets::decode(version, body).map(drop).ok(),
            3 => metadata::decode(version, body).map(drop).ok(),
            8 => offset_commit::decode(version, body).map(drop).ok(),
            11 => membership::decode_join(version, body).map(drop).ok(),
            19 => body.array(topics::new_topic).map(drop).ok(),
            _ => Some(()),
        }
    };
    assert!(good[..9].iter().all(|input| decode(input).is_some()));
    Target::new("kafka requests", 5_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

#[test]
fn fuzz_kafka_group_requests() {
    let flexible = |key: u8, version: u8, body: &[&[u8]]| {
        [&[0, key, 0, version, 0, 0, 0, 0, 0, 1, b'c', 0][..], &body.concat()].concat()
    };
    let good = [
        flexible(8, 10, &[b"\x02g\0\0\0\x01\x02m\0\x02", &[7; 16], b"\x02", &[0; 20]]),
        flexible(9, 7, &[b"\x02g\x02\x02t\x02\0\0\0\0\0\0\0"]),
        flexible(9, 10, &[b"\x02\x02g\0\0\0\0\0\x02", &[7; 16], b"\x02\0\0\0\0\0\0\0\0"]),
        flexible(10, 4, &[b"\0\x03\x02g\x02h\0"]),
        flexible(11, 9, &[b"\x02g", &[0; 8], b"\x01\0\x02c\x02\x02r\x02m\0\0\0"]),
        flexible(13, 5, &[b"\x02g\x02\x02m\0\x02r\0\0"]),
        flexible(14, 5, &[b"\x02g\0\0\0\x01\x02m\0\x02c\x02r\x02\x02m\x02a\0\0"]),
        b"\0\x2f\0\0\0\0\0\0\0\0\0\x01g\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0".to_vec(),
    ];
    let decode = |input: &[u8]| {
        let input = Bytes::copy_from_slice(input);
        let members = vec![Member { metadata: input.clone(), ..Member::default() }];
        let _ = offset_delete::subscriptions(&Group { members, ..Group::default() });
        let header = Header::decode(&input).ok()?;
        let version = header.version;
        let body = header.body();
        match header.row().key {
            8 => offset_commit::decode(version, body).map(drop).ok(),
            9 => offset_fetch::decode(version, body).map(drop).ok(),
            10 => directory::decode_find(version, body).map(drop).ok(),
            11 => membership::decode_join(version, body).map(drop).ok(),
            13 => membership::decode_leave(version, body).map(drop).ok(),
            14 => membership::decode_sync(version, body).map(drop).ok(),
            47 => offset_delete::decode(body).map(drop).ok(),
            _ => None,
        }
    };
    good.iter().for_each(|input| assert!(decode(input).is_some(), "{input:?}"));
    Target::new("kafka group requests", 3_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

#[test]
fn fuzz_kafka_settings() {
    let flexible = |key: u8, version: u8, body: &[u8]| {
        [&[0, key, 0, version, 0, 0, 0, 0, 0, 1, b'c', 0][..], body].concat()
    };
    let good = [
        flexible(32, 4, b"\x02\x02\x02t\x02\x02a\0\x01\x01\0"),
        flexible(33, 2, b"\x02\x02\x02t\x02\x02a\x02b\0\0\0\0"),
        flexible(44, 1, b"\x02\x04\x01\x02\x02a\x01\0\0\0\x01\0"),
        b"\0\x21\0\0\0\0\0\0\0\0\0\0\0\x01\x02\0\x01t\0\0\0\x01\0\x01a\0\x01b\0".to_vec(),
    ];
    let decode = |input: &[u8]| {
        let header = Header::decode(&Bytes::copy_from_slice(input)).ok()?;
        match header.row().key {
            32 => configs::Description::decode(header.version, header.body()).map(drop).ok(),
            key => configs::Alteration::decode(key == 33, header.body()).map(drop).ok(),
        }
    };
    good.iter().for_each(|input| assert!(decode(input).is_some(), "{input:?}"));
    Target::new("kafka settings", 2_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

#[test]
fn fuzz_kafka_requests_about_partitions() {
    let flexible = |key: u8, version: u8, body: &[&[u8]]| {
        [&[0, key, 0, version, 0, 0, 0, 0, 0, 1, b'c', 0][..], &body.concat()].concat()
    };
    let id = &[7; 16][..];
    let tagged = &b"\x01\0\x02ab"[..];
    let good = [
        flexible(0, 13, &[&[0; 7], b"\x02", id, b"\x02\0\0\0\0\x02r", tagged, b"\0\0"]),
        flexible(1, 12, &[&[0; 25], b"\x02\x02t\x02", &[0; 34], b"\x01\x02z\0"]),
        flexible(1, 18, &[&[0; 21], b"\x02", id, b"\x02", &[0; 34], b"\x02", id, b"\x01\0\x02z\0"]),
        flexible(2, 11, &[&[0; 5], b"\x02\x02t\x02", &[0; 16], tagged, &[0; 6]]),
        flexible(3, 13, &[b"\x03", id, b"\0\0", &[0; 16], b"\x02t\0\x01\0\0"]),
        flexible(23, 4, &[&[0; 4], b"\x02\x02t\x02", &[0; 15]]),
        flexible(35, 5, &[b"\x02\x02t\x02", &[0; 6]]),
        flexible(60, 2, &[b"\0\x01\0\0"]),
    ];
    let decode = |input: &[u8]| {
        let header = Header::decode(&Bytes::copy_from_slice(input)).ok()?;
        let version = header.version;
        let body = header.body();
        match header.row().key {
            0 => produce::Request::decode(version, body).map(drop).ok(),
            1 => fetch::Request::decode(version, body).map(drop).ok(),
            2 => list_offsets::decode(version, body).map(drop).ok(),
            3 => metadata::decode(version, body).map(drop).ok(),
            23 => list_offsets::decode_epochs(version, body).map(drop).ok(),
            35 => cluster::decode_partitions(body).map(drop).ok(),
            60 => cluster::decode_endpoint(version, body).map(drop).ok(),
            _ => None,
        }
    };
    good.iter().for_each(|input| assert!(decode(input).is_some(), "{input:?}"));
    Target::new("kafka requests about partitions", 3_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

#[test]
fn fuzz_kafka_changes_of_topics() {
    let flexible = |key: u8, version: u8, body: &[&[u8]]| {
        [&[0, key, 0, version, 0, 0, 0, 0, 0, 1, b'c', 0][..], &body.concat()].concat()
    };
    let good = [
        flexible(
            19,
            7,
            &[b"\x02\x02t", &[0xff; 6], b"\x02\0\0\0\0\x02\0\0\0\x01\0\x02\x02a\x02b\0\0"],
        ),
        flexible(20, 4, &[b"\x02\x02t"]),
        flexible(20, 6, &[b"\x02\0", &[7; 16], b"\0"]),
        flexible(21, 2, &[b"\x02\x02t\x02", &[0; 14]]),
        flexible(37, 3, &[b"\x02\x02t\0\0\0\x02\x02\x02\0\0\0\x01\0\0"]),
    ];
    let decode = |input: &[u8]| {
        let header = Header::decode(&Bytes::copy_from_slice(input)).ok()?;
        let version = header.version;
        let mut body = header.body();
        match header.row().key {
            19 => body.array(topics::new_topic).map(drop).ok(),
            20 => body.array(|reader| topics::old_topic(version, reader)).map(drop).ok(),
            21 => body.array(topics::trimmed_topic).map(drop).ok(),
            37 => body.array(topics::growth).map(drop).ok(),
            _ => None,
        }
    };
    good.iter().for_each(|input| assert!(decode(input).is_some(), "{input:?}"));
    Target::new("kafka changes of topics", 2_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

/// Splits a Produce request, and returns the joined response. Each batch is answered with its index.
async fn split(mut input: &[u8], memory: &Memory) -> Decoded<Vec<u8>> {
    let size = input.len();
    let mut split = Split::begin(&mut input, size).await?;
    while let Some(frame) = split.next(&mut input, memory).await? {
        let header = Header::decode(&frame.bytes)?;
        let request = produce::Request::decode(header.version, header.body())?;
        let (topic, partitions) = &request.topics[0];
        let is_flexible = header.version >= header.row().flexible;
        let mut response = Writer { buffer: vec![0; 8], is_flexible, ..Writer::default() };
        response.tags();
        response.count(1);
        topic.write(&mut response);
        response.count(1);
        response.i32(partitions[0].0);
        response.tags();
        response.throttle();
        response.tags();
        let response: Decoded<Response> = Ok(Response { bytes: response.buffer, _held: None });
        split.push(Box::pin(ready(response)));
    }
    assert!(input.is_empty(), "the next request begins within this one");
    Ok(split.finish(memory).await?.bytes)
}

#[test]
fn fuzz_kafka_split_requests() {
    let overload_control = OverloadControl::Fixed;
    let limits = Limits { message_bytes_max: 4, overload_control, ..Limits::default() };
    let admission = Admission::new(&limits, Drain::default(), Default::default(), &Metrics::new());
    let memory = admission.memory(&APIS[0].operation, &Caller::default());
    let run = |input: &[u8]| split(input, &memory).now_or_never().expect("nothing waits");
    let head = b"\0\0\0\x08\0\0\0\x09\0\0\xff\xff\xff\xff\0\0\0\0";
    let topic = b"\0\0\0\x01\0\x01t\0\0\0\x02";
    let first = b"\0\0\0\x05\0\0\0\x01a";
    // The last batch of the second request is too large.
    let good = [&b"\0\0\0\x06\0\0\0\x01b"[..], b"\0\0\0\x06\0\0\0\x05large"]
        .map(|last| [&head[..], topic, first, last].concat());
    let joined = [&b"\0\0\0\x1b\0\0\0\x09"[..], topic, b"\0\0\0\x05\0\0\0\x06\0\0\0\0"].concat();
    assert_eq!(run(&good[0]), Ok(joined));
    assert!(run(&good[1]).is_ok());
    // Version 13, with a tagged field after the first batch.
    let topic = [&b"\x02"[..], &[7; 16], b"\x03"].concat();
    let head = b"\0\0\0\x0d\0\0\0\x09\0\x01c\0\0\xff\xff\0\0\0\0";
    let batches = b"\0\0\0\x05\x02a\x01\0\x01x\0\0\0\x06\x02b\0\0\0";
    let good = [&good[..], &[[&head[..], &topic, batches].concat()]].concat();
    let joined = [&b"\0\0\0\x25\0\0\0\x09\0"[..], &topic, b"\0\0\0\x05\0\0\0\x06", &[0; 6]];
    assert_eq!(run(&good[2]), Ok(joined.concat()));
    Target::new("kafka split requests", 3_000).damaged(&good, |input| {
        let _ = run(input);
    });
}
