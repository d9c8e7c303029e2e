// The Node.js client of the part xds. client_test.go describes its input and output.
const readline = require('node:readline');
const grpc = require('@grpc/grpc-js');

require('@grpc/grpc-js-xds').register();

const clients = {};
const same = (bytes) => bytes;

function call(target, method, ...headers) {
  clients[target] ??= new grpc.Client(target, grpc.credentials.createInsecure());
  const metadata = new grpc.Metadata();
  while (headers.length > 0) metadata.add(headers.shift(), headers.shift());
  const deadline = Date.now() + Number(metadata.get('timeout-ms')[0] ?? 60_000);
  clients[target].makeUnaryRequest(method, same, same, Buffer.alloc(0), metadata, { deadline }, (error, reply) => {
    // A short StringValue begins with a tag and a length.
    console.log(error ? `!${error.code} ${JSON.stringify(error.details)}` : reply.subarray(2).toString());
  });
}

readline.createInterface({ input: process.stdin }).on('line', (line) => call(...line.split(' ')));
