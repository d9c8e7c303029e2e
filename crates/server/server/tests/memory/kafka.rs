//! The worst requests of Kafka's protocol: huge counts in each API, compression bombs, and the largest
//! batches.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{ALLOCATOR, FIXED_BYTES, LIMIT, MULTIPLE, Node};

/// What a batch may take in addition, whatever its size is with compression.
const BATCH_BYTES: usize = 64 << 20;

/// The most elements of a request's arrays, and the most records of a batch.
const ELEMENTS_MAX: usize = 32_768;
const RECORDS_MAX: usize = 1 << 17;

/// The error codes that the cases expect.
const NONE: i16 = 0;
const TOO_LARGE: i16 = 10;
const INVALID_RECORD: i16 = 87;

fn int(value: usize) -> [u8; 4] {
    (value as u32).to_be_bytes()
}

fn varint(value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(2 * value as u64, &mut bytes);
    bytes
}

/// A record without a key, with a value of so many bytes, and so many empty headers.
fn record(value: usize, headers: usize) -> Vec<u8> {
    let parts = [vec![0, 0, 0, 1], varint(value), vec![7; value], varint(headers)];
    let body = [parts.concat(), vec![0; 2 * headers]].concat();
    [varint(body.len()), body].concat()
}

/// A frame of Zstandard that states a window of 128 MiB, and has the bytes before runs of 128 KiB zeros.
fn zstd(raw: &[u8], runs: usize) -> Vec<u8> {
    let head =
        |size: usize, kind: usize| ((size << 3 | kind << 1) as u32).to_le_bytes()[..3].to_vec();
    let raw =
        raw.chunks(128 << 10).flat_map(|block| [head(block.len(), 0), block.to_vec()].concat());
    let runs = [head(128 << 10, 1), vec![0]].concat().repeat(runs);
    [b"\x28\xb5\x2f\xfd\0\x88".to_vec(), raw.collect(), runs, vec![1, 0, 0]].concat()
}

/// A small frame of Zstandard with copies of a record that has so many bytes of value and empty headers.
fn zstd_records(value: usize, headers: usize, copies: usize) -> Vec<u8> {
    let head = |size: usize, kind: usize| (size << 3 | kind << 1).to_le_bytes()[..3].to_vec();
    let run = |bytes: &[u8]| [head(bytes.len(), 1), vec![bytes[0]]].concat();
    let runs: Vec<u8> = record(value, headers).chunk_by(PartialEq::eq).flat_map(run).collect();
    [&b"\x28\xb5\x2f\xfd\0\x88"[..], &runs.repeat(copies), &[1, 0, 0]].concat()
}

/// A frame of LZ4 whose block repeats a zero 255 times for each of so many bytes.
fn lz4(bytes: usize) -> Vec<u8> {
    let block = [&[0x1f, 0, 1, 0][..], &vec![0xff; bytes], &[0, 0x10, 0]].concat();
    [&b"\x04\x22\x4d\x18\x60\x70\0"[..], &(block.len() as u32).to_le_bytes(), &block, &[0; 4]]
        .concat()
}

/// A Produce request of version 3, with so many copies of a batch for the topic `t`.
fn produce(codec: u8, count: usize, records: &[u8], copies: usize) -> Vec<u8> {
    let checked = [&[0, codec][..], &[0; 20], &[0xff; 14], &int(count), records].concat();
    let (length, checksum) = (int(checked.len() + 9), crc32c::crc32c(&checked).to_be_bytes());
    let batch = [&[0; 8][..], &length, &[0, 0, 0, 0, 2], &checksum, &checked].concat();
    let partitions = [&[0; 4][..], &int(batch.len()), &batch].concat().repeat(copies);
    [&[0xff; 4][..], &int(60_000), &int(1), b"\0\x01t", &int(copies), &partitions].concat()
}

impl Node {
    pub(crate) async fn run_kafka(&mut self) {
        let apis = self.measure_kafka("ApiVersions", [18, 0], &[], 0).await;
        self.measure_kafka("Metadata", [3, 1], b"\0\0\0\x01\0\x01t", 0).await;
        let edit = b"\0\0\0\x01\x02\0\x01t\0\0\0\x01\0\x11max.message.bytes\0\0\x0899999999\0";
        self.measure_kafka("IncrementalAlterConfigs", [44, 0], edit, 0).await;
        let (tiny, large) = (record(0, 0), record(2_600_000, 0));
        // The end of the last record is compressed, so that the batch fits into a message.
        let runs = 19;
        let start = large.repeat(4)[..4 * large.len() - runs * (128 << 10)].to_vec();
        for (what, codec, count, records, copies, code) in [
            ("largest", 0, 4, record(2_000_000, 0).repeat(4), 1, NONE),
            ("largest with zstd", 4, 4, zstd(&start, runs), 1, NONE),
            ("most records", 0, RECORDS_MAX, tiny.repeat(RECORDS_MAX), 1, NONE),
            ("too many records", 0, 500_000, tiny.repeat(500_000), 1, TOO_LARGE),
            ("huge count", 0, usize::MAX >> 33, tiny.clone(), 1, INVALID_RECORD),
            // A list of 257 elements has the capacity for 512.
            ("most headers", 0, 2_015, record(0, 257).repeat(2_015), 1, NONE),
            ("most headers of a record", 0, 1, record(0, (1 << 19) - 3), 1, NONE),
            ("most headers and bytes", 4, 880, zstd_records(11_380, 257, 880), 1, NONE),
            ("too many headers", 0, 7_000, record(0, 256).repeat(7_000), 1, TOO_LARGE),
            ("too large", 0, 5, large.repeat(5), 2, TOO_LARGE),
            ("many batches", 0, 1, tiny.clone(), 2_000, NONE),
            (
                "snappy that states 4 GiB",
                2,
                1,
                vec![0xff, 0xff, 0xff, 0xff, 0x0f],
                1,
                INVALID_RECORD,
            ),
            ("lz4 bomb", 3, 1, lz4(1 << 20), 1, TOO_LARGE),
            ("zstd bombs", 4, 1, zstd(&[], 8_192), 10, TOO_LARGE),
        ] {
            let request = produce(codec, count, &records, copies);
            let response = self.measure_kafka(what, [0, 3], &request, BATCH_BYTES).await;
            if response.get(19..21) != Some(&code.to_be_bytes()[..]) {
                self.faults.push(format!("kafka {what}: {:?}", response.get(19..21)));
            }
        }
        // A request above the limit of a message: each batch gets the next offset, in their order.
        let request = produce(0, 1, &record(100_000, 0), 100);
        let response = self.measure_kafka("split", [0, 3], &request, 0).await;
        let first = 8 + RECORDS_MAX + 2_896 + 2_000;
        let outcome = |offset| [&[0; 10][..], &int(offset), &[0xff; 8]].concat();
        let outcomes: Vec<u8> = (first..first + 100).flat_map(outcome).collect();
        assert_eq!(
            response,
            [&[0; 4][..], &int(1), b"\0\x01t", &int(100), &outcomes, &[0; 4]].concat()
        );
        // The topic was produced with Zstandard, so its records are fetched compressed until this changes.
        let max = int(usize::MAX >> 33);
        let first = [&[0; 12][..], &max, &[0], &int(1), b"\0\x01t", &int(1), &[0; 12], &max];
        let response =
            self.measure_kafka("compressed Fetch", [1, 4], &first.concat(), BATCH_BYTES).await;
        assert!(response.len() > 100, "only {} bytes", response.len());
        let edit = b"\0\0\0\x01\x02\0\x01t\0\0\0\x01\0\x10compression.type\0\0\x0cuncompressed\0";
        self.measure_kafka("IncrementalAlterConfigs", [44, 0], edit, 0).await;
        for (offset, copies) in [(0, 1), (8, 1), (8, 10_000), (8 + RECORDS_MAX, 10_000)] {
            let partitions = [&[0; 8][..], &int(offset), &max].concat().repeat(copies);
            let request =
                [&[0; 12][..], &max, &[0], &int(1), b"\0\x01t", &int(copies), &partitions];
            let response = self.measure_kafka("Fetch", [1, 4], &request.concat(), 0).await;
            assert!(response.len() > 200_000, "{offset}: only {} bytes", response.len());
        }
        self.run_kafka_partitions().await;
        self.run_kafka_groups().await;
        // Each topic and broker has all its settings, with synonyms and documentation.
        for resource in [b"\x02\0\x01t\0\0\0\0", b"\x04\0\x011\0\0\0\0"] {
            let request = [&int(1_000)[..], &resource.repeat(1_000), &[1, 1]].concat();
            let response = self.measure_kafka("DescribeConfigs", [32, 3], &request, 0).await;
            assert!(response.len() > 2 << 20, "only {} bytes", response.len());
        }
        // Zeros are valid for each field, and make the shortest elements. One of the places is that of
        // the request's first array.
        for api in apis[10..].chunks(6) {
            for (place, count) in
                (0..26).flat_map(|at| [(at, usize::MAX >> 33), (at, ELEMENTS_MAX)])
            {
                let zeros = if count == ELEMENTS_MAX { 16 * count } else { 0 };
                let request = [&vec![0; place][..], &int(count), &vec![0; zeros]].concat();
                let what = format!("{count} after {place} bytes");
                self.measure_kafka(&what, [api[1], api[5]], &request, 0).await;
            }
        }
    }

    /// The most topics or partitions in the flexible versions. Each body begins with the header's tags.
    async fn run_kafka_partitions(&mut self) {
        let many = |element: &dyn Fn(usize) -> Vec<u8>| {
            // The varint of 10,001.
            [vec![0x91, 0x4e], (0..10_000).flat_map(element).collect()].concat()
        };
        let id = |number: usize| [int(0), int(number), int(1), int(1)].concat();
        let of_t = |bytes: usize| [&b"\x02\x02t"[..], &many(&|_| vec![0; bytes])].concat();
        let by_id = |rest: &'static [u8]| many(&|number| [&id(number)[..], rest].concat());
        for (api, before, topics) in [
            ([0, 13], vec![0, 0, 0, 1, 0, 0, 0, 0], by_id(b"\x02\0\0\0\0\0\0\0")),
            ([1, 17], vec![0; 22], by_id(b"\x01\0")),
            ([1, 12], vec![0; 26], of_t(33)),
            ([2, 11], vec![0; 6], of_t(17)),
            ([3, 13], vec![0], by_id(b"\0\0")),
            ([23, 4], vec![0; 5], of_t(13)),
            ([35, 5], vec![0], of_t(4)),
        ] {
            let request = [before, topics, vec![0; 8]].concat();
            let response = self.measure_kafka("most partitions", api, &request, 0).await;
            assert!(response.len() > 100_000, "{api:?}: only {} bytes", response.len());
        }
    }

    /// The most elements in the requests about groups, with the least size of each response.
    async fn run_kafka_groups(&mut self) {
        // The varint of 10,001.
        let many =
            |before: &[u8], each: &[u8]| [before, &[0x91, 0x4e], &each.repeat(10_000)].concat();
        let offset = [&[0; 16][..], b"\x01\0"].concat();
        let deletion = [&b"\0\x01g\0\0\0\x01\0\x01t"[..], &int(10_000), &[0; 40_000]].concat();
        for (api, request, least) in [
            ([8, 9], many(b"\0\x02g\xff\xff\xff\xff\x01\0\x02\x02t", &offset), 70_000),
            ([8, 10], many(b"\0\x02g\xff\xff\xff\xff\x01\0", &offset), 180_000),
            ([9, 7], many(b"\0\x02g\x02\x02t", &[0; 4]), 20),
            ([9, 10], many(b"\0", b"\x02g\0\0\0\0\0\0\0"), 60_000),
            ([10, 4], many(b"\0\0", b"\x01"), 100_000),
            ([11, 9], many(b"\0\x02g\0\0\x10\0\0\0\0\0\x01\0\x02c", b"\x01\x01\0"), 10),
            ([13, 5], many(b"\0\x02g", b"\x01\0\0\0"), 50_000),
            ([14, 5], many(b"\0\x02g\0\0\0\0\x01\0\0\0", b"\x01\x01\0"), 10),
            ([15, 6], many(b"\0", b"\x01"), 100_000),
            ([47, 0], deletion, 60_000),
            ([42, 3], many(b"\0", b"\x01"), 100_000),
        ] {
            let request = [request, vec![0; 8]].concat();
            let response = self.measure_kafka("most elements", api, &request, 0).await;
            assert!(response.len() >= least, "{api:?}: only {} bytes", response.len());
        }
    }

    /// Sends a request on a new connection, and records a fault if its peak exceeds the bound. The
    /// response is empty if there is none.
    async fn measure_kafka(
        &mut self,
        what: &str,
        api: [u8; 2],
        body: &[u8],
        extra: usize,
    ) -> Vec<u8> {
        let header = [0, api[0], 0, api[1], 0, 0, 0, 0, 0xff, 0xff];
        let frame = [&int(header.len() + body.len())[..], &header, body].concat();
        let address = self.server.addresses().kafka.expect("it is turned on");
        let mut tcp = TcpStream::connect(address).await.expect("the node listens");
        let before = ALLOCATOR.current_usage();
        ALLOCATOR.reset_peak_usage();
        let call = async {
            tcp.write_all(&frame).await?;
            // This ends a request that waits, or that gets no response.
            if api[0] == 0 || api == [1, 18] {
                tcp.shutdown().await?;
            }
            let mut response = vec![0; tcp.read_u32().await? as usize];
            tcp.read_exact(&mut response).await.map(|_| response)
        };
        let response = timeout(LIMIT, call).await.expect("it ends").unwrap_or_default();
        let peak = ALLOCATOR.peak_usage().saturating_sub(before);
        let (request, size) = (frame.len(), response.len());
        let report =
            format!("kafka {api:?} {what}: request {request}, response {size}, peak {peak}");
        println!("{report}");
        self.calls += 1;
        if peak > MULTIPLE * (request + size) + FIXED_BYTES + extra {
            self.faults.push(report);
        }
        response
    }
}
