// A backend that answers with its argument, and first prints its port. Unlike Go's, it refuses an authority with a slash.
const grpc = require('@grpc/grpc-js');

const name = Buffer.from(process.argv[2]);
const same = (bytes) => bytes;
const server = new grpc.Server();
server.register('/test.Backend/Name', (_, reply) => reply(null, Buffer.from([10, name.length, ...name])), same, same, 'unary');
server.bindAsync('127.0.0.1:0', grpc.ServerCredentials.createInsecure(), (_, port) => console.log(`${port}`));
