//! Fuzzes the decoders of requests and record batches, and tests the compression codecs.
//!
//! Each fuzz target mutates a corpus of valid inputs, which it first checks to be valid. The fixed
//! compressed batches come from the reference library of each codec.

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
use quorate_api::{Admission, Drain, Limits, Memory};
use quorate_fuzz::Target;
use quorate_metrics::Metrics;
use quorate_net::Caller;
use quorate_proto::kafka::v1::{Group, Member};

// The API keys.
const PRODUCE: i16 = 0;
const FETCH: i16 = 1;
const LIST_OFFSETS: i16 = 2;
const METADATA: i16 = 3;
const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const FIND_COORDINATOR: i16 = 10;
const JOIN_GROUP: i16 = 11;
const LEAVE_GROUP: i16 = 13;
const SYNC_GROUP: i16 = 14;
const CREATE_TOPICS: i16 = 19;
const DELETE_TOPICS: i16 = 20;
const DELETE_RECORDS: i16 = 21;
const OFFSET_FOR_LEADER_EPOCH: i16 = 23;
const DESCRIBE_CONFIGS: i16 = 32;
const ALTER_CONFIGS: i16 = 33;
const DESCRIBE_LOG_DIRS: i16 = 35;
const CREATE_PARTITIONS: i16 = 37;
const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
const OFFSET_DELETE: i16 = 47;
const DESCRIBE_CLUSTER: i16 = 60;

// The codecs, as the attributes of a batch name them.
const UNCOMPRESSED: i16 = 0;
const GZIP: i16 = 1;
const SNAPPY: i16 = 2;
const LZ4: i16 = 3;
const ZSTD: i16 = 4;

/// A request header with the correlation id 0.
fn request_header(key: i16, version: i16, client_id: &[u8]) -> Vec<u8> {
    let mut header = Vec::new();
    header.extend(key.to_be_bytes());
    header.extend(version.to_be_bytes());
    header.extend(0_i32.to_be_bytes());
    header.extend((client_id.len() as i16).to_be_bytes());
    header.extend_from_slice(client_id);
    header
}

/// A request of version 0 with an empty client id.
fn anonymous_request(key: i16, body: &[u8]) -> Vec<u8> {
    let mut request = request_header(key, 0, b"");
    request.extend_from_slice(body);
    request
}

/// A request of a flexible version (KIP-482), whose header ends with an empty list of tagged fields.
fn flexible_request(key: i16, version: i16, body: &[&[u8]]) -> Vec<u8> {
    let mut request = request_header(key, version, b"c");
    request.push(0);
    request.extend(body.concat());
    request
}

/// A request about one partition of the topic `t`. The fields before the list of topics and those of
/// the partition are zeros, of the given lengths.
fn zeroed_request(key: i16, version: i16, leading_bytes: usize, partition_bytes: usize) -> Vec<u8> {
    let mut request = request_header(key, version, b"c");
    request.extend(vec![0_u8; leading_bytes]);
    request.extend_from_slice(b"\0\0\0\x01\0\x01t\0\0\0\x01");
    request.extend(vec![0_u8; partition_bytes]);
    request
}

/// One record with the key `k`, 70,000 times `v`, and a header `h` without a value.
fn record() -> Vec<u8> {
    [&b"\xf8\xc5\x08\0\0\0\x02k\xe0\xc5\x08"[..], &[b'v'; 70_000], b"\x02\x02h\x01"].concat()
}

struct Compressed {
    codec: i16,
    records: Vec<u8>,
}

/// [`record`] with each codec: gzip with a file name, snappy without and with Java's framing, LZ4 in
/// two linked blocks, and Zstandard without a stated size.
fn compressed() -> [Compressed; 5] {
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
    for chunk in record().chunks(32 << 10) {
        framed.bytes(&snappy(chunk));
    }
    [
        Compressed { codec: GZIP, records: gzip.concat() },
        Compressed { codec: SNAPPY, records: snappy(&record()) },
        Compressed { codec: SNAPPY, records: framed.buffer },
        Compressed { codec: LZ4, records: lz4.concat() },
        Compressed { codec: ZSTD, records: zstd.to_vec() },
    ]
}

/// The body of a batch of one record: the part that its checksum covers.
fn batch_body(codec: i16, records: &[u8]) -> Vec<u8> {
    let mut body = Vec::from(codec.to_be_bytes());
    // The last offset delta, the timestamps and the producer's fields are zeros.
    body.extend([0_u8; 34]);
    let record_count = 1_i32;
    body.extend(record_count.to_be_bytes());
    body.extend_from_slice(records);
    body
}

/// A batch with this body and a correct checksum, so that a mutated body reaches the decoder.
fn batch_with(body: &[u8]) -> Bytes {
    let base_offset = 0_i64;
    // The length also covers the leader epoch, the magic byte and the checksum.
    let length = body.len() as u32 + 9;
    let leader_epoch = 0_i32;
    let magic = 2_u8;

    let mut batch = Vec::from(base_offset.to_be_bytes());
    batch.extend(length.to_be_bytes());
    batch.extend(leader_epoch.to_be_bytes());
    batch.push(magic);
    batch.extend(crc32c::crc32c(body).to_be_bytes());
    batch.extend_from_slice(body);
    batch.into()
}

#[test]
fn each_codec_yields_the_records_and_stops_at_the_limit() {
    let record = record();
    for Compressed { codec, records: input } in compressed() {
        assert!(decompress(codec, &input, record.len()).unwrap() == record, "{codec}");
        for limit in [100, record.len() - 1] {
            assert_eq!(decompress(codec, &input, limit), Err(Error::TooLarge), "{codec}");
        }
        let cut = &input[..input.len() - 9];
        assert_eq!(decompress(codec, cut, record.len()), Err(Error::Corrupt), "{codec}");
        let bytes = batch_with(&batch_body(codec, &input));
        let events = batch::events(&batch::decode(&bytes).unwrap()).unwrap();
        assert_eq!(events[0].key.as_deref(), Some(&b"k"[..]));
        assert_eq!(&*events[0].headers[0].name, "h");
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
    let mut flipped = batch_with(&batch_body(UNCOMPRESSED, &record())).to_vec();
    flipped[100] ^= 1;
    assert_eq!(batch::decode(&flipped.into()).unwrap_err().code, Code::CORRUPT_MESSAGE);
}

#[test]
fn fuzz_kafka_batches() {
    let mut good = Vec::new();
    for Compressed { codec, records } in compressed() {
        good.push(batch_body(codec, &records));
    }
    good.push(batch_body(UNCOMPRESSED, b"\x2e\0\0\0\x01\x02v\x02\x18quorate-type\x04Ty"));
    for body in &good {
        let bytes = batch_with(body);
        assert!(batch::events(&batch::decode(&bytes).unwrap()).is_ok());
    }
    // A few bytes may expand to the limit of a batch, in a buffer that grows.
    Target::new("kafka batches", 600).allocating(128, 32 << 20).damaged(&good, |input| {
        let _ = batch::decode(&batch_with(input)).and_then(|batch| batch::events(&batch));
    });
}

#[test]
fn fuzz_kafka_requests() {
    let requests = [
        zeroed_request(PRODUCE, 7, 8, 8),
        zeroed_request(FETCH, 11, 25, 34),
        zeroed_request(LIST_OFFSETS, 5, 5, 16),
        zeroed_request(METADATA, 8, 0, 0),
        zeroed_request(OFFSET_COMMIT, 7, 10, 18),
        zeroed_request(JOIN_GROUP, 5, 16, 1),
        zeroed_request(CREATE_TOPICS, 4, 0, 10),
        anonymous_request(
            INCREMENTAL_ALTER_CONFIGS,
            b"\0\0\0\x01\x02\0\x01t\0\0\0\x01\0\x01a\0\0\x01b\0",
        ),
        // ApiVersions 3, with a tagged field in its header.
        b"\0\x12\0\x03\0\0\0\0\xff\xff\x01\0\x01x\x02a\x02b\0".to_vec(),
    ];
    let sasl_messages =
        [b"n,,n=user,r=nonce".to_vec(), b"n,a=user,\x01auth=Bearer token\x01\x01".to_vec()];
    let decode = |input: &[u8]| {
        let text = String::from_utf8_lossy(input);
        let _ = plain(&text);
        let _ = bearer(&text);
        let _ = Challenge::new(&text, "").and_then(|scram| scram.proof(&text));
        let header = Header::decode(&Bytes::copy_from_slice(input)).ok()?;
        let version = header.version;
        let mut body = header.body();
        match header.row().key {
            PRODUCE => produce::Request::decode(version, body).map(drop).ok(),
            FETCH => fetch::Request::decode(version, body).map(drop).ok(),
            LIST_OFFSETS => list_offsets::decode(version, body).map(drop).ok(),
            METADATA => metadata::decode(version, body).map(drop).ok(),
            OFFSET_COMMIT => offset_commit::decode(version, body).map(drop).ok(),
            JOIN_GROUP => membership::decode_join(version, body).map(drop).ok(),
            CREATE_TOPICS => body.array(topics::new_topic).map(drop).ok(),
            _ => Some(()),
        }
    };
    assert!(requests.iter().all(|input| decode(input).is_some()));
    let good = [&requests[..], &sasl_messages[..]].concat();
    Target::new("kafka requests", 5_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

#[test]
fn fuzz_kafka_group_requests() {
    let good = [
        flexible_request(
            OFFSET_COMMIT,
            10,
            &[b"\x02g\0\0\0\x01\x02m\0\x02", &[7; 16], b"\x02", &[0; 20]],
        ),
        flexible_request(OFFSET_FETCH, 7, &[b"\x02g\x02\x02t\x02\0\0\0\0\0\0\0"]),
        flexible_request(
            OFFSET_FETCH,
            10,
            &[b"\x02\x02g\0\0\0\0\0\x02", &[7; 16], b"\x02\0\0\0\0\0\0\0\0"],
        ),
        flexible_request(FIND_COORDINATOR, 4, &[b"\0\x03\x02g\x02h\0"]),
        flexible_request(JOIN_GROUP, 9, &[b"\x02g", &[0; 8], b"\x01\0\x02c\x02\x02r\x02m\0\0\0"]),
        flexible_request(LEAVE_GROUP, 5, &[b"\x02g\x02\x02m\0\x02r\0\0"]),
        flexible_request(SYNC_GROUP, 5, &[b"\x02g\0\0\0\x01\x02m\0\x02c\x02r\x02\x02m\x02a\0\0"]),
        anonymous_request(OFFSET_DELETE, b"\0\x01g\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0"),
    ];
    let decode = |input: &[u8]| {
        let input = Bytes::copy_from_slice(input);
        // The same bytes also serve as a member's subscription, which has its own decoder.
        let members = vec![Member { metadata: input.clone(), ..Member::default() }];
        let _ = offset_delete::subscriptions(&Group { members, ..Group::default() });
        let header = Header::decode(&input).ok()?;
        let version = header.version;
        let body = header.body();
        match header.row().key {
            OFFSET_COMMIT => offset_commit::decode(version, body).map(drop).ok(),
            OFFSET_FETCH => offset_fetch::decode(version, body).map(drop).ok(),
            FIND_COORDINATOR => directory::decode_find(version, body).map(drop).ok(),
            JOIN_GROUP => membership::decode_join(version, body).map(drop).ok(),
            LEAVE_GROUP => membership::decode_leave(version, body).map(drop).ok(),
            SYNC_GROUP => membership::decode_sync(version, body).map(drop).ok(),
            OFFSET_DELETE => offset_delete::decode(body).map(drop).ok(),
            _ => None,
        }
    };
    for input in &good {
        assert!(decode(input).is_some(), "{input:?}");
    }
    Target::new("kafka group requests", 3_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

#[test]
fn fuzz_kafka_settings() {
    let good = [
        flexible_request(DESCRIBE_CONFIGS, 4, &[b"\x02\x02\x02t\x02\x02a\0\x01\x01\0"]),
        flexible_request(ALTER_CONFIGS, 2, &[b"\x02\x02\x02t\x02\x02a\x02b\0\0\0\0"]),
        flexible_request(INCREMENTAL_ALTER_CONFIGS, 1, &[b"\x02\x04\x01\x02\x02a\x01\0\0\0\x01\0"]),
        anonymous_request(ALTER_CONFIGS, b"\0\0\0\x01\x02\0\x01t\0\0\0\x01\0\x01a\0\x01b\0"),
    ];
    let decode = |input: &[u8]| {
        let header = Header::decode(&Bytes::copy_from_slice(input)).ok()?;
        match header.row().key {
            DESCRIBE_CONFIGS => {
                configs::Description::decode(header.version, header.body()).map(drop).ok()
            }
            key => configs::Alteration::decode(key == ALTER_CONFIGS, header.body()).map(drop).ok(),
        }
    };
    for input in &good {
        assert!(decode(input).is_some(), "{input:?}");
    }
    Target::new("kafka settings", 2_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

#[test]
fn fuzz_kafka_requests_about_partitions() {
    let topic_id = &[7; 16][..];
    let tagged_field = &b"\x01\0\x02ab"[..];
    let good = [
        flexible_request(
            PRODUCE,
            13,
            &[&[0; 7], b"\x02", topic_id, b"\x02\0\0\0\0\x02r", tagged_field, b"\0\0"],
        ),
        flexible_request(FETCH, 12, &[&[0; 25], b"\x02\x02t\x02", &[0; 34], b"\x01\x02z\0"]),
        flexible_request(
            FETCH,
            18,
            &[&[0; 21], b"\x02", topic_id, b"\x02", &[0; 34], b"\x02", topic_id, b"\x01\0\x02z\0"],
        ),
        flexible_request(
            LIST_OFFSETS,
            11,
            &[&[0; 5], b"\x02\x02t\x02", &[0; 16], tagged_field, &[0; 6]],
        ),
        flexible_request(METADATA, 13, &[b"\x03", topic_id, b"\0\0", &[0; 16], b"\x02t\0\x01\0\0"]),
        flexible_request(OFFSET_FOR_LEADER_EPOCH, 4, &[&[0; 4], b"\x02\x02t\x02", &[0; 15]]),
        flexible_request(DESCRIBE_LOG_DIRS, 5, &[b"\x02\x02t\x02", &[0; 6]]),
        flexible_request(DESCRIBE_CLUSTER, 2, &[b"\0\x01\0\0"]),
    ];
    let decode = |input: &[u8]| {
        let header = Header::decode(&Bytes::copy_from_slice(input)).ok()?;
        let version = header.version;
        let body = header.body();
        match header.row().key {
            PRODUCE => produce::Request::decode(version, body).map(drop).ok(),
            FETCH => fetch::Request::decode(version, body).map(drop).ok(),
            LIST_OFFSETS => list_offsets::decode(version, body).map(drop).ok(),
            METADATA => metadata::decode(version, body).map(drop).ok(),
            OFFSET_FOR_LEADER_EPOCH => list_offsets::decode_epochs(version, body).map(drop).ok(),
            DESCRIBE_LOG_DIRS => cluster::decode_partitions(body).map(drop).ok(),
            DESCRIBE_CLUSTER => cluster::decode_endpoint(version, body).map(drop).ok(),
            _ => None,
        }
    };
    for input in &good {
        assert!(decode(input).is_some(), "{input:?}");
    }
    Target::new("kafka requests about partitions", 3_000).damaged(&good, |input| {
        let _ = decode(input);
    });
}

#[test]
fn fuzz_kafka_changes_of_topics() {
    let good = [
        flexible_request(
            CREATE_TOPICS,
            7,
            &[b"\x02\x02t", &[0xff; 6], b"\x02\0\0\0\0\x02\0\0\0\x01\0\x02\x02a\x02b\0\0"],
        ),
        flexible_request(DELETE_TOPICS, 4, &[b"\x02\x02t"]),
        flexible_request(DELETE_TOPICS, 6, &[b"\x02\0", &[7; 16], b"\0"]),
        flexible_request(DELETE_RECORDS, 2, &[b"\x02\x02t\x02", &[0; 14]]),
        flexible_request(CREATE_PARTITIONS, 3, &[b"\x02\x02t\0\0\0\x02\x02\x02\0\0\0\x01\0\0"]),
    ];
    let decode = |input: &[u8]| {
        let header = Header::decode(&Bytes::copy_from_slice(input)).ok()?;
        let version = header.version;
        let mut body = header.body();
        match header.row().key {
            CREATE_TOPICS => body.array(topics::new_topic).map(drop).ok(),
            DELETE_TOPICS => body.array(|reader| topics::old_topic(version, reader)).map(drop).ok(),
            DELETE_RECORDS => body.array(topics::trimmed_topic).map(drop).ok(),
            CREATE_PARTITIONS => body.array(topics::growth).map(drop).ok(),
            _ => None,
        }
    };
    for input in &good {
        assert!(decode(input).is_some(), "{input:?}");
    }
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
    let limits = Limits { message_bytes_max: 4, ..Limits::default() };
    let admission = Admission::new(&limits, Drain::default(), Default::default(), &Metrics::new());
    let memory = admission.memory(&APIS[0].operation, &Caller::default());
    let run = |input: &[u8]| split(input, &memory).now_or_never().expect("nothing waits");

    // Version 8, with batches for the partitions 5 and 6.
    let head = b"\0\0\0\x08\0\0\0\x09\0\0\xff\xff\xff\xff\0\0\0\0";
    let topic = b"\0\0\0\x01\0\x01t\0\0\0\x02";
    let first_batch = b"\0\0\0\x05\0\0\0\x01a";
    let request_with = |last_batch: &[u8]| [&head[..], topic, first_batch, last_batch].concat();
    let small = request_with(b"\0\0\0\x06\0\0\0\x01b");
    let joined = [&b"\0\0\0\x1b\0\0\0\x09"[..], topic, b"\0\0\0\x05\0\0\0\x06\0\0\0\0"].concat();
    assert_eq!(run(&small), Ok(joined));

    // A batch above `message_bytes_max` does not fail the whole request.
    let oversized = request_with(b"\0\0\0\x06\0\0\0\x05large");
    assert!(run(&oversized).is_ok());

    // Version 13, with a tagged field after the first batch.
    let topic = [&b"\x02"[..], &[7; 16], b"\x03"].concat();
    let head = b"\0\0\0\x0d\0\0\0\x09\0\x01c\0\0\xff\xff\0\0\0\0";
    let batches = b"\0\0\0\x05\x02a\x01\0\x01x\0\0\0\x06\x02b\0\0\0";
    let flexible = [&head[..], &topic, batches].concat();
    let joined = [&b"\0\0\0\x25\0\0\0\x09\0"[..], &topic, b"\0\0\0\x05\0\0\0\x06", &[0; 6]];
    assert_eq!(run(&flexible), Ok(joined.concat()));

    let good = [small, oversized, flexible];
    Target::new("kafka split requests", 3_000).damaged(&good, |input| {
        let _ = run(input);
    });
}
